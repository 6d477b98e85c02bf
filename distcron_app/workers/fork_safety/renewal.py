"""Give each forked worker its own copy of the files, event loops and random state (Linux).

Workers would otherwise all draw the same random numbers. If they shared the descriptors that were
opened on import, they would move each other's file positions and take each other's events.
``Image.open()`` keeps its file open, and Daphne creates a loop when Django starts.
"""

import asyncio
import contextlib
import gc
import os
import random
import select
import selectors
import socket
import stat
import sys
from types import FunctionType
from typing import NamedTuple

from distcron_app.runtime.libraries import is_library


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


def has_own_generator() -> bool:
    """Return whether a ``random.Random()`` exists that every fork would repeat.

    A worker cannot reseed it, because nothing shows whether the project chose its seed.
    """
    objects = gc.get_objects()
    # The random and tempfile modules replace their own generators in a new process.
    owners = [each for each in objects if getattr(type(each), "__module__", "") == "tempfile"]
    safe = {id(each) for one in (random, *owners) for each in getattr(one, "__dict__", {}).values()}
    found = [each for each in objects if issubclass(type(each), random.Random)]
    return any(not isinstance(each, random.SystemRandom) and id(each) not in safe for each in found)


def has_own_numpy_generator() -> bool:
    """Return whether NumPy has a generator besides the global one and libraries' default arguments.

    scikit-learn has such defaults, which its estimators override. Those in Cython have no referrer.
    """
    if (numpy := sys.modules.get("numpy.random")) is None:
        return False
    found = tuple(each for each in gc.get_objects() if issubclass(type(each), numpy.BitGenerator))
    found = tuple(each for each in found if each is not numpy.get_bit_generator())
    # Follow the references backwards: to a generator, a tuple of defaults and its function.
    for expected in (numpy.Generator | numpy.RandomState, tuple, FunctionType):
        found = tuple(each for each in gc.get_referrers(*found) if each is not found)
        if not all(isinstance(each, expected) for each in found):
            return True
    return not all(is_library(each.__code__.co_filename) for each in found)


def reseed_numpy() -> None:
    """Reseed the global generator, unless the project has called ``numpy.random.seed()``."""
    numpy = sys.modules.get("numpy.random")
    if numpy and numpy.get_bit_generator().seed_seq is not None:
        numpy.seed()
