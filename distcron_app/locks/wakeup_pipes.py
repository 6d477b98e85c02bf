"""Wake-ups for the nodes on this host, through one named pipe per node in the lock directory.

A pipe keeps a wake-up until it is read, so none is lost while a sleeping node hands its pipe to its
parent. Unlike a socket's, its path may be of any length.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import selectors
import stat
import threading
import uuid
from collections.abc import Callable, Iterator

from distcron_app.conf.config import get_valid_config
from distcron_app.db import connection
from distcron_app.errors import LockUnavailable
from distcron_app.locks.lock_directory import prepare_directory
from distcron_app.platforms import IS_POSIX

_SUFFIX = ".pipe"
# A burst of changes wakes the node once in this time, because each wake-up costs a sweep.
_PAUSE_SECONDS = 0.1
_CAPACITY = 65_536


def wake_host() -> None:
    """Wake this database's nodes on this host, asleep or not. Never blocks or raises."""
    for descriptor in _open_pipes():
        with contextlib.suppress(OSError):  # A full pipe has enough wake-ups.
            os.write(descriptor, b"1")


def can_wake_host() -> bool:
    """Return whether ``wake_host()`` would reach a node."""
    return bool(list(_open_pipes()))


class PipeListener:
    """Calls ``on_wakeup`` in a background thread after ``wake_host()``.

    After ``start()``, either ``descriptor`` is the open pipe, or ``error`` says why there is none.
    """

    def __init__(self, on_wakeup: Callable[[], None]) -> None:
        self.descriptor: int | None = None
        self.error = ""
        self.path = ""
        self._on_wakeup = on_wakeup
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        if not IS_POSIX:
            return
        try:
            self.path, self.descriptor = _create_pipe()
        except LockUnavailable as error:
            self.error = error.cause
        except OSError as error:
            self.error = str(error)
        else:
            self._stop_reader, self._stop_writer = os.pipe()
            self._thread = threading.Thread(
                target=self._run, args=(self.descriptor,), name="distcron-pipe", daemon=True
            )
            self._thread.start()

    def stop(self) -> None:
        """Stop reading. Later wake-ups stay in the pipe."""
        if self._thread is not None:
            self._stopping.set()
            os.write(self._stop_writer, b"1")
            self._thread.join()
            self._thread = None
            os.close(self._stop_reader)
            os.close(self._stop_writer)

    def close(self) -> None:
        """Stop reading, and remove the pipe."""
        self.stop()
        if self.descriptor is not None:
            with contextlib.suppress(OSError):
                os.unlink(self.path)
            os.close(self.descriptor)
            self.descriptor = None

    def _run(self, descriptor: int) -> None:
        with selectors.DefaultSelector() as selector:
            selector.register(descriptor, selectors.EVENT_READ)
            selector.register(self._stop_reader, selectors.EVENT_READ)
            while not self._stopping.is_set():
                selector.select()
                with contextlib.suppress(BlockingIOError):
                    os.read(descriptor, _CAPACITY)
                    self._on_wakeup()
                    self._stopping.wait(_PAUSE_SECONDS)


def _directory() -> str:
    """Return a directory per database, because projects share the default lock directory."""
    name = str(connection.settings_dict["NAME"])
    if connection.vendor == "sqlite":
        name = os.path.realpath(name)
    digest = hashlib.sha256(os.fsencode(name)).hexdigest()[:16]
    return os.path.join(get_valid_config().lock_path, f"wakeup-{digest}")


def _open_pipes(*, removes_unused: bool = False) -> Iterator[int]:
    """Yield a descriptor for each pipe that a process has open for reading."""
    if not IS_POSIX:
        return
    try:
        directory = _directory()
        names = os.listdir(directory)
    except OSError:
        return
    for path in (os.path.join(directory, name) for name in names if name.endswith(_SUFFIX)):
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
        except OSError as error:
            if removes_unused and error.errno == errno.ENXIO:
                with contextlib.suppress(OSError):
                    os.unlink(path)
            continue
        try:
            if stat.S_ISFIFO(os.fstat(descriptor).st_mode):
                yield descriptor
        finally:
            os.close(descriptor)


def _create_pipe() -> tuple[str, int]:
    """Return the path and the descriptor of a new pipe. Raise OSError or LockUnavailable."""
    directory = _directory()
    is_shared = prepare_directory(os.path.dirname(directory)) is not None
    with contextlib.suppress(FileExistsError):
        os.mkdir(directory, 0o700)
        if is_shared:
            os.chmod(directory, 0o2770)  # noqa: S103 - the group of the lock directory
    list(_open_pipes(removes_unused=True))  # those of killed nodes
    # It gets its suffix once it is open, so that another node does not take it for unused.
    draft = os.path.join(directory, uuid.uuid4().hex)
    os.mkfifo(draft, 0o600)
    if is_shared:
        os.chmod(draft, 0o660)
    # Also for writing: a pipe without a writer is always readable.
    descriptor = os.open(draft, os.O_RDWR | os.O_NONBLOCK)
    os.rename(draft, draft + _SUFFIX)
    return draft + _SUFFIX, descriptor
