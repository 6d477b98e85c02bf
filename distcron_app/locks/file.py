"""Lock backend for the processes of one machine, which locks one file per name.

The kernel releases a lock when its process exits for any reason, so locks never go stale. The
holder honors the TTL: an expired lease cannot be renewed, and the holder's next call releases it. A
paused process therefore keeps its locks, which is stricter than Redis, and safe. A minimum hold is
written to the file, and then applies even if no process has the file locked.

Each held lock keeps one file open. See ``lock_directory`` for the directory's requirements.
"""

import contextlib
import dataclasses
import errno
import hashlib
import json
import os
import secrets
import stat
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any
from urllib.parse import quote, unquote

from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.errors import LockUnavailable
from distcron_app.locks.base import (
    HeldLock,
    Lease,
    LockBackend,
    LockInfo,
    reset_in_children,
    validate_ttl,
)
from distcron_app.locks.lock_directory import prepare_directory
from distcron_app.platforms import files

_SUFFIX = ".lock"
# In a directory that a group shares, a new lock file has this suffix until it is locked and its
# permissions are set.
_TEMP_SUFFIX = ".new"
# Separates a truncated name from its hash. quote() never produces it.
_HASH_SEPARATOR = "%%"
# Ends the prefix of a file name. quote() never produces it either.
_PREFIX_SEPARATOR = "+"
# How often to try opening and locking a file. A retry is needed only if another process releases
# and deletes the file between those two steps.
_ATTEMPTS = 5
_MAX_RECORD_BYTES = 16_384
_UNWRITABLE = {errno.EACCES, errno.EDQUOT, errno.ENOENT, errno.ENOSPC, errno.ENOTDIR, errno.EROFS}


@dataclasses.dataclass(slots=True, kw_only=True)
class _LockFile(HeldLock):
    path: str
    fd: int
    # End of the minimum hold, by the monotonic clock and as a Unix time.
    reserved_until: tuple[float, float] | None = None

    def write_record(self) -> None:
        """Write the lock's details to its file, for other processes to inspect."""
        content = json.dumps(
            {
                "name": self.lease.name,
                "owner": self.lease.owner_token,
                "note": self.note,
                "expires_at": self.lease.expires_at,
                "granted_ms": self.granted_ms,
                "since": self.since,
                "renewals": self.renewals,
                "reserved_until": self.reserved_until,
            }
        ).encode()
        files.write_at_start(self.fd, content)
        os.ftruncate(self.fd, len(content))


