"""Argument types and flags shared by the subcommands."""

import argparse
import contextlib
import gettext as standard_gettext
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

from django.core.management.base import CommandParser, DjangoHelpFormatter
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop, to_locale

import distcron_app
from distcron_app.errors import TimetableError
from distcron_app.management.cli.exits import USAGE
from distcron_app.models import AuditEntry
from distcron_app.parsing.durations import parse_duration
from distcron_app.parsing.numbers import parse_integer
from distcron_app.timetable.zones import parse_zone

MAX_ID_DIGITS = 18  # An ID with this many digits fits a 64-bit integer on every database.
WATCH_SECONDS = 2.0
SCHEDULE_STATES = {
    "active": "active",
    "paused": "paused",
    "exhausted": "exhausted",
    "finished": "exhausted",  # Tables show the exhausted state as "finished".
    "invalid": "invalid",
}
# argparse's own messages, listed here so that they get into the app's catalogue. argparse
# translates them with the standard library's gettext, bypassing Django.
ARGPARSE_MESSAGES = (
    gettext_noop("usage: "),
    gettext_noop("options"),
    gettext_noop("positional arguments"),
    gettext_noop("show this help message and exit"),
    gettext_noop("the following arguments are required: %s"),
    gettext_noop("one of the arguments %s is required"),
    gettext_noop("unrecognized arguments: %s"),
    gettext_noop("ambiguous option: %(option)s could match %(matches)s"),
    gettext_noop("argument %(argument_name)s: %(message)s"),
    gettext_noop("expected one argument"),
    gettext_noop("expected at least one argument"),
    gettext_noop("ignored explicit argument %r"),
    gettext_noop("invalid %(type)s value: %(value)r"),
    gettext_noop("invalid choice: %(value)r (choose from %(choices)s)"),
    gettext_noop("not allowed with argument %s"),
)
MAX_COUNT = 1000


def set_argparse_language(language: str) -> None:
    """Point argparse at the app's message catalogue for the rest of this process."""
    os.environ["LANGUAGE"] = to_locale(language)
    folder = Path(distcron_app.__file__).parent / "locale"
    standard_gettext.bindtextdomain("django", str(folder))
    standard_gettext.textdomain("django")


class SubcommandParser(CommandParser):
    """Parser that reports errors in one line instead of printing the full usage."""

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """Reject unknown arguments here, so that the error points to this subcommand's help."""
        parsed, unknown = super().parse_known_args(args, namespace)
        if unknown:
            self.error(_("unrecognized arguments: %s") % " ".join(unknown))
        return parsed, unknown

    def error(self, message: str) -> NoReturn:
        """Exit with code 2, or raise CommandError under ``call_command()``."""
        if self.called_from_command_line:
            words = self.prog.partition(" schedulerctl")[2]
            hint = (
                _("For options and examples, run: %s --help")
                % f"python manage.py schedulerctl{words}"
            )
            self.exit(USAGE, f"error: {message}\n{hint}\n")
        super().error(message)


class HelpFormatter(DjangoHelpFormatter, argparse.RawDescriptionHelpFormatter):
    """Formatter that preserves line breaks in descriptions and examples."""


def add_output_flags(parser: CommandParser, *, default: object = None) -> None:
    """Add the output flags.

    Subparsers pass ``default=SUPPRESS`` so as not to reset flags given before the subcommand.
    """
    group = parser.add_argument_group(_("output"), argument_default=default)
    group.add_argument(
        "--json", action="store_true", dest="as_json", help=_("Print one JSON object.")
    )
    group.add_argument(
        "--jsonl", action="store_true", dest="as_jsonl", help=_("Print one JSON object per line.")
    )
    group.add_argument("--no-header", action="store_true", help=_("Omit the column headers."))
    group.add_argument(
        "--wide", action="store_true", help=_("Show all columns without truncating.")
    )
    zones = group.add_mutually_exclusive_group()
    zones.add_argument("--utc", action="store_true", help=_("Show times in UTC."))
    zones.add_argument(
        "--tz", metavar="ZONE", help=_("Show times in this time zone, e.g. Asia/Jakarta.")
    )
    group.add_argument("--lang", metavar="LANGUAGE", help=_("Output language: en or id."))
    group.add_argument("-q", "--quiet", action="store_true", help=_("Print only data and errors."))


