"""``manage.py locked NAME -- command ...``: run any command under a lock."""

import contextlib
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from types import FrameType
from typing import Any

from django.core.management.base import BaseCommand, CommandParser
from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.errors import LockNotAcquired
from distcron_app.locks import Held, lock
from distcron_app.management.cli.arguments import HelpFormatter, duration, integer_between
from distcron_app.management.cli.exits import (
    DEPENDENCY_DOWN,
    FAILED,
    LEASE_LOST,
    USAGE,
    Exit,
    errors_as_exits,
)
from distcron_app.management.cli.watchdog import CommandWatchdog
from distcron_app.platforms import IS_POSIX
from distcron_app.platforms.stop_signals import STOP_SIGNALS, StopCounter

# Shell conventions: exit codes for a command that cannot start, and the offset for signals.
_NOT_FOUND, _NOT_EXECUTABLE, _SIGNALLED = 127, 126, 128
# How long a command that lost its lock may take to stop.
_KILL_SECONDS = 10.0
_POLL_SECONDS = 0.25

_EXAMPLES = (
    "report --hold-at-least 30 -- echo done",
    "nightly --ttl 60 --wait 5 --busy-exit-code 75 -- sh -c 'echo one && echo two'",
)


class Command(BaseCommand):
    """Acquire the lock, run the command, forward signals to it and exit with its exit code."""

    help = "Run any command under a lock."
    # Skip the system checks: this command needs no database, and crontabs use it for programs
    # unrelated to Django.
    requires_system_checks: tuple[str, ...] = ()

    def add_arguments(self, parser: CommandParser) -> None:
        parser.description = _("Run any command under a lock, without a shell.")
        parser.epilog = _epilog()
        parser.formatter_class = HelpFormatter
        parser.add_argument("name", metavar="NAME", help=_("Name of the lock."))
        parser.add_argument(
            "--ttl",
            type=_seconds,
            metavar="SECONDS",
            help=_(
                "Seconds until the lock expires if its holder is killed, 1 to 3600 "
                "(default: LOCK_TTL_SECONDS)."
            ),
        )
        parser.add_argument(
            "--wait",
            type=_seconds,
            default=0.0,
            metavar="SECONDS",
            help=_("Seconds to wait if the lock is busy (default: 0)."),
        )
        parser.add_argument(
            "--hold-at-least",
            type=_seconds,
            default=0.0,
            metavar="SECONDS",
            help=_(
                "Keep the lock for this long after acquiring it, even if the command ends "
                "sooner. Use it when several hosts run the same crontab line."
            ),
        )
        parser.add_argument(
            "--level", default="standard", help=_("Lock level (default: standard).")
        )
        parser.add_argument(
            "--busy-exit-code",
            type=integer_between(0, 255),
            default=0,
            metavar="N",
            help=_("Exit code if the lock is busy, 0 to 255 (default: 0)."),
        )
        parser.add_argument(
            "--on-lost",
            choices=["stop", "warn"],
            default="stop",
            help=_("Whether to stop the command or only warn if the lock is lost (default: stop)."),
        )
        parser.add_argument(
            "command", nargs="+", metavar="COMMAND", help=_("The command and its arguments.")
        )

    def handle(self, *args: Any, **options: Any) -> None:
        try:
            with errors_as_exits():
                code = self._run(options)
        except Exit as error:
            # The "error:" prefix is part of the interface, as in schedulerctl.
            self.stderr.write(f"error: {error}")
            code = error.returncode
        if code:
            raise SystemExit(code)

    def _run(self, options: dict[str, Any]) -> int:
        if not IS_POSIX:
            raise Exit(
                FAILED, _("%s is not supported on Windows. Use Linux, macOS or WSL.") % "locked"
            )
        argv = options["command"]
        try:
            with lock(
                options["name"],
                options["ttl"],
                wait=options["wait"],
                level=options["level"],
                program=os.path.basename(argv[0]),
                hold_at_least=options["hold_at_least"],
            ) as held:
                return self._run_locked(held, argv, stop_on_loss=options["on_lost"] == "stop")
        except LockNotAcquired as error:
            if options["verbosity"]:
                self.stderr.write(_busy_message(error))
            return int(options["busy_exit_code"])
        # ValueError comes from lock(), or from a TTL that the level does not allow.
        except ValueError as error:
            raise Exit(USAGE, error) from error

    def _run_locked(self, held: Held, argv: Sequence[str], *, stop_on_loss: bool) -> int:
        child = _ChildProcess(argv)
        with child.forwarding_signals(), contextlib.closing(CommandWatchdog()) as watchdog:
            child.start(watchdog)
            while not child.has_ended():
                if not held.lost:
                    continue
                self._report_loss(held, stop_on_loss=stop_on_loss)
                if stop_on_loss:
                    child.stop()
                    return LEASE_LOST
                child.process.wait()
            watchdog.dismiss()
        return child.exit_code

    def _report_loss(self, held: Held, *, stop_on_loss: bool) -> None:
        if stop_on_loss:
            text = _("lock %(name)r: lost, %(cause)s. Stopping the command.")
        else:
            text = _("lock %(name)r: lost, %(cause)s. The command continues without it.")
        self.stderr.write(text % {"name": held.name, "cause": held.cause})


