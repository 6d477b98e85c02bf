"""The parent's system calls that only POSIX has: sessions, signals, reaping and the terminal."""

import contextlib
import functools
import json
import os
import queue
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, BinaryIO, NoReturn

from distcron_app.clock import Clock
from distcron_app.management.cli.watchdog import CommandWatchdog
from distcron_app.management.parent import lifeline
from distcron_app.management.parent.service import PID_VARIABLES
from distcron_app.platforms import native, signals_named
from distcron_app.platforms.origin import Invocation
from distcron_app.workers.worker_signals import stop_signals

# How long to wait for processes that outlive the server, such as the child of a shell. gunicorn
# waits as long.
_LEFTOVER_SECONDS = 30.0
_TELL_SECONDS = 2.0


class Child:
    """A process in its own session, which gets the parent's group signals only if forwarded.

    In the parent's session, Ctrl-C would stop gunicorn at once. Unlike a background process group,
    another session can still read from the terminal, as a debugger does.
    """

    def __init__(self, command: Sequence[str], **options: Any) -> None:
        self.process = subprocess.Popen(command, start_new_session=True, **options)  # noqa: S603

    @property
    def code(self) -> int | None:
        """Return the exit code as a shell reports it, or None until ``reap()`` has collected it."""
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
        except ProcessLookupError, PermissionError:
            return False
        return True

    def kill_group(self) -> None:
        self.send_to_group(signal.SIGKILL)


class Node(Child):
    """A node process, with a socket on which it reports to the parent.

    The node also learns of the parent's death when that socket closes.
    """

    def __init__(self, command: Invocation, **options: Any) -> None:
        self._link, theirs = socket.socketpair()
        self._link.setblocking(False)
        self._received = b""
        self._pipes: list[int] = []
        with theirs:
            theirs.setblocking(True)  # Override any socket.setdefaulttimeout().
            env = {**command.environment, lifeline.VARIABLE: str(theirs.fileno())}
            options |= {"env": env, "cwd": command.directory, "pass_fds": [theirs.fileno()]}
            super().__init__(command.arguments, **options)

    def tell(self, **fields: object) -> None:
        """Send a message to a node under ``--hot-restart``.

        Any other node would treat the message as a request to stop.
        """
        data = json.dumps(fields).encode() + b"\n"
        with contextlib.suppress(OSError):
            while data and select.select([], [self._link], [], _TELL_SECONDS)[1]:
                data = data[self._link.send(data) :]

    def report(self) -> dict[str, Any]:
        """Return the fields that the node has passed to ``report_to_parent()`` so far."""
        with contextlib.suppress(OSError):
            while (message := socket.recv_fds(self._link, 65536, 1))[0]:
                self._received += message[0]
                for pipe in message[1]:
                    os.set_inheritable(pipe, False)
                    self._pipes.append(pipe)
        fields: dict[str, Any] = {}
        for line in self._received.split(b"\n")[:-1]:
            fields |= json.loads(line)
        return fields

    def take_pipe(self) -> int | None:
        """Return the wake-up pipe that came with the node's report. The caller must close it."""
        return self._pipes.pop() if self._pipes else None

    def close(self) -> None:
        self._link.close()
        while self._pipes:
            os.close(self._pipes.pop())


class Server(Child):
    """The web server, which inherits the command's descriptors.

    A watchdog kills it if the parent dies.
    """

    def __init__(self, command: Invocation) -> None:
        self._leftover_deadline: float | None = None
        self._watchdog = CommandWatchdog(command.environment)
        set_up = functools.partial(_enter_environment, self._watchdog.environment, os.getpid())
        try:
            super().__init__(
                command.arguments, cwd=command.directory, close_fds=False, preexec_fn=set_up
            )
        except OSError:
            self._watchdog.close()
            raise
        self._watchdog.watch(self.process.pid)

    def stop(self) -> None:
        """Ask the server to finish its requests. It stops its own workers."""
        self.send(signal.SIGTERM)

    def send_if_handled(self, signum: int) -> bool:
        """Send a signal only if the server has a handler for it; return whether it was sent.

        Without a handler, the signal might kill or suspend the server.
        """
        with contextlib.suppress(OSError), open(f"/proc/{self.process.pid}/status", "rb") as status:
            for line in status:
                if line.startswith(b"SigCgt:") and int(line.split()[1], 16) >> (signum - 1) & 1:
                    self.send(signum)
                    return True
        return False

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


