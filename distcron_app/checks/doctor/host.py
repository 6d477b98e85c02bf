"""Health checks for this host's open file limit, disk space and worker start method."""

import os
import platform
import shutil
from collections.abc import Sequence
from pathlib import Path

from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.locks.project_files import files_directory
from distcron_app.platforms import IS_POSIX
from distcron_app.queries.findings import Finding
from distcron_app.text.formatting import format_duration
from distcron_app.timetable.text.phrases import group_digits

_MIN_FREE_BYTES = 100 * 1024 * 1024
# A node's own open files: the interpreter, libraries, logs, worker pipes and server connections.
_FILES_PER_NODE = 128
# The open files to allow for each running job: its connections and a few files.
_FILES_PER_JOB = 8


def check_open_files(config: Config) -> Finding:
    """Check this process's open file limit."""
    if not IS_POSIX:
        return Finding.warning(
            "host.platform",
            _("this host runs Windows"),
            consequence=_(
                "Memory limits, detached processes and the locked command are not available."
            ),
            fix=_("Use Windows for development, and Linux in production."),
        )
    import resource

    limit, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return evaluate_open_files(limit, needed_files(config))


def check_disk(config: Config) -> list[Finding]:
    """Check the free disk space if the file lock backend is in use."""
    if config.effective_lock_backend != "file" or not IS_POSIX:
        return []
    path = files_directory(config)
    existing = next(part for part in (Path(path), *Path(path).parents) if os.path.exists(part))
    files = os.statvfs(existing)
    # A file system without a fixed inode table reports 0 total and 0 free inodes, which means no
    # limit.
    free_files = files.f_favail if files.f_files else None
    return [evaluate_disk(path, shutil.disk_usage(existing).free, free_files)]


def needed_files(config: Config) -> int:
    """Return how many files one process of a node may have open at once."""
    # Each held file lock keeps a file open, and a node takes a whole batch of locks at once.
    locks = config.batch_size if config.effective_lock_backend == "file" else 0
    return _FILES_PER_NODE + _FILES_PER_JOB * config.slots + locks


def evaluate_open_files(limit: int, needed: int) -> Finding:
    """Evaluate the open file limit. A negative ``limit`` means unlimited."""
    params = {
        "limit": group_digits(limit) if limit >= 0 else _("unlimited"),
        "needed": group_digits(needed),
    }
    text = _("open file limit: %(limit)s, a node needs up to %(needed)s") % params
    if limit < 0 or limit >= needed:
        return Finding.ok("host.open_files", text)
    return Finding.warning(
        "host.open_files",
        text,
        consequence=_("Under load, connections and locks fail with “too many open files”."),
        fix=_(
            "Increase minfds in supervisord.conf, LimitNOFILE in the systemd unit, or "
            "ulimit -n. This is the current shell's limit; the service's may differ."
        ),
    )


def evaluate_start_method(
    method: str, hazards: Sequence[str], *, load_seconds: float, megabytes: float
) -> Finding:
    """Report whether workers are forked or spawned, given ``WORKER_START_METHOD``.

    ``hazards`` are the reasons why forking is unsafe. Spawning is slow but correct, so it is
    reported as OK and does not change the exit code of ``--strict``.
    """
    if method == "fork" or (method == "auto" and not hazards):
        return Finding.ok("host.start_method", _("workers are forked"))
    text = _(
        "workers are spawned (%(cause)s): each new one loads the project, which takes about "
        "%(time)s of CPU time and %(megabytes)d MB."
    ) % {
        "cause": ", ".join(hazards) if method == "auto" else "WORKER_START_METHOD",
        "time": format_duration(load_seconds),
        "megabytes": megabytes,
    }
    if method == "fresh":
        remedy = _("Each run has a new worker")
    elif method == "spawn":
        remedy = _("To fork them if that is safe, set WORKER_START_METHOD to 'auto'")
    elif platform.system() != "Linux":
        remedy = _("To fork them, run nodes on Linux")
    else:
        remedy = _(
            "To fork them, run the code that causes this on first use, not on import, or set "
            "WORKER_START_METHOD to 'fork' if no job needs it"
        )
    return Finding.ok("host.start_method", f"{text} {remedy}")


def evaluate_disk(path: str, free_bytes: int, free_files: int | None) -> Finding:
    """Evaluate the space in the lock directory. ``free_files`` is None if it is unlimited."""
    megabytes = group_digits(free_bytes // (1024 * 1024))
    text = _("%(path)s: %(megabytes)s MB free") % {"path": path, "megabytes": megabytes}
    if free_bytes >= _MIN_FREE_BYTES and free_files != 0:
        return Finding.ok("host.disk", text)
    if free_files == 0:
        text = _("%s: no free inodes") % path
    return Finding.warning(
        "host.disk",
        text,
        consequence=_(
            "File locks fail when the disk is full, and nodes rely on the database alone."
        ),
        fix=_("Free disk space, or change LOCK_DIRECTORY."),
    )