class _ChildProcess:
    """The command's process. It gets its own process group unless stdin is a terminal."""

    process: subprocess.Popen[bytes]  # set by start()

    def __init__(self, argv: Sequence[str]) -> None:
        self._argv = argv
        # On a terminal, keep the command in this process's group. A separate group would be in the
        # background: it would be stopped when it reads from the terminal, and would not receive
        # Ctrl-C.
        self._has_terminal = sys.stdin is not None and sys.stdin.isatty()
        self._has_started = False
        self._pending_signals: list[int] = []
        # A StopCounter filters out duplicates of a stop signal. Use one for each signal, so that a
        # SIGTERM right after a SIGINT is still forwarded: the command may ignore one and obey the
        # other.
        self._stops = {int(signum): StopCounter() for signum in STOP_SIGNALS}
        self._clock = Clock()

    @property
    def exit_code(self) -> int:
        """Return the exit code as a shell reports it."""
        code: int = self.process.returncode
        return code if code >= 0 else _SIGNALLED - code

    @contextlib.contextmanager
    def forwarding_signals(self) -> Iterator[None]:
        """Forward signals during the block, except those that this process ignores."""
        forwarded = (*STOP_SIGNALS, signal.SIGHUP)
        previous = {signum: signal.getsignal(signum) for signum in forwarded}
        caught = [signum for signum, handler in previous.items() if handler != signal.SIG_IGN]
        for signum in caught:
            signal.signal(signum, self._forward)
        try:
            yield
            for requests in self._stops.values():
                # Wait for any duplicate of a stop signal. If one arrived after the handlers are
                # restored, it would end this process before it releases the lock.
                requests.wait_for_repeats()
        finally:
            for signum in caught:
                signal.signal(signum, previous[signum])

    def start(self, watchdog: CommandWatchdog) -> None:
        """Start the command, or raise the exit error that a shell would report."""
        try:
            self.process = subprocess.Popen(  # noqa: S603 - the command is the caller's
                self._argv,
                env=watchdog.environment,
                process_group=None if self._has_terminal else 0,
            )
        except OSError as error:
            missing = isinstance(error, FileNotFoundError)
            raise Exit(
                _NOT_FOUND if missing else _NOT_EXECUTABLE,
                _("command %(word)r: cannot be started, %(cause)s.")
                % {"word": self._argv[0], "cause": error.strerror},
            ) from error
        watchdog.watch(self.process.pid)
        self._has_started = True
        for signum in self._pending_signals:
            self._send(signum)

    def has_ended(self) -> bool:
        """Wait briefly, and return True if the command has exited."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(_POLL_SECONDS)
        return self.process.returncode is not None

    def stop(self) -> None:
        """Send SIGTERM to the process group, and SIGKILL after ten seconds."""
        kill_at = self._clock.monotonic() + _KILL_SECONDS
        self._send(signal.SIGTERM)
        # Wait for the whole group, because the command may exit before its children.
        while not (self.has_ended() and self._group_has_exited()):
            if self._clock.monotonic() >= kill_at:
                self._send(signal.SIGKILL)
                break
            self._clock.wait(threading.Event(), _POLL_SECONDS)
        self.process.wait()

    def _forward(self, signum: int, frame: FrameType | None) -> None:
        if signum in self._stops and not self._stops[signum].add_signal():
            return
        if not self._has_started:
            self._pending_signals.append(signum)
        elif not (signum == signal.SIGINT and self._has_terminal):
            # SIGINT is not forwarded on a terminal, which sends Ctrl-C to the command itself.
            self._send(signum)

    def _send(self, signum: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if self._has_terminal:
                self.process.send_signal(signum)
            else:
                os.killpg(self.process.pid, signum)

    def _group_has_exited(self) -> bool:
        if self._has_terminal:
            return True
        try:
            os.killpg(self.process.pid, 0)
        # macOS raises PermissionError if only zombies are left.
        except ProcessLookupError, PermissionError:
            return True
        return False


def _busy_message(error: LockNotAcquired) -> str:
    params = {
        "name": error.name,
        "holder": error.holder,
        "since": (error.age_ms or 0) / 1000,
        "left": (error.ttl_ms or 0) / 1000,
    }
    if error.age_ms is not None and error.ttl_ms is not None:
        text = _(
            "lock %(name)r: held by %(holder)s for %(since).1f s, TTL left %(left).1f s. "
            "The command was not run."
        )
        return text % params
    return _("%s The command was not run.") % error


def _seconds(text: str) -> float:
    try:
        return float(text)  # float() also accepts "inf", which means to wait without a limit.
    except ValueError:
        return duration(text)


def _epilog() -> str:
    codes = (
        ("", _("the command's exit code, or 128 + N if signal N terminated it")),
        ("0", _("also if the lock is busy, unless --busy-exit-code is set")),
        (str(USAGE), _("invalid arguments")),
        (str(DEPENDENCY_DOWN), _("the lock backend is unavailable")),
        (str(LEASE_LOST), _("the lock was lost, and the command was stopped")),
        (str(_NOT_EXECUTABLE), _("the command cannot be executed")),
        (str(_NOT_FOUND), _("the command was not found")),
    )
    return "\n".join(
        (
            _("examples:"),
            *(f"  python manage.py locked {example}" for example in _EXAMPLES),
            _("exit codes:"),
            *(f"  {code:<4} {text}" for code, text in codes),
        )
    )
