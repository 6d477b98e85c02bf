"""Built-in jobs that run a management command or a program.

Both check an allowlist in the settings, on save and again before each attempt, so that schedule
editors cannot run arbitrary code. The names of this module and its functions are part of stored
failure fingerprints and must not change.
"""

import contextlib
import io
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import BinaryIO

from django.core.management import call_command
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.errors import InvalidArguments
from distcron_app.jobs.commands.command_line import own_argv, reads_command_line, run_command_line
from distcron_app.jobs.commands.shell_environment import (
    environment_problems,
    is_absolute,
    working_directory,
)
from distcron_app.jobs.context import JobContext, write_output
from distcron_app.jobs.leftovers import DETACH_SECONDS, kill_note
from distcron_app.jobs.registry import declared_secrets, job
from distcron_app.jobs.secrets.masking import masked_arguments
from distcron_app.platforms import UNBUFFERED, native
from distcron_app.runtime.signals import command_imported

MANAGEMENT_COMMAND = "distcron.management_command"
SHELL_COMMAND = "distcron.shell_command"

# Mark the docstring summaries for translation; the schedule form displays them.
SUMMARIES = (
    gettext_noop("Run a management command of this project."),
    gettext_noop("Run a program, without a shell."),
)
# How long a program has to exit after SIGTERM, before it gets SIGKILL.
STOP_GRACE_SECONDS = 5.0
# Maximum delay in noticing an exit, a cancellation or a timeout.
_POLL_SECONDS = 0.05
_READ_BYTES = 65_536
# The number of reads after a program has ended, enough to empty a full pipe (1 MB). It is limited
# because a detached descendant could write forever.
_DRAIN_READS = 16


class ProgramFailed(subprocess.CalledProcessError):
    """The program exited with a non-zero code. A negative code is a signal number."""

    def __str__(self) -> str:
        if self.returncode < 0:
            return _("%(program)s: killed by signal %(signal)s.") % {
                "program": self.cmd,
                "signal": -self.returncode,
            }
        return _("%(program)s: exited with code %(code)s.") % {
            "program": self.cmd,
            "code": self.returncode,
        }


def _check_management_command(command: str, args: list[str] | None = None) -> None:
    allowed = get_config().management_commands
    if command not in allowed:
        _refuse(MANAGEMENT_COMMAND, "command", command, "MANAGEMENT_COMMANDS", allowed)


def _check_shell_command(
    argv: list[str],
    timeout_seconds: int | None = None,
    env: dict[str, str] | None = None,
    cwd: str | None = None,
) -> None:
    allowed = get_config().shell_commands
    program = argv[0] if argv else ""
    if program not in allowed or not is_absolute(program):
        _refuse(SHELL_COMMAND, "argv", program, "SHELL_COMMANDS", allowed)
    if not native.keeps_arguments(argv):
        message = _(
            "cmd.exe interprets the arguments of a batch file, so they may contain only letters, "
            "digits and these characters: %s"
        )
        raise InvalidArguments(SHELL_COMMAND, {"argv": message % "_ - . : / \\"})
    if timeout_seconds is not None and timeout_seconds < 1:
        message = _("must be at least 1 second, got %s.") % timeout_seconds
        raise InvalidArguments(SHELL_COMMAND, {"timeout_seconds": message})
    if problems := environment_problems(env, cwd):
        raise InvalidArguments(SHELL_COMMAND, problems)


def _refuse(name: str, parameter: str, value: str, setting: str, allowed: tuple[str, ...]) -> None:
    message = _("%(value)r is not allowed. Allowed: %(allowed)s. Add it to DISTCRON[%(setting)r].")
    params = {"value": value, "allowed": ", ".join(allowed) or _("none"), "setting": setting}
    raise InvalidArguments(name, {parameter: message % params})


@job(name=MANAGEMENT_COMMAND, validate=_check_management_command)
def management_command(command: str, args: list[str] | None = None) -> None:
    """Run a management command of this project.

    Args:
        command: The command name. It must be listed in MANAGEMENT_COMMANDS.
        args: Command-line arguments, one per item, such as "--verbosity=2".
    """
    _check_management_command(command)
    given = {"command": command, "args": [str(arg) for arg in args or ()]}
    masked = masked_arguments(given, declared_secrets(MANAGEMENT_COMMAND, given))
    with own_argv(command, given["args"], masked["args"]):
        # reads_command_line() imports the command. The worker then hooks into the logging
        # libraries that the command has imported.
        has_own_parsing = reads_command_line(command)
        command_imported.send(None)
        if has_own_parsing and run_command_line(command, args or []):
            return
        stream = _CaptureStream()
        call_command(command, *(args or []), stdout=stream, stderr=stream, no_color=True)