class FileLockBackend(LockBackend):
    """Lock files in ``directory``, which is created with mode 700 if it is missing.

    Backends with different values of ``prefix`` can use one directory without sharing locks.
    """

    name = "file"

    def __init__(
        self,
        directory: str,
        *,
        prefix: str = "",
        note: str = "",
        clock: Clock | None = None,
    ) -> None:
        self._directory = directory
        self._prefix = prefix and prefix + _PREFIX_SEPARATOR
        self._note = note
        self._clock = clock or Clock()
        self._held: dict[str, _LockFile] = {}
        self._mutex = threading.Lock()
        reset_in_children.add(self)

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        expires_at = self._clock.monotonic() + validate_ttl(ttl_ms) / 1000
        acquired: dict[str, Lease] = {}
        with self._operation():
            group = self._prepare()
            try:
                for name, token in wanted.items():
                    lease = Lease(name=name, owner_token=token, expires_at=expires_at)
                    if self._acquire_one(lease, ttl_ms, group=group):
                        acquired[name] = lease
            except OSError:
                self._release(acquired.values())
                raise
        return acquired

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        """Extend the leases that have not expired and whose file has not been deleted."""
        expires_at = self._clock.monotonic() + validate_ttl(ttl_ms) / 1000
        with self._operation():
            renewed = [
                lease._replace(expires_at=expires_at) for lease in leases if self._owns(lease)
            ]
            for lease in renewed:
                self._held[lease.name].renewals += 1
                self._extend(lease, ttl_ms)
        return {lease.name: lease for lease in renewed}

    def release(self, leases: Collection[Lease]) -> set[str]:
        with self._operation():
            return self._release(leases)

    def reserve(self, lease: Lease, hold_ms: int, ttl_ms: int) -> None:
        with self._operation():
            self._reserve(lease, hold_ms)

    def release_after(self, lease: Lease, hold_ms: int) -> bool:
        """Unlock the file, but leave it in place as a reservation for ``hold_ms``."""
        with self._operation():
            if not self._reserve(lease, hold_ms):
                return False
            ends_at = self._clock.monotonic() + hold_ms / 1000
            self._extend(lease._replace(expires_at=ends_at), hold_ms)
            self._drop(lease.name)
            return True

    def inspect(self, names: Collection[str]) -> dict[str, LockInfo]:
        """Return the held locks among ``names``, and delete the files of dead holders."""
        with self._operation():
            infos = ((name, self._inspect_one(name)) for name in names)
            return {name: info for name, info in infos if info is not None}

    def held(self) -> list[LockInfo]:
        with self._operation():
            try:
                listed = [f for f in os.listdir(self._directory) if f.startswith(self._prefix)]
            except FileNotFoundError:
                listed = []
            for file in listed:
                if file.endswith(_TEMP_SUFFIX):
                    _is_locked(os.path.join(self._directory, file), self._clock)
            names = sorted(
                self._name(file.removesuffix(_SUFFIX)) for file in listed if file.endswith(_SUFFIX)
            )
        return list(self.inspect(names).values())

    def force_release(self, name: str) -> bool:
        """Delete the file of ``name``; its holder notices when it renews."""
        with self._operation():
            if self._inspect_one(name) is None:
                return False
            if name in self._held:
                self._held[name].reserved_until = None
                self._drop(name)
            else:
                files.remove(self._path(name))
            return True

    def ping(self) -> float:
        """Return the seconds taken to validate the directory."""
        started = self._clock.monotonic()
        with self._operation():
            self._prepare()
        return self._clock.monotonic() - started

    def close(self) -> None:
        """Release everything that this object holds."""
        with self._operation():
            for name in list(self._held):
                self._drop(name)

    def reset_after_fork(self) -> None:
        """Close a forked child's copies of the files; the parent keeps its locks."""
        self._mutex = threading.Lock()
        for held in self._held.values():
            os.close(held.fd)
        self._held.clear()

    def _prepare(self) -> int | None:
        return prepare_directory(self._directory)

    def _open(self, path: str, group: int | None) -> int | None:
        """Open or create a lock file. Return None after losing a race with another process.

        ``group`` is the group id of a shared directory, or None for a private one.
        """
        if group is None:
            return files.open_file(path, os.O_RDWR | os.O_CREAT)
        return _open_shared(path, group)

    def _path(self, name: str) -> str:
        return os.path.join(self._directory, _file_name(name, self._prefix))

    def _name(self, stem: str) -> str:
        """Return the lock name for a file stem."""
        if _HASH_SEPARATOR not in stem:
            return unquote(stem.removeprefix(self._prefix))
        content = _read_record(os.path.join(self._directory, stem + _SUFFIX)) or {}
        return str(content.get("name", stem))

    def _acquire_one(self, lease: Lease, ttl_ms: int, *, group: int | None) -> bool:
        if lease.name in self._held:
            if not self._owns(lease):
                return False
            self._extend(lease, ttl_ms)
            return True
        path = self._path(lease.name)
        fd = _open_locked(path, lambda: self._open(path, group))
        if fd is None:
            return False
        if _is_reserved(fd, self._clock):
            os.close(fd)
            return False
        now = self._clock.monotonic()
        held = self._held[lease.name] = _LockFile(lease, self._note, now, ttl_ms, path=path, fd=fd)
        try:
            held.write_record()
        except OSError:
            self._drop(lease.name)
            raise
        return True

    def _extend(self, lease: Lease, ttl_ms: int) -> None:
        held = self._held[lease.name]
        held.lease, held.granted_ms = lease, ttl_ms
        held.write_record()

    def _reserve(self, lease: Lease, hold_ms: int) -> bool:
        if not self._owns(lease):
            return False
        held, seconds = self._held[lease.name], hold_ms / 1000
        ends_at = self._clock.monotonic() + seconds
        held.reserved_until = (ends_at, self._clock.now().timestamp() + seconds)
        held.write_record()
        return True

    def _owns(self, lease: Lease) -> bool:
        held = self._held.get(lease.name)
        if held is None or held.lease.owner_token != lease.owner_token:
            return False
        if _is_in_place(held.fd, held.path):
            return True
        # The file was deleted by a forced release. Another holder may already have a new file under
        # this name.
        self._drop(lease.name)
        return False

    def _release(self, leases: Collection[Lease]) -> set[str]:
        owned = {lease.name for lease in leases if self._owns(lease)}
        for name in owned:
            self._drop(name)
        return owned

    def _drop(self, name: str) -> None:
        held = self._held.pop(name)
        try:
            if _is_future(held.reserved_until, self._clock):
                return
            # Delete the file before unlocking it. Afterwards it may belong to another holder.
            if _is_in_place(held.fd, held.path):
                files.remove(held.path)
        finally:
            os.close(held.fd)

    def _inspect_one(self, name: str) -> LockInfo | None:
        path = self._path(name)
        if name not in self._held and not _is_locked(path, self._clock):
            return None
        content = _read_record(path)
        if content is None:
            return None
        now = self._clock.monotonic()
        return LockInfo(
            name=name,
            owner_token=content.get("owner"),
            note=content.get("note", ""),
            ttl_ms=_milliseconds(content.get("expires_at"), now),
            granted_ms=content.get("granted_ms"),
            age_ms=_milliseconds(now, content.get("since")),
            renewals=content.get("renewals"),
        )

    @contextlib.contextmanager
    def _operation(self) -> Iterator[None]:
        try:
            with self._mutex:
                now = self._clock.monotonic()
                for name in [n for n, held in self._held.items() if held.lease.expires_at <= now]:
                    self._drop(name)
                yield
        except OSError as error:
            cause = str(error)
            if error.errno in _UNWRITABLE:
                fix = _("set DISTCRON['LOCK_DIRECTORY'] to a writable directory, or set REDIS_URL")
                cause = f"{cause}; {fix}"
            raise LockUnavailable(self.name, cause) from error


