"""Give a management command its own command line, as ``manage.py`` does.

``call_command()`` skips ``run_from_argv()``, in which wrappers such as django-tenants'
``tenant_command`` take their options.
"""

import contextlib
import sys
import threading
from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import Any

from django.core.management import BaseCommand, CommandError, get_commands, load_command_class
from django.db import connections
from django.utils.translation import gettext as _

from distcron_app.jobs.context import is_in_event_loop, write_output
from distcron_app.runtime.private_apis import has_private

# These options are dropped, because they would let a schedule editor load any code in the worker or
# in its child processes.
_IGNORED_OPTIONS = ("--pythonpath", "--settings")

# A context variable would not do, because each attempt starts with an empty context.
_thread = threading.local()


@contextlib.contextmanager
def keeping_argv() -> Iterator[None]:
    """Leave ``sys.argv`` alone during the block. A project may look for "test" in it."""
    previous, _thread.keeps_argv = getattr(_thread, "keeps_argv", False), True
    try:
        yield
    finally:
        _thread.keeps_argv = previous


class _SecretArgument(str):
    """An argument with its real text, for which Sentry's events have the masked one."""

    __slots__ = ("masked",)
    masked: str

    def __sentry_repr__(self) -> str:
        return self.masked

    def __reduce__(self) -> tuple[Any, ...]:
        # multiprocessing sends sys.argv to a new process, which must not need distcron to read it.
        return str, (str(self),)


class _SecretArgv(list[str]):
    """A ``sys.argv`` that is shown without its secrets. Sentry's spans have it in that form."""

    def __repr__(self) -> str:
        return repr([getattr(each, "masked", each) for each in self])

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)


def _argument(text: str, masked: str) -> str:
    if text == masked:
        return text
    secret = _SecretArgument(text)
    secret.masked = masked
    return secret


@contextlib.contextmanager
def own_argv(name: str, args: Sequence[str], masked: Sequence[str]) -> Iterator[None]:
    """Put the command in ``sys.argv`` during the block, unless other jobs share the process.

    ``masked`` has the same arguments for error reports, which include ``sys.argv``.
    """
    if getattr(_thread, "keeps_argv", False) or _shares_process():
        yield
        return
    original = sys.argv
    marked = list(map(_argument, args, masked, strict=False))
    argv = [*(original[:1] or ["manage.py"]), name, *_without_ignored(marked)]
    sys.argv = argv if args == masked else _SecretArgv(argv)
    try:
        yield
    finally:
        sys.argv = original


def _shares_process() -> bool:
    """Return whether other jobs may run now, which takes a thread pool or an event loop."""
    return is_in_event_loop() or threading.current_thread() is not threading.main_thread()


def reads_command_line(name: str) -> bool:
    """Return whether the command overrides ``run_from_argv()``.

    This imports the command's module, which can raise any exception.
    """
    app: Any = get_commands().get(name)
    if app is None:
        return False
    is_loaded = isinstance(app, BaseCommand)
    command = app if is_loaded else import_module(f"{app}.management.commands.{name}").Command
    if not is_loaded and not isinstance(command, type):
        command = command()  # Command may be a factory instead of a class, as in django-click.
    method = getattr(command, "run_from_argv", BaseCommand.run_from_argv)
    return getattr(method, "__func__", method) is not BaseCommand.run_from_argv


def load_command(name: str) -> Any:
    app: Any = get_commands()[name]
    return app if isinstance(app, BaseCommand) else load_command_class(app, name)


def run_command_line(name: str, args: Sequence[str]) -> bool:
    """Run the command through ``run_from_argv()``, or return False to use ``call_command()``."""
    if any(each.in_atomic_block for each in connections.all(initialized_only=True)):
        note = _(
            "manage.py %s: run_from_argv() is skipped, because it would close the open "
            "transaction. Use a delivery other than transactional if the command needs it."
        )
        write_output(f"{note % name}\n")
        return False
    command = load_command(name)
    if "--" in args and _is_parsed(command, name, args):
        # Use call_command() for arguments such as "all_tenants_command NAME -- --option". The "--"
        # is how an option reaches the wrapped command under call_command().
        return False
    kept = _without_ignored(args)
    _refuse_abbreviations(command, name, kept)
    try:
        _run(command, ["manage.py", name, *kept])
    except CommandError as error:
        # Fall back to call_command() if a wrapper took an option for the command's name, as in
        # "tenant_command --schema=acme NAME". That order works only with call_command().
        if any(str(error) == f"Unknown command: {arg!r}" for arg in args if arg.startswith("-")):
            return False
        raise
    return True


def _is_parsed(command: Any, name: str, args: Sequence[str]) -> bool:
    if not isinstance(command, BaseCommand):
        return False
    try:
        command.create_parser("manage.py", name).parse_args(list(args))
    except CommandError:
        return False
    return True


def _run(command: Any, argv: list[str]) -> None:
    """Call ``run_from_argv()``, and turn its exit back into the CommandError that caused it.

    Retry policies and the run's recorded error need the original exception.
    """
    try:
        command.run_from_argv(argv)
    except SystemExit as stop:
        if not stop.code:
            return
        if isinstance(stop.__context__, CommandError):
            raise stop.__context__ from stop.__context__.__cause__
        raise


def _without_ignored(args: Sequence[str]) -> list[str]:
    """Return ``args`` without --pythonpath and --settings, which ``call_command()`` ignores."""
    kept: list[str] = []
    remaining = iter(args)
    for arg in remaining:
        option, equals, _value = arg.partition("=")
        if option not in _IGNORED_OPTIONS:
            kept.append(arg)
        elif not equals:
            next(remaining, None)
    return kept


def _refuse_abbreviations(command: Any, name: str, args: Sequence[str]) -> None:
    """Raise CommandError for an abbreviation of an ignored option, unless the command has it."""
    for index, arg in enumerate(args):
        option = arg.partition("=")[0]
        meant = [each for each in _IGNORED_OPTIONS if len(option) > 2 and each.startswith(option)]
        if meant and not _is_own_option(option, command, name, args[:index]):
            message = _(
                "%(given)s may stand for %(option)s, which is not supported. Use the full name."
            )
            raise CommandError(message % {"given": option, "option": meant[0]})


def _is_own_option(option: str, command: Any, name: str, before: Sequence[str]) -> bool:
    """Return whether the command itself, or a command that it wraps, defines ``option``.

    A wrapper may pass an option such as ``--set`` on to a command that is named before it.
    """
    wrapped = filter(get_commands().__contains__, before if option.startswith("--s") else ())
    return option in _own_options(command, name) or any(
        option in _own_options(load_command(each), each) for each in wrapped
    )


def _own_options(command: Any, name: str) -> set[str]:
    actions = parser_actions(command.create_parser("manage.py", name))
    return {option for action in actions for option in action.option_strings}


def parser_actions(parser: Any) -> Sequence[Any]:
    """Return the argparse actions of a parser, or () if it is another kind of parser."""
    return parser._actions if has_private(parser, "_actions") else ()
