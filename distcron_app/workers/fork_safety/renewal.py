"""Give each forked worker its own copy of the files, event loops and random state (Linux).

Workers would otherwise all draw the same random numbers. If they shared the descriptors that were
opened on import, they would move each other's file positions and take each other's events.
``Image.open()`` keeps its file open, and Daphne creates a loop when Django starts.
"""

import asyncio
import contextlib
import gc
import os
import select
import selectors
import socket
import stat
import sys
from random import Random, SystemRandom
from typing import NamedTuple

from distcron_app.workers.fork_safety.trial_fork import holds_in_fork


class InputFile(NamedTuple):
    """A regular file that is open only for reading."""

    descriptor: int
    position: int

    def renew(self) -> None:
        """Open the file again under the same number, if the permissions still allow that."""
        with contextlib.suppress(OSError), open(f"/proc/self/fd/{self.descriptor}", "rb", 0) as own:
            own.seek(self.position)
            os.dup2(own.fileno(), self.descriptor, os.get_inheritable(self.descriptor))


class IdleLoop(NamedTuple):
    """The descriptors of an asyncio loop that watches only its own wake-up sockets and pipes."""

    epoll: int
    watched: list[int]
    socket_pair: list[int]
    # Each pipe as (read end, write end). Twisted adds a pipe to the loop.
    pipes: list[tuple[int, int]]

    def renew(self) -> None:
        """Replace every descriptor with a new one of the same number."""
        _replace(self.socket_pair, [end.detach() for end in socket.socketpair()])
        for pipe in self.pipes:
            _replace(list(pipe), list(os.pipe()))
        with select.epoll() as epoll:
            for descriptor in self.watched:
                epoll.register(descriptor, select.EPOLLIN)
            os.dup2(epoll.fileno(), self.epoll, inheritable=False)


def find_input_files() -> list[InputFile]:
    """Return the regular files that are open only for reading, except for standard input."""
    import fcntl  # Imported here, because Windows has no fcntl.

    found = []
    for descriptor in map(int, os.listdir("/proc/self/fd") if sys.platform == "linux" else ()):
        with contextlib.suppress(OSError):
            is_input = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
            if descriptor and is_input and stat.S_ISREG(os.fstat(descriptor).st_mode):
                found.append(InputFile(descriptor, os.lseek(descriptor, 0, os.SEEK_CUR)))
    return found


def find_idle_loops() -> list[IdleLoop]:
    """Return the asyncio loops that are not running and watch only their wake-up channels."""
    if sys.platform != "linux":
        return []
    loops = [each for each in gc.get_objects() if issubclass(type(each), asyncio.SelectorEventLoop)]
    return [idle for loop in loops if not loop.is_running() and (idle := _describe(loop))]


def _describe(loop: asyncio.AbstractEventLoop) -> IdleLoop | None:
    parts = vars(loop).values()
    pair = [each.fileno() for each in parts if isinstance(each, socket.socket)]
    selector = next((each for each in parts if isinstance(each, selectors.EpollSelector)), None)
    if selector is None or len(pair) != 2:
        return None
    keys = selector.get_map().values()
    if any(key.events != selectors.EVENT_READ for key in keys):
        return None
    pipes = [[key.fd, *_other_pipe_ends(key.fd)] for key in keys if key.fd not in pair]
    if any(len(ends) != 2 for ends in pipes):
        return None
    watched = [key.fd for key in keys]
    return IdleLoop(selector.fileno(), watched, pair, [(read, write) for read, write in pipes])


def _other_pipe_ends(descriptor: int) -> list[int]:
    pipe, found = os.fstat(descriptor), []
    for other in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):
            if other != descriptor and os.path.samestat(pipe, os.fstat(other)):
                found.append(other)
    return found if stat.S_ISFIFO(pipe.st_mode) else []


def _replace(old: list[int], new: list[int]) -> None:
    for target, source in zip(old, new, strict=True):
        os.set_blocking(source, False)
        os.dup2(source, target, inheritable=False)
        os.close(source)


def has_repeating_generator() -> bool:
    """Return whether a fork keeps the state of a ``random.Random()``. This takes a trial fork.

    A worker cannot simply reseed such a generator, because nothing shows whether the project chose
    its seed on purpose.
    """
    objects = gc.get_objects()
    # Ignore tempfile's generator, which tempfile replaces itself in a new process.
    owners = [each for each in objects if getattr(type(each), "__module__", "") == "tempfile"]
    replaced = {id(value) for each in owners for value in getattr(each, "__dict__", {}).values()}
    states = [
        (each, _state(each))
        for each in objects
        if issubclass(type(each), Random)
        and not isinstance(each, SystemRandom)
        and id(each) not in replaced
    ]
    return not holds_in_fork(lambda: all(_state(each) != old for each, old in states))


def has_own_numpy_generator() -> bool:
    """Return whether NumPy has a generator besides the global one."""
    kind = getattr(sys.modules.get("numpy.random"), "BitGenerator", None)
    return kind is not None and sum(issubclass(type(each), kind) for each in gc.get_objects()) > 1


def reseed_numpy() -> None:
    """Reseed the global generator, unless the project has chosen its seed."""
    if (random := sys.modules.get("numpy.random")) is None:
        return
    generator = random.get_bit_generator() if hasattr(random, "get_bit_generator") else None
    # seed_seq is None if the project called seed(). NumPy 1.24 and earlier lack the attribute, so
    # always reseed there.
    if getattr(generator, "seed_seq", True) is not None:
        random.seed()


def _state(generator: Random) -> object:
    try:
        return generator.getstate()
    except Exception:  # noqa: BLE001 - a subclass need not support it
        return None
