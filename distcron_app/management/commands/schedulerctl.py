"""``manage.py schedulerctl``: inspect and manage the scheduler from a shell."""

import argparse
import os
import sys
from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError, CommandParser, OutputWrapper
from django.utils import translation
from django.utils.translation import gettext as _

import distcron_app
from distcron_app.management.cli.arguments import add_output_flags, set_argparse_language
from distcron_app.management.cli.exits import INTERRUPTED, USAGE, Exit, Notice, errors_as_exits
from distcron_app.management.cli.output.console import Console, OutputOptions, Stream, wants_colour
from distcron_app.management.cli.registry import (
    ALIASES,
    NAMES,
    add_subcommands,
    load_subcommand,
    suggest_subcommands,
)
from distcron_app.management.cli.standstill import delays_reported
from distcron_app.timetable.zones import parse_zone


class Command(BaseCommand):
    """Dispatches to a subcommand and converts errors into exit codes."""

    help = "Inspect and manage schedules, runs, nodes and locks."
    # Skip the system checks: inspection must work when they fail, and "next" must not load the
    # URLconf.
    requires_system_checks: tuple[str, ...] = ()
    # The command line's words, which select the subcommands to import. None under call_command(),
    # which accepts the options of every subcommand as keywords.
    _words: list[str] | None = None

    def add_arguments(self, parser: CommandParser) -> None:
        add_output_flags(parser)
        add_subcommands(parser, self._words)

    def get_version(self) -> str:
        return distcron_app.__version__

    def run_from_argv(self, argv: list[str]) -> None:
        self._words = argv[2:]
        # Activate the language before parsing, to translate help and usage errors.
        language = _language(_given_language(argv))
        set_argparse_language(language)
        with translation.override(language):
            _reject_unknown_subcommand(argv)
            super().run_from_argv(argv)

    def execute(self, *args: Any, **options: Any) -> str | None:
        """Run the subcommand. From a shell, print any error and exit with its code."""
        if self._words is None:
            return super().execute(*args, **options)
        try:
            return self._execute_and_flush(*args, **options)
        except CommandError as error:
            if options["traceback"]:
                raise
            console = _console(self.stdout, self.stderr, options)
            if isinstance(error, Notice):
                console.info(str(error))
            else:
                console.error(str(error), getattr(error, "hint", ""))
            sys.exit(error.returncode)
        except KeyboardInterrupt:
            sys.exit(INTERRUPTED)
        except BrokenPipeError:
            # The reader (e.g. head) closed the pipe. Redirect stdout so that the
            # interpreter's final flush does not fail too.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            sys.exit(0)
        except Exception as error:
            # Treat an error during Ctrl-C as an interruption. Ctrl-C can break the cleanup of the
            # code that it interrupts, such as Event.wait().
            if isinstance(error.__context__, KeyboardInterrupt):
                sys.exit(INTERRUPTED)
            raise

    def _execute_and_flush(self, *args: Any, **options: Any) -> str | None:
        # Flush so that data precedes any error and a broken pipe is raised here.
        try:
            return super().execute(*args, **options)
        finally:
            self.stdout.flush()

    def handle(self, *args: Any, **options: Any) -> None:
        if not options["verb"]:
            raise Exit(USAGE, _("a subcommand is required. Choose one of: %s") % ", ".join(NAMES))
        with translation.override(_language(options["lang"])), errors_as_exits():
            options["tz"] = options["tz"] and parse_zone(options["tz"])
            console = _console(self.stdout, self.stderr, options)
            _check_language(options["lang"])
            with delays_reported(console):
                load_subcommand(options["verb"]).handle(console, options)


def _console(out: OutputWrapper, err: OutputWrapper, options: dict[str, Any]) -> Console:
    never, force = options["no_color"], options["force_color"]
    return Console(
        Stream(out, colour=wants_colour(out, force=force, never=never)),
        Stream(err, colour=wants_colour(err, force=force, never=never)),
        OutputOptions(
            as_json=options["as_json"] or options["as_jsonl"],
            is_jsonl=options["as_jsonl"],
            is_wide=options["wide"],
            has_header=not options["no_header"],
            zone="UTC" if options["utc"] else options["tz"] or "",
            is_quiet=options["quiet"] or options["verbosity"] == 0,
        ),
    )


def _given_language(argv: list[str]) -> str | None:
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False, exit_on_error=False)
    parser.add_argument("--lang", default=None)
    try:
        known, _others = parser.parse_known_args(argv[2:])
    except argparse.ArgumentError:
        return None  # The main parser reports the error.
    return str(known.lang) if known.lang else None


def _language(given: str | None) -> str:
    """Choose the language from ``--lang``, ``$LANGUAGE`` or the settings, in that order."""
    candidates = (given or "", *os.environ.get("LANGUAGE", "").split(":"))
    return next(filter(None, map(_supported, candidates)), settings.LANGUAGE_CODE)


def _supported(language: str) -> str:
    """Return the matching code from ``LANGUAGES``, or "" if there is none."""
    code = language.partition(".")[0].replace("_", "-").lower()
    try:
        return translation.get_supported_language_variant(code)
    except LookupError:
        return ""


def _check_language(given: str | None) -> None:
    if given is None or _supported(given):
        return
    allowed = ", ".join(code for code, _name in settings.LANGUAGES)
    message = _("--lang %(given)r: unsupported language. Choose one of: %(allowed)s.")
    raise Exit(USAGE, message % {"given": given, "allowed": allowed})


def _reject_unknown_subcommand(argv: list[str]) -> None:
    name = argv[2] if len(argv) > 2 else ""
    if not name or name.startswith("-") or name in (*NAMES, *ALIASES):
        return
    parts = [_("unknown subcommand %r.") % name]
    if suggestions := suggest_subcommands(name):
        parts.append(_("Did you mean %s?") % ", ".join(suggestions))
    parts.append(_("See: python manage.py schedulerctl --help"))
    sys.stderr.write(f"error: {' '.join(parts)}\n")
    sys.exit(USAGE)