def integer_between(low: int, high: int) -> Callable[[str], int]:
    """Return an argument type for integers in an inclusive range."""

    def parse(text: str) -> int:
        with contextlib.suppress(ValueError):
            if low <= (number := parse_integer(text)) <= high:
                return number
        message = _("must be an integer from %(low)d to %(high)d, got %(text)r")
        raise argparse.ArgumentTypeError(message % {"text": text, "low": low, "high": high})

    return parse


def object_id(text: str) -> int:
    """Parse an ID, with or without the # prefix that the dashboard shows."""
    digits = text.removeprefix("#")
    if digits.isascii() and digits.isdigit() and len(digits) <= MAX_ID_DIGITS:
        return int(digits)
    message = _("must be a numeric ID such as 88140, got %(text)r")
    raise argparse.ArgumentTypeError(message % {"text": text})


def duration(text: str) -> float:
    """Parse a duration such as ``0``, ``0.5`` or ``2m`` into seconds."""
    try:
        return parse_duration(text, point_is_decimal=True).total_seconds()
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def seconds(text: str) -> float:
    number = duration(text)
    if 0 < number <= 31_536_000:
        return number
    message = _("must be more than 0 and at most 31536000 seconds, got %(text)r")
    raise argparse.ArgumentTypeError(message % {"text": text})


def schedule_state(text: str) -> str:
    if text in SCHEDULE_STATES:
        return SCHEDULE_STATES[text]
    message = _("must be one of %(allowed)s, got %(text)r")
    params = {"text": text, "allowed": ", ".join(SCHEDULE_STATES)}
    raise argparse.ArgumentTypeError(message % params)


def time_zone(text: str) -> str:
    try:
        return parse_zone(text)
    except TimetableError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def reason(text: str) -> str:
    limit = AuditEntry._meta.get_field("reason").max_length or 0
    if len(text) <= limit:
        return text.strip()
    message = _("must be at most %(limit)d characters, got %(length)d")
    raise argparse.ArgumentTypeError(message % {"length": len(text), "limit": limit})


def _named_value(text: str) -> tuple[str, str]:
    name, separator, value = text.partition("=")
    if separator and name.strip():
        return name.strip(), value
    message = _("must be name=value, such as batch=100, got %(text)r")
    raise argparse.ArgumentTypeError(message % {"text": text})


def add_django_flags(parser: CommandParser) -> None:
    """Accept Django's standard flags after the subcommand too."""
    group = parser.add_argument_group(_("Django"), argument_default=argparse.SUPPRESS)
    group.add_argument(
        "-v",
        "--verbosity",
        type=int,
        choices=[0, 1, 2, 3],
        help=_("Verbosity level; 0 is the same as --quiet."),
    )
    group.add_argument("--settings", help=_("Python path of the settings module."))
    group.add_argument("--pythonpath", help=_("Directory to add to the Python path."))
    group.add_argument(
        "--traceback", action="store_true", help=_("Show the traceback of an error.")
    )
    group.add_argument("--no-color", action="store_true", help=_("Disable coloured output."))
    group.add_argument("--force-color", action="store_true", help=_("Force coloured output."))


def filter_text(text: str) -> str:
    """Refuse a blank filter, such as an unset shell variable, which would match everything."""
    if text.strip():
        return text.strip()
    raise argparse.ArgumentTypeError(_("must not be empty"))


def add_shared_filters(parser: CommandParser) -> None:
    """Add the filters on a schedule's tag, owner, key prefix and pause reason.

    Run commands use them too, to filter runs by their schedule.
    """
    for flag, metavar, text in (
        ("--tag", "TAG", _("Filter by the schedule's tag.")),
        ("--owner", "NAME", _("Filter by the schedule's owner.")),
        ("--key-prefix", "TEXT", _("Filter by the start of the schedule's key.")),
        (
            "--pause-reason",
            "TEXT",
            _("Filter by the exact reason that the schedule is paused for."),
        ),
    ):
        parser.add_argument(flag, type=filter_text, metavar=metavar, help=text)


def add_exact_job(parser: CommandParser) -> None:
    parser.add_argument(
        "--exact-job", type=filter_text, metavar="NAME", help=_("Filter by full job name.")
    )


