"""The parent's system calls on Windows. Defines the same names as ``posix``.

The stop requests are Ctrl-C and Ctrl-Break. The server gets them from the console, and the node
from its parent. Both are killed if the parent dies.
"""

import contextlib
import queue
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from distcron_app.management.parent import lifeline
from distcron_app.platforms import signals_named
from distcron_app.platforms.origin import Invocation
from distcron_app.platforms.stop_signals import EXIT_INTERRUPTED
from distcron_app.platforms.windows import Interrupt, ProcessTree

_STATUS_CONTROL_C_EXIT = 0xC000013A


class Child(ProcessTree):
    has_died_of_hangup = False
    shares_console = True

    @property
    def code(self) -> int | None:
        code: int | None = self.process.returncode
        return EXIT_INTERRUPTED if code == _STATUS_CONTROL_C_EXIT else code


class Server(Child):
    def __init__(self, command: Invocation) -> None:
        program, *arguments = command.arguments
        # Resolve the program on PATH first. Windows would look beside the base interpreter, and so
        # leave the virtualenv.
        argv = [shutil.which(program) or program, *arguments]
        super().__init__(argv, gets_ctrl_c=True, env=command.environment, stdout=1, stderr=2)

    def stop(self) -> None:
        """Do nothing: the server gets the same key press from the console."""

    def clean_up(self) -> bool:
        self.kill_group()
        return True


class Node(Child):
    def __init__(self, command: Invocation) -> None:
        self._interrupt = Interrupt()
        env = {**command.environment, lifeline.VARIABLE: str(self._interrupt.handle)}
        super().__init__(
            command.arguments,
            handles=[self._interrupt.handle],
            env=env,
            cwd=command.directory,
            stdin=subprocess.DEVNULL,
        )

    def send(self, signum: int) -> None:
        self._interrupt.send()

    def report(self) -> dict[str, Any]:
        return {}

    def take_pipe(self) -> int | None:
        return None

    def close(self) -> None:
        """Do nothing: there is no link."""


def report_to_parent(pipe: int | None, **fields: object) -> None:
    """Do nothing: the parent only signals the node."""


def report_sleep(link: int, report: dict[str, Any], pipe: int) -> None:
    """Do nothing: a node on Windows stays awake."""


stop_with_parent = Interrupt.listen
terminal_restored = contextlib.nullcontext


def wait(wakeups: queue.SimpleQueue[None], seconds: float) -> None:
    # Sleep instead of waiting on the queue, which would delay the Ctrl-C handler.
    time.sleep(seconds)


def reap(children: Iterable[Child]) -> None:
    for child in children:
        child.process.poll()


@contextlib.contextmanager
def handling(handlers: Mapping[str, Callable[[int, Any], None]]) -> Iterator[None]:
    handlers = {"SIGBREAK": handlers["SIGINT"], **handlers}
    for signum in signals_named(*handlers):
        signal.signal(signum, handlers[signum.name])
    yield
    for signum in signals_named("SIGINT", "SIGBREAK"):
        signal.signal(signum, signal.SIG_IGN)


def is_under_nohup() -> bool:
    return False


def has_terminal() -> bool:
    """Always return True, because Windows itself ends the processes of a closed console."""
    return True


def print_if_possible(line: str) -> None:
    with contextlib.suppress(OSError):
        sys.stdout.write(f"{line}\n")
        sys.stdout.flush()
