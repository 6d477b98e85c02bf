"""Processes, pipes and wake-ups on Linux and macOS."""

import codecs
import contextlib
import functools
import os
import select
import shlex
import signal
import socket
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence

# The words with which a run's error describes a killed process.
KILLED = "killed by signal 9 (SIGKILL)"
SHELL_EXAMPLE = "sh -c '...'"


class Program:
    """A child in its own process group, whose standard output and error are ``output``.

    It stays in a worker's session, so that it is killed if the worker dies.
    """

    def __init__(
        self, argv: Sequence[str], env: Mapping[str, str], cwd: str | None, output: int
    ) -> None:
        self._status: int | None = None
        # posix_spawn() cannot change the directory, so a shell does that. The directory and the
        # command are passed as arguments, which the shell does not interpret.
        if cwd:
            argv = ["/bin/sh", "-c", 'cd -- "$1" && shift && exec "$@"', "distcron", cwd, *argv]
        self.pid = _spawn(list(argv), env, output)

    def has_exited(self) -> bool:
        """Return whether the child has exited. It is not reaped, so its group id is not reused."""
        if self._status is not None:
            return True
        return os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def wait(self) -> int:
        """Return the exit code, or the negative number of the fatal signal."""
        if self._status is None:
            _pid, self._status = os.waitpid(self.pid, 0)
        return os.waitstatus_to_exitcode(self._status)

    def has_members(self) -> bool:
        return self._signal_group(0)

    def terminate_group(self) -> None:
        self._signal_group(signal.SIGTERM)

    def kill_group(self) -> None:
        self._signal_group(signal.SIGKILL)

    def _signal_group(self, number: int) -> bool:
        try:
            os.killpg(self.pid, number)
        except ProcessLookupError, PermissionError:
            # macOS gives EPERM if all members of the group have exited.
            return False
        return True


class Wakeup:
    """Lets another thread end a wait on a selector, in which this object is registered.

    ``set`` is safe from any thread and from signal handlers.
    """

    def __init__(self) -> None:
        self._reader, self._writer = open_pipe()
        os.set_blocking(self._writer, False)

    def fileno(self) -> int:
        return self._reader

    def set(self) -> None:
        with contextlib.suppress(BlockingIOError):
            os.write(self._writer, b"w")

    def clear(self) -> None:
        os.read(self._reader, 4096)

    def close(self) -> None:
        os.close(self._reader)
        # Point the write end at /dev/null instead of closing it. set() may still be called, and
        # must not write to a new connection that has reused the descriptor.
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, self._writer, inheritable=False)
        os.close(devnull)


def take_socket(descriptor: int) -> socket.socket:
    """Return the socket that the parent has passed to this process."""
    return socket.socket(fileno=descriptor)


def open_pipe(size: int = 0) -> tuple[int, int]:
    """Return the ends of a pipe for ``read_pipe``. It holds ``size`` bytes if that is possible."""
    pipe, write_end = os.pipe()
    os.set_blocking(pipe, False)
    if size and sys.platform == "linux":
        import fcntl

        with contextlib.suppress(OSError):  # the size may exceed the user's quota
            fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, size)
    return pipe, write_end


def read_pipe(pipe: int, size: int) -> bytes:
    """Read up to ``size`` bytes without blocking.

    Raise BlockingIOError if the pipe is empty, or return b"" if all writers have closed it.
    """
    return os.read(pipe, size)


def wait_for_pipe(pipe: int, seconds: float | None = None) -> None:
    """Wait until the pipe can be read. It may return sooner."""
    if not hasattr(select, "poll"):  # eventlet removes poll()
        select.select([pipe], [], [], seconds)
        return
    poll = select.poll()  # select() fails for descriptors of 1024 and above
    poll.register(pipe, select.POLLIN)
    poll.poll(seconds and seconds * 1000)


def output_decoder() -> codecs.IncrementalDecoder:
    """Return a decoder for the output of other programs."""
    return codecs.getincrementaldecoder("utf-8")("replace")


def use_utf8_output() -> None:
    """Make this process write UTF-8 to files and pipes, unless the user chose another encoding.

    On POSIX, Python already does that.
    """


def split_command(line: str) -> list[str]:
    """Split a command line into arguments. Raise ValueError if it is incomplete."""
    return shlex.split(line)


def keeps_arguments(argv: Sequence[str]) -> bool:
    """Return whether the arguments would reach the program as text, unseen by a shell."""
    return True


@contextlib.contextmanager
def signals_blocked(signals: Iterable[int]) -> Iterator[None]:
    """Block the signals in this thread, so that threads started in the block never get them."""
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous)


def _spawn(argv: list[str], env: Mapping[str, str], output: int) -> int:
    """Start ``argv``; unlike fork with a ``preexec_fn``, this is thread-safe."""
    spawn = functools.partial(
        os.posix_spawn,
        argv[0],
        argv,
        env,
        file_actions=[
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_DUP2, output, 1),
            (os.POSIX_SPAWN_DUP2, output, 2),
        ],
        # Undo the worker's ignored and blocked signals, so that they terminate the program.
        setsigmask=[],
        setsigdef=sorted(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}),
    )
    if os.getsid(0) != os.getpid():
        # Outside a worker, which leads its own session, give the program a new session. Python
        # builds for an old C library, such as conda-forge's, lack that option and get a process
        # group.
        with contextlib.suppress(NotImplementedError):
            return spawn(setsid=True)
    return spawn(setpgroup=0)