def report_to_parent(pipe: int | None, **fields: object) -> None:
    """Send this node's parent, if any, fields such as ``ready`` or ``error``."""
    if pipe is not None:
        with contextlib.suppress(OSError), open(pipe, "wb", closefd=False) as link:
            link.write(json.dumps(fields).encode() + b"\n")


def report_sleep(link: int, report: dict[str, Any], pipe: int) -> None:
    """Tell this node's parent when to wake it, and hand over the wake-up pipe."""
    with contextlib.suppress(OSError), socket.socket(fileno=os.dup(link)) as channel:
        socket.send_fds(channel, [json.dumps({"sleep": report}).encode() + b"\n"], [pipe])


def stop_with_parent(pipe: int, on_message: Callable[[Any], None] | None = None) -> None:
    """Drain this node when its parent ends. This starts a thread, so fork the workers first."""

    def watch() -> None:
        rest = b""
        # The link is reset if the parent exits with a report unread.
        with contextlib.suppress(ConnectionResetError):
            while (data := os.read(pipe, 65536)) and on_message:
                *lines, rest = (rest + data).split(b"\n")
                for line in lines:
                    # Skip a partial message, which the parent has given up sending.
                    with contextlib.suppress(ValueError):
                        on_message(json.loads(line))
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


def scratch_file(data: bytes) -> BinaryIO:
    """Return a file without a name, to read ``data`` from."""
    import tempfile  # Imported here, to keep the waiting parent's memory small.

    # Prefer /dev/shm, which also works in a read-only container. os.memfd_create() is not used,
    # because many builds of Python lack it.
    with contextlib.suppress(OSError):
        return _filled(tempfile.TemporaryFile(dir="/dev/shm"), data)
    return _filled(tempfile.TemporaryFile(), data)


def replace_process(command: list[str], environment: Mapping[str, str]) -> NoReturn:
    """Execute another program in this process.

    Signals are blocked until that program calls ``handling()``, so that none can kill it before it
    has handlers.
    """
    sys.stdout.flush()
    sys.stderr.flush()
    signal.pthread_sigmask(signal.SIG_BLOCK, _held_signals())
    os.execve(command[0], command, environment)  # noqa: S606


@contextlib.contextmanager
def handling(handlers: Mapping[str, Callable[[int, Any], None]]) -> Iterator[None]:
    """Install the handlers, given by signal name, and unblock the signals for the block.

    They are blocked again afterwards, so that a late signal cannot change the exit code.
    """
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
    # Imported here, because Windows has no termios and must be able to import this module.
    import termios

    modes = termios.tcgetattr(0) if _is_in_foreground() else None
    yield
    if modes and _is_in_foreground():
        with contextlib.suppress(termios.error):
            termios.tcsetattr(0, termios.TCSANOW, modes)


def print_if_possible(line: str) -> None:
    """Write a short line to standard output, or drop it if the stream is full or closed."""
    # Block SIGTTOU, which a terminal can send after a background write. The parent would forward it
    # to the server.
    with contextlib.suppress(OSError), native.signals_blocked([signal.SIGTTOU]):
        _readable, writable, _broken = select.select([], [1], [], 0)
        if writable:
            os.write(1, f"{line}\n".encode(sys.stdout.encoding, "replace"))


def _filled(file: BinaryIO, data: bytes) -> BinaryIO:
    file.write(data)
    file.seek(0)
    return file


def _enter_environment(environment: Mapping[str, str], parent: int) -> None:
    """Set the server's environment between fork and exec, when its pid is first known.

    systemd's variables that name the parent's pid are changed to the server's.
    """
    os.environ.update(environment)
    # Remove LISTEN_PIDFDID, systemd's optional second check of LISTEN_PID, because it still
    # identifies the parent.
    os.environ.pop("LISTEN_PIDFDID", None)
    for name in PID_VARIABLES:
        if environment.get(name) == str(parent):
            os.environ[name] = str(os.getpid())


def _held_signals() -> set[signal.Signals]:
    return stop_signals() | signals_named("SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGTTIN", "SIGTTOU")


def _is_in_foreground() -> bool:
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False