def add_selection(parser: CommandParser) -> None:
    parser.add_argument("keys", nargs="*", metavar="KEY", help=_("One or more schedule keys."))
    parser.add_argument(
        "--all", action="store_true", help=_("Select all schedules that match the filters.")
    )
    parser.add_argument("--state", type=schedule_state, help=_("With --all: filter by state."))
    parser.add_argument(
        "--job",
        type=filter_text,
        metavar="TEXT",
        help=_("With --all: filter by part of the job name."),
    )
    add_exact_job(parser)
    parser.add_argument("--queue", type=filter_text, metavar="NAME", help=_("Filter by queue."))
    add_shared_filters(parser)


def add_if_missing(parser: CommandParser) -> None:
    parser.add_argument(
        "--if-missing",
        action="store_true",
        help=_("Create only what is missing, and keep existing schedules with their edits."),
    )


def add_change_flags(
    parser: CommandParser, *, requires_reason: bool = False, has_user: bool = True
) -> None:
    """Add the flags of every subcommand that changes something, whether or not it prompts."""
    parser.add_argument("--yes", action="store_true", help=_("Do not prompt for confirmation."))
    parser.add_argument(
        "--dry-run",
        action="store_true",
        help=_("Show what would happen without changing anything."),
    )
    parser.add_argument(
        "--reason",
        type=reason,
        default="",
        required=requires_reason,
        metavar="TEXT",
        help=_("Reason to record in the audit log."),
    )
    if has_user:
        add_user(parser)


def add_until(parser: CommandParser) -> None:
    parser.add_argument(
        "--until",
        metavar="TIME",
        help=_("End time, e.g. +2h, 18:00 or 2027-03-12T06:00 (default: none)."),
    )


def add_since(parser: CommandParser, help_text: str) -> None:
    parser.add_argument("--since", metavar="TIME", help=help_text)


def add_timezone(parser: CommandParser, help_text: str = "") -> None:
    default_help = _("Time zone in which the schedule runs (default: --tz, then the project's).")
    parser.add_argument(
        "--timezone", type=time_zone, metavar="ZONE", help=help_text or default_help
    )


def add_user(parser: CommandParser) -> None:
    parser.add_argument(
        "--user",
        metavar="USERNAME",
        help=_("Act as this user, for permission checks and the audit log."),
    )


def add_watch(parser: CommandParser) -> None:
    parser.add_argument(
        "--watch",
        nargs="?",
        type=seconds,
        const=WATCH_SECONDS,
        metavar="SECONDS",
        help=_("Refresh at this interval until Ctrl-C (default: 2 seconds)."),
    )


def add_level(parser: CommandParser, *, default: object) -> None:
    parser.add_argument(
        "--level", default=default, metavar="LEVEL", help=_("Filter by lock level.")
    )


def add_count(
    parser: CommandParser, help_text: str = "", *, default: int = 20, least: int = 1
) -> None:
    parser.add_argument(
        "-n",
        "--count",
        type=integer_between(least, MAX_COUNT),
        default=default,
        help=help_text or _("Number of results, 1 to 1000 (default: 20)."),
    )


def add_wait(parser: CommandParser, wait_help: str, timeout_help: str) -> None:
    parser.add_argument("--wait", action="store_true", help=wait_help)
    parser.add_argument("--timeout", type=seconds, metavar="SECONDS", help=timeout_help)


def add_pairs(
    parser: CommandParser, flag: str, help_text: str, metavar: str = "NAME=VALUE"
) -> None:
    """Add a repeatable flag whose value is a list of (name, value) pairs."""
    parser.add_argument(
        flag, action="append", type=_named_value, default=[], metavar=metavar, help=help_text
    )


def add_actions(parser: CommandParser, **descriptions: str) -> list[CommandParser]:
    """Add the actions of a subcommand, as in ``locks release``, and return their parsers."""
    group = parser.add_subparsers(dest="action", metavar="ACTION", title=_("actions"))
    for name, text in descriptions.items():
        action = group.add_parser(name, help=text, description=text, formatter_class=HelpFormatter)
        add_output_flags(action, default=argparse.SUPPRESS)
        add_django_flags(action)
    return list(group.choices.values())
