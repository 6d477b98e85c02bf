"""Create and validate the directory of the file lock backend.

It must be on a local disk. It is either private (mode 700, created if missing) or shared by one
group (created beforehand with mode 2770, owned by root or a member). Anyone who can write to it
is trusted.
"""

import contextlib
import functools
import os
import stat
from pathlib import Path

from django.utils.translation import gettext as _

from distcron_app.errors import LockUnavailable
from distcron_app.platforms import IS_POSIX

if IS_POSIX:
    import grp
    import pwd

# On these file systems, flock() is missing, emulated, or effective only on one machine.
_NETWORK_FILESYSTEMS = ("nfs", "cifs", "smb", "9p", "afs", "ceph", "glusterfs", "fuse.sshfs")


def directory_problem(path: str) -> str | None:
    """Return why a directory cannot hold locks.

    Return None if it is suitable, or if it cannot be inspected, for example because it is missing.
    """
    if not IS_POSIX:
        # Skip the checks on Windows, which has no modes and gives each user a private temporary
        # directory.
        return None
    try:
        stats = os.lstat(path)
    except OSError:
        return None
    params = {
        "path": path,
        "mode": f"{stat.S_IMODE(stats.st_mode):o}",
        "kind": _filesystem_type(path),
    }
    if not stat.S_ISDIR(stats.st_mode):
        return _("%(path)s is not a directory") % params
    if stats.st_mode & stat.S_IWOTH:
        message = _(
            "%(path)s is world-writable (mode %(mode)s), so any user could create or "
            "hold a lock file, and a sticky bit would prevent sharing "
            "(fs.protected_regular); use mode 700 for one user or 2770 for a group"
        )
        return message % params
    problem = _shared_problem(path, stats) if _is_shared(stats) else _private_problem(path, stats)
    if problem:
        return problem
    if params["kind"].startswith(_NETWORK_FILESYSTEMS):
        return _("%(path)s is on the network file system %(kind)s; use a local disk") % params
    return None


def _is_shared(stats: os.stat_result) -> bool:
    return IS_POSIX and bool(stats.st_mode & stat.S_IWGRP)


def _private_problem(path: str, stats: os.stat_result) -> str:
    if stats.st_uid == os.geteuid():
        return ""
    return _(
        "%(path)s is owned by uid %(owner)d, but this process runs as uid %(user)d; to "
        "share it, assign it to a common group and use mode 2770"
    ) % {"path": path, "owner": stats.st_uid, "user": os.geteuid()}


def _shared_problem(path: str, stats: os.stat_result) -> str:
    params = {
        "path": path,
        "mode": f"{stat.S_IMODE(stats.st_mode):o}",
        "user": os.geteuid(),
        "owner": stats.st_uid,
        "group": stats.st_gid,
    }
    if stat.S_IMODE(stats.st_mode) & (stat.S_ISGID | stat.S_ISVTX) != stat.S_ISGID:
        message = _(
            "%(path)s is group-writable (mode %(mode)s); a shared directory needs the "
            "setgid bit and no sticky bit, so use mode 2770"
        )
        return message % params
    # Root need not be a member: it can use any group's files, and the files that it creates inherit
    # the directory's group.
    if os.geteuid() != 0 and stats.st_gid not in (os.getegid(), *os.getgroups()):
        message = _(
            "%(path)s is shared with gid %(group)d, but uid %(user)d is not a member; "
            "add the user to the group and restart the process"
        )
        return message % params
    if stats.st_uid not in (0, os.geteuid()) and not _is_member(stats.st_uid, stats.st_gid):
        message = _(
            "%(path)s is owned by uid %(owner)d, which is not a member of its group "
            "(gid %(group)d); change the owner to root"
        )
        return message % params
    return ""


@functools.lru_cache(maxsize=16)
def _is_member(user: int, group: int) -> bool:
    try:
        account = pwd.getpwuid(user)
        return account.pw_gid == group or account.pw_name in grp.getgrgid(group).gr_mem
    except KeyError:
        return False


def prepare_directory(path: str) -> int | None:
    """Create and validate the directory. Return its group id if it is shared, otherwise None."""
    with contextlib.suppress(FileExistsError):
        os.makedirs(path, mode=0o700)
    problem = directory_problem(path)
    if problem:
        raise LockUnavailable("file", problem)
    stats = os.lstat(path)
    return stats.st_gid if _is_shared(stats) else None


def is_on_local_disk(path: str) -> bool:
    """Return whether the file system of ``path`` is known, and is not a network one."""
    kind = _filesystem_type(path)
    return bool(kind) and not kind.startswith(_NETWORK_FILESYSTEMS)


def _filesystem_type(path: str) -> str:
    """Return the file system type of ``path``, or "" if it is unknown."""
    real = Path(os.path.realpath(path))
    best = ("", "")
    with contextlib.suppress(FileNotFoundError), open("/proc/self/mounts") as mounts:
        for line in mounts:
            _device, point, kind, *_rest = line.split(" ")
            if real.is_relative_to(point) and len(point) >= len(best[0]):
                best = (point, kind)
    return best[1]