@job(name=SHELL_COMMAND, validate=_check_shell_command)
def shell_command(
    ctx: JobContext,
    argv: list[str],
    timeout_seconds: int | None = None,
    env: dict[str, str] | None = None,
    cwd: str | None = None,
) -> None:
    """Run a program, without a shell.

    The program gets its own process group, which is terminated when the run is
    cancelled, the timeout expires or the program exits.

    Args:
        argv: The program's absolute path, which must be listed in SHELL_COMMANDS,
            followed by its arguments, one per item.
        timeout_seconds: Terminate the program after this time. Leave blank for no timeout.
        env: Variables added to the node's environment; SHELL_ENVIRONMENT must allow them.
        cwd: Working directory: one in SHELL_DIRECTORIES, or ~ for the home directory.
    """
    _check_shell_command(argv, timeout_seconds, env, cwd)
    code = _run_program(ctx, argv, timeout_seconds, env or {}, cwd)
    ctx.check()
    if code != 0:
        raise ProgramFailed(code, argv[0])


def _run_program(
    ctx: JobContext,
    argv: list[str],
    timeout_seconds: int | None,
    env: dict[str, str],
    cwd: str | None,
) -> int:
    clock = Clock()
    deadline = None if timeout_seconds is None else clock.monotonic() + timeout_seconds
    with _started(argv, env, cwd) as program:
        while not program.has_exited():
            if ctx.cancelled:
                program.stop(clock)
            elif deadline is not None and clock.monotonic() >= deadline:
                program.stop(clock)
                message = _("%(program)s: still running after %(seconds)s s.")
                raise TimeoutError(message % {"program": argv[0], "seconds": timeout_seconds})
            else:
                program.relay(_POLL_SECONDS)
        return program.finish_after_exit(clock)


@contextlib.contextmanager
def _started(argv: list[str], env: dict[str, str], cwd: str | None) -> Iterator[_Program]:
    program = _Program(argv, env, cwd)
    try:
        yield program
    finally:
        program.finish()


class _Program:
    """A child process in its own process group, with one pipe for stdout and stderr."""

    def __init__(self, argv: list[str], env: dict[str, str], cwd: str | None) -> None:
        self._decoder = native.output_decoder()
        self._code: int | None = None
        self._output, child_end = native.open_pipe()
        try:
            self._process = _spawn(argv, env, cwd, child_end)
        except BaseException:
            os.close(self._output)
            raise
        finally:
            os.close(child_end)
        self._at_end = False

    def has_exited(self) -> bool:
        return self._process.has_exited()

    def relay(self, seconds: float) -> None:
        """Wait up to ``seconds`` for output and forward it."""
        if self._at_end:
            Clock().wait(threading.Event(), seconds)
        else:
            native.wait_for_pipe(self._output, seconds)
            self._read()

    def stop(self, clock: Clock) -> None:
        """Send SIGTERM to the group, then SIGKILL after the grace period, forwarding output."""
        self._process.terminate_group()
        deadline = clock.monotonic() + STOP_GRACE_SECONDS
        while not self.has_exited() and clock.monotonic() < deadline:
            self.relay(_POLL_SECONDS)
        self.finish()

    def finish_after_exit(self, clock: Clock) -> int:
        """Finish a program that has exited by itself, and return its exit code.

        After a successful exit, its background processes get ``DETACH_SECONDS`` to leave the
        process group. Any that remain are killed, and the run's output says so.
        """
        if self._code is not None:  # stop() has already finished the program
            return self._code
        status = self._process.wait()
        deadline = clock.monotonic() + (0 if status else DETACH_SECONDS)
        # Checking the group after its leader has been reaped is safe, because a group's id is not
        # reused while the group has members.
        while (has_members := self._process.has_members()) and clock.monotonic() < deadline:
            self.relay(_POLL_SECONDS / 10)
        code = self.finish()
        if has_members:
            write_output(kill_note())
        return code

    def finish(self) -> int:
        """Kill what is left of the group, reap the child and return its exit code."""
        if self._code is None:
            self._process.kill_group()
            self._code = self._process.wait()
            self._drain()
        return self._code

    def _read(self) -> bool:
        try:
            chunk = native.read_pipe(self._output, _READ_BYTES)
        except BlockingIOError:
            return False
        self._at_end = not chunk
        write_output(self._decoder.decode(chunk, final=self._at_end))
        return bool(chunk)

    def _drain(self) -> None:
        # Do not wait for EOF: a descendant in another session may keep the pipe open.
        for _read in range(_DRAIN_READS):
            if self._at_end or not self._read():
                break
        os.close(self._output)
        write_output(self._decoder.decode(b"", final=True))


def _spawn(argv: list[str], env: dict[str, str], cwd: str | None, output: int) -> native.Program:
    return native.Program(argv, UNBUFFERED | os.environ | env, working_directory(cwd), output)


class _CaptureStream(io.TextIOBase):
    """A text stream into the run's output."""

    encoding = "utf-8"

    def write(self, text: str) -> int:
        write_output(text)
        return len(text)

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return 1  # Descriptor 1 is captured too, because the command has the process to itself.

    @property
    def buffer(self) -> BinaryIO:
        return sys.stdout.buffer
