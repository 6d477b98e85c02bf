"""Wake-ups for the nodes on this host, through one named pipe per node in the lock directory.

A pipe keeps a wake-up until it is read, so none is lost while a sleeping node hands its pipe to its
parent process. A pipe's path may also be of any length, unlike a socket's.

The pipe of a node that may sleep has the node's id in its name. Only a killed process leaves a pipe
without a reader, so such a pipe shows that its node will not wake. An absent pipe proves nothing.
"""

import contextlib
import dataclasses
import errno
import functools
import hashlib
import os
import re
import selectors
import stat
import threading
import uuid
from collections.abc import Callable, Collection

from distcron_app.conf.config import get_valid_config
from distcron_app.database.connection import database_name
from distcron_app.errors import LockUnavailable
from distcron_app.locks.lock_directory import prepare_directory
from distcron_app.platforms import IS_POSIX

_SUFFIX = ".pipe"
_NODE_ID = re.compile(r"([0-9a-f]{32})-")
# The minimum time between wake-ups. A burst of changes wakes the node only once in this time,
# because each wake-up makes it query the database.
_PAUSE_SECONDS = 0.1
TASK_PAUSE_SECONDS = 0.02
_CAPACITY = 65_536
# The wake-up messages. After ANY_CHANGE, a node also sweeps, which is too much for each new task.
ANY_CHANGE = b"1"
NEW_TASK = b"t"
# What a server's listener gets first, once no later message can be missed.
SUBSCRIBED = b""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Pipes:
    """The state of this host's wake-up pipes.

    ``held`` has the ids of the nodes whose pipe has a reader, and ``abandoned`` those whose pipes
    have none.
    """

    held: frozenset[uuid.UUID]
    abandoned: frozenset[uuid.UUID]
    # Whether a pipe without a node id has a reader. That is a node that never sleeps.
    has_unnamed: bool


def wake_host(message: bytes = ANY_CHANGE) -> None:
    """Wake this database's nodes on this host, asleep or not. Never blocks or raises."""
    for path in _list_pipes():
        _reach(path, message)


def can_wake_host() -> bool:
    """Return whether ``wake_host()`` would reach a node."""
    return any(map(_reach, _list_pipes()))


def count_listeners() -> int:
    """Return how many of this database's nodes are listening on a pipe on this host.

    Those are the nodes that share this kernel and this lock directory.
    """
    return sum(_reach(path) is True for path in _list_pipes())


def read_pipes() -> Pipes:
    """Return which of this database's pipes have a reader, without waking a node.

    This never blocks or raises.
    """
    readers: dict[uuid.UUID | None, set[bool | None]] = {}
    for path, node_id in _list_pipes().items():
        readers.setdefault(node_id, set()).add(_reach(path))
    return Pipes(
        held=frozenset(pk for pk in readers if pk and True in readers[pk]),
        abandoned=frozenset(pk for pk in readers if pk and readers[pk] == {False}),
        has_unnamed=True in readers.get(None, ()),
    )


def remove_abandoned(node_ids: Collection[uuid.UUID | None]) -> None:
    """Remove these nodes' pipes that have no reader.

    None in ``node_ids`` stands for the pipes that have no node id in their name.
    """
    for path, node_id in _list_pipes().items():
        if node_id in node_ids and _reach(path) is False:
            with contextlib.suppress(OSError):
                os.unlink(path)


class PipeListener:
    """Calls ``on_wakeup`` in a background thread after ``wake_host()``.

    If only tasks were enqueued, it calls ``on_task`` instead. After ``start()``, either
    ``descriptor`` is the open pipe, or ``error`` says why there is none.
    """

    def __init__(
        self, on_wakeup: Callable[[], None], on_task: Callable[[], None] | None = None
    ) -> None:
        self.descriptor: int | None = None
        self.error = ""
        self.path = ""
        self.node_id: uuid.UUID | None = None
        self._on_wakeup = on_wakeup
        self._on_task = on_task or on_wakeup
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, node_id: uuid.UUID | None = None) -> None:
        self.node_id = node_id
        self._stopping.clear()
        if not IS_POSIX:
            return
        try:
            self.path, self.descriptor = _create_pipe(node_id)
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
                    if os.read(descriptor, _CAPACITY).strip(NEW_TASK):
                        self._on_wakeup()
                        self._stopping.wait(_PAUSE_SECONDS)
                    else:
                        self._on_task()
                        self._stopping.wait(TASK_PAUSE_SECONDS)


def _directory() -> str:
    """Return the directory of this database's pipes.

    Each database has its own, because projects share the default lock directory.
    """
    return _directory_of(database_name(), get_valid_config().lock_path)


@functools.lru_cache(8)
def _directory_of(database: str, lock_path: str) -> str:
    digest = hashlib.sha256(os.fsencode(database)).hexdigest()[:16]
    return os.path.join(lock_path, f"wakeup-{digest}")


def _list_pipes() -> dict[str, uuid.UUID | None]:
    """Return the path of each pipe, with the node id in its name."""
    if not IS_POSIX:
        return {}
    try:
        directory = _directory()
        names = os.listdir(directory)
    except OSError:
        return {}
    pipes = {}
    for name in names:
        if name.endswith(_SUFFIX):
            match = _NODE_ID.match(name)
            pipes[os.path.join(directory, name)] = uuid.UUID(match[1]) if match else None
    return pipes


def _reach(path: str, message: bytes = b"") -> bool | None:
    """Write ``message``, if any, to a pipe. Return whether it has a reader, or None if unknown."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
    except OSError as error:
        return False if error.errno == errno.ENXIO else None
    try:
        if not stat.S_ISFIFO(os.fstat(descriptor).st_mode):
            return None
        if message:
            with contextlib.suppress(OSError):  # A full pipe already holds enough wake-ups.
                os.write(descriptor, message)
        return True
    finally:
        os.close(descriptor)


def _create_pipe(node_id: uuid.UUID | None) -> tuple[str, int]:
    """Return the path and the descriptor of a new pipe. Raise OSError or LockUnavailable."""
    directory = _directory()
    group = prepare_directory(os.path.dirname(directory))
    with contextlib.suppress(FileExistsError):
        os.mkdir(directory, 0o700)
    if group is not None:
        # Set the permissions at every start, because the lock directory may have been private when
        # this directory was created.
        _share(directory, group, 0o770)
    remove_abandoned([None])
    # Give each process its own pipe name, even for the same node, because the parent process
    # removes the node's previous pipe.
    prefix = f"{node_id.hex}-" if node_id else ""
    # Create the pipe without ``_SUFFIX``, so that other nodes ignore it, and rename it once it is
    # open. They would take a pipe without a reader for an abandoned one.
    draft = os.path.join(directory, prefix + uuid.uuid4().hex)
    os.mkfifo(draft, 0o600)
    if group is not None:
        _share(draft, group, 0o660)
    # Open it for writing too. A pipe without a writer is always readable, so select() would spin.
    descriptor = os.open(draft, os.O_RDWR | os.O_NONBLOCK)
    os.rename(draft, draft + _SUFFIX)
    return draft + _SUFFIX, descriptor


def _share(path: str, group: int, mode: int) -> None:
    """Set the group and the mode, unless the path belongs to another user."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
    try:
        with contextlib.suppress(PermissionError):
            if os.fstat(descriptor).st_gid != group:
                os.fchown(descriptor, -1, group)
            if stat.S_IMODE(os.fstat(descriptor).st_mode) != mode:
                os.fchmod(descriptor, mode)
    finally:
        os.close(descriptor)
