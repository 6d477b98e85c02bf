"""The parent's system calls that only POSIX has: sessions, signals, reaping and the terminal."""

from __future__ import annotations

import contextlib
import functools
import os
import queue
import select
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NoReturn

from distcron_app.clock import Clock
from distcron_app.management.cli.watchdog import CommandWatchdog
from distcron_app.management.parent import lifeline
from distcron_app.scheduler.workers.worker_signals import stop_signals

# For processes that outlive the server, such as the child of a shell. gunicorn waits as long.
_LEFTOVER_SECONDS = 30.0


class Child:
    """A process in its own session, which gets signals for the parent's group only if forwarded.

    Otherwise, Ctrl-C would stop gunicorn at once. Unlike a background process group, another
    session can still read from the terminal, as a debugger does.
    """

    def __init__(self, command: Sequence[str], **options: Any) -> None:
        self.process = subprocess.Popen(command, start_new_session=True, **options)  # noqa: S603

    @property
    def code(self) -> int | None:
        """Return the exit code as a shell reports it, once ``reap()`` has collected it."""
        code: int | None = self.process.returncode
        return code if code is None or code >= 0 else 128 - code

    @property
    def has_died_of_hangup(self) -> bool:
        return self.code == 128 + signal.SIGHUP

    def send(self, signum: int) -> None:
        if self.code is None:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(self.process.pid, signum)

    def send_to_group(self, signum: int) -> bool:
        """Signal the child's process group, and return whether it has a member."""
        try:
            os.killpg(self.process.pid, signum)
        except (ProcessLookupError, PermissionError):
            return False
        return True

    def kill_group(self) -> None:
        self.send_to_group(signal.SIGKILL)


class Server(Child):
    """Keeps the parent's standard streams. A watchdog kills its processes if the parent dies."""

    def __init__(self, command: Sequence[str]) -> None:
        self._is_asked_to_stop = False
        self._leftover_deadline: float | None = None
        self._watchdog = CommandWatchdog()
        try:
            super().__init__(command, env=self._watchdog.environment)
        except OSError:
            self._watchdog.close()
            raise
        self._watchdog.watch(self.process.pid)

    def stop(self) -> None:
        """Ask the server, once, to finish its requests. It stops its own workers."""
        if not self._is_asked_to_stop:
            self._is_asked_to_stop = True
            self.send(signal.SIGTERM)

    def clean_up(self) -> bool:
        """Stop what an exited server has left running; return whether all of it is gone."""
        now = Clock().monotonic()
        if self._leftover_deadline is None:
            self._leftover_deadline = now + _LEFTOVER_SECONDS
            self.send_to_group(signal.SIGTERM)
        if now < self._leftover_deadline and self.send_to_group(0):
            return False
        self._watchdog.close()
        return True


def start_node(command: Sequence[str]) -> Child:
    pipe = _lifeline_pipe()
    return Child(command, env={**os.environ, lifeline.VARIABLE: str(pipe)}, pass_fds=[pipe])


def stop_with_parent(pipe: int) -> None:
    """Drain this node when its parent ends. This starts a thread, so fork the workers first."""

    def watch() -> None:
        os.read(pipe, 1)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=watch, name="parent", daemon=True).start()


def wait(wakeups: queue.SimpleQueue[None], seconds: float) -> None:
    """Wait for a wake-up. Signal handlers run meanwhile."""
    with contextlib.suppress(queue.Empty):
        wakeups.get(timeout=seconds)


def reap(children: Iterable[Child]) -> None:
    """Collect the exit codes of the children, and discard those of adopted orphans."""
    processes = {child.process.pid: child.process for child in children if child.code is None}
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            pid, status = ended
            if pid in processes:
                processes[pid].returncode = os.waitstatus_to_exitcode(status)


def replace_process(command: list[str], environment: Mapping[str, str]) -> NoReturn:
    """Execute another program in this process. Signals wait until it calls ``handling()``."""
    sys.stdout.flush()
    sys.stderr.flush()
    signal.pthread_sigmask(signal.SIG_BLOCK, _held_signals())
    os.execve(command[0], command, environment)  # noqa: S606


@contextlib.contextmanager
def handling(handlers: Mapping[str, Callable[[int, Any], None]]) -> Iterator[None]:
    """Handle signals by name. After the block, a late signal cannot change the exit code."""
    for name, handler in handlers.items():
        signal.signal(signal.Signals[name], handler)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _held_signals())
    yield
    signal.pthread_sigmask(signal.SIG_BLOCK, _held_signals())


def is_under_nohup() -> bool:
    return signal.getsignal(signal.SIGHUP) == signal.SIG_IGN


def has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


@contextlib.contextmanager
def terminal_restored() -> Iterator[None]:
    """Restore the terminal's modes: a debugger that is stopped at its prompt leaves echo off."""
    import termios  # Windows lacks it, and must be able to import this module.

    modes = termios.tcgetattr(0) if _is_in_foreground() else None
    yield
    if modes and _is_in_foreground():
        with contextlib.suppress(termios.error):
            termios.tcsetattr(0, termios.TCSANOW, modes)


def print_if_possible(line: str) -> None:
    """Write a short line to standard output, or drop it if the stream is full or closed."""
    with contextlib.suppress(OSError):
        _readable, writable, _broken = select.select([], [1], [], 0)
        if writable:
            os.write(1, f"{line}\n".encode(sys.stdout.encoding, "replace"))


@functools.cache
def _lifeline_pipe() -> int:
    """Return the end for the nodes. The other end stays open for as long as this process lives."""
    pipe, _write_end = os.pipe()
    return pipe


def _held_signals() -> set[signal.Signals]:
    return {*stop_signals(), signal.SIGUSR1}


def _is_in_foreground() -> bool:
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False