def _file_name(name: str, prefix: str) -> str:
    # A file with a prefix may lie on a volume that does not allow colons.
    stem = quote(name, safe="" if prefix else ":")
    limit = files.MAX_STEM_LENGTH - len(os.fsencode(prefix))
    if len(stem) > limit:
        suffix = _HASH_SEPARATOR + hashlib.sha256(name.encode()).hexdigest()
        stem = stem[: max(0, limit - len(suffix))] + suffix
    return prefix + stem + _SUFFIX


def _open_locked(path: str, open_file: Callable[[], int | None]) -> int | None:
    """Open and lock a file. Return its descriptor, or None if another process holds the lock."""
    for _attempt in range(_ATTEMPTS):
        fd = open_file()
        if fd is None:
            continue
        try:
            files.lock(fd)
            # The previous holder may have deleted the file between opening and locking. In that
            # case, try again with a new file.
            if _is_in_place(fd, path):
                return fd
        except BlockingIOError:
            os.close(fd)
            return None
        except BaseException:
            os.close(fd)
            raise
        os.close(fd)
    return None


def _open_shared(path: str, group: int) -> int | None:
    """Open or create the file. Return None after losing a race with another process."""
    try:
        fd = files.open_file(path, os.O_RDWR)
    except FileNotFoundError:
        return _create_shared(path)
    stats = os.fstat(fd)
    if stat.S_ISREG(stats.st_mode) and stats.st_gid == group:
        return fd
    os.close(fd)
    # Refuse anything but a regular file of the directory's group. It could be a hard link to an
    # unrelated file, which would be overwritten with the lock's details.
    raise PermissionError(errno.EPERM, _("not a lock file owned by the directory's group"), path)


def _create_shared(path: str) -> int | None:
    # Create the file under a temporary name, and link the final name last. Until fchmod() has
    # undone the umask, other members of the group could not open the file to check whether its
    # holder is alive.
    temp_path = f"{path}.{secrets.token_hex(8)}{_TEMP_SUFFIX}"
    fd = files.open_file(temp_path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o660)
    try:
        files.lock(fd)
        os.fchmod(fd, 0o660)
        os.link(temp_path, path)
    except FileExistsError, FileNotFoundError, BlockingIOError:
        # Another process created the lock file first, or took the temporary file for a dead
        # process's leftover.
        os.close(fd)
        return None
    except BaseException:
        os.close(fd)
        raise
    finally:
        with contextlib.suppress(FileNotFoundError):
            files.remove(temp_path)
    return fd


def _is_in_place(fd: int, path: str) -> bool:
    try:
        return os.path.samestat(os.fstat(fd), os.lstat(path))
    except FileNotFoundError:
        return False


def _is_locked(path: str, clock: Clock) -> bool:
    """Return True if the file is locked or reserved. Delete a dead process's leftover file."""
    try:
        fd = files.open_file(path, os.O_RDWR)
    except FileNotFoundError:
        return False
    try:
        files.lock(fd)
        if _is_reserved(fd, clock):
            return True
        if _is_in_place(fd, path):
            files.remove(path)
        return False
    except BlockingIOError:
        return True
    finally:
        os.close(fd)


def _is_reserved(fd: int, clock: Clock) -> bool:
    """Return True if the file records a minimum hold (``hold_at_least``) that has not ended."""
    try:
        content = os.read(fd, _MAX_RECORD_BYTES)
        return bool(content) and _is_future(json.loads(content)["reserved_until"], clock)
    except OSError, ValueError, KeyError, TypeError:
        return False


def _is_future(until: tuple[float, float] | None, clock: Clock) -> bool:
    if until is None:
        return False
    # Require both clocks to agree, because the monotonic clock restarts at boot and the wall clock
    # can be set back.
    monotonic, wall = until
    return clock.monotonic() < monotonic and clock.now().timestamp() < wall


def _read_record(path: str) -> dict[str, Any] | None:
    """Return the lock's details, or None if the file does not exist."""
    try:
        with open(files.open_file(path, os.O_RDONLY), "rb") as file:
            value = json.loads(file.read())
    except FileNotFoundError:
        return None
    except ValueError:
        # The content is incomplete, perhaps because the holder is writing it at this moment.
        return {}
    return value if isinstance(value, dict) else {}


def _milliseconds(end: float | None, start: float | None) -> int | None:
    """Return the difference between two monotonic times in milliseconds, at least 0."""
    if end is None or start is None:
        return None
    return max(0, round((end - start) * 1000))
