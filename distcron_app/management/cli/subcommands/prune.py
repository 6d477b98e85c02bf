"""``schedulerctl prune``."""

import dataclasses
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app import lifecycle
from distcron_app.lifecycle import PRUNE_BATCH
from distcron_app.lifecycle.history.one_offs import expired_one_offs
from distcron_app.lifecycle.history.pruning import count_prunable_and_protected
from distcron_app.management.cli.arguments import add_change_flags, integer_between
from distcron_app.management.cli.exits import INTERRUPTED, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize, find_schedule
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.progress import (
    Progress,
    current_command_line,
    defer_interrupt,
)
from distcron_app.models import Run
from distcron_app.operations import actions
from distcron_app.queries.json_schema import BOOLEAN, COUNT, STRING, Schemas, nullable, record
from distcron_app.timetable.text.phrases import group_digits

HELP = gettext_lazy("Delete runs beyond the retention limits.")
EXAMPLES = ("--dry-run", "--keep-days 30 --keep-failed 1000 --yes")

_RESULT = {
    "dry_run": BOOLEAN,
    "schedule": nullable(STRING),
    "runs": COUNT,
    "prunable": COUNT,
    "deleted": COUNT,
    "prunable_one_offs": COUNT,
    "deleted_one_offs": COUNT,
}
SCHEMAS: Schemas = {"prune": [record(_RESULT), record(_RESULT, protected=COUNT)]}


@dataclasses.dataclass(slots=True, kw_only=True)
class _Counts:
    """The result's counts. The field names are its JSON keys."""

    runs: int
    prunable: int
    protected: int
    deleted: int = 0
    prunable_one_offs: int
    deleted_one_offs: int = 0


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--keep-days",
        type=integer_between(0, 36_500),
        metavar="N",
        help=_(
            "Override the retention period in days (0: no limit). Failed and lost runs are kept"
            " for at least KEEP_FAILED_DAYS."
        ),
    )
    parser.add_argument(
        "--keep-failed",
        type=integer_between(0, 10_000_000),
        metavar="N",
        help=_("Maximum failed and lost runs to keep per schedule (0: no limit)."),
    )
    parser.add_argument("--schedule", metavar="KEY", help=_("Filter by schedule key."))
    parser.add_argument(
        "--batch",
        type=integer_between(1, 10_000),
        default=PRUNE_BATCH,
        metavar="N",
        help=_("Runs per transaction, 1 to 10000 (default: 1000)."),
    )
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    user = authorize(options, actions.PRUNE)
    key = options["schedule"]
    limits = lifecycle.PruneOptions(
        schedule_id=None if key is None else find_schedule(key).pk,
        keep_days=options["keep_days"],
        keep_failed=options["keep_failed"],
    )
    runs = Run.objects.all() if key is None else Run.objects.filter(schedule=limits.schedule_id)
    prunable, protected = count_prunable_and_protected(limits)
    counts = _Counts(
        runs=runs.count(),
        prunable=prunable,
        protected=protected,
        prunable_one_offs=expired_one_offs(limits.schedule_id).count(),
    )
    if options["dry_run"] or not (counts.prunable or counts.prunable_one_offs):
        _show_result(console, options, counts)
        return
    console.confirm(_question(counts), confirmed=options["yes"])
    progress = Progress(console, counts.prunable, _("%(count)s of %(goal)s runs deleted"))
    with defer_interrupt() as stopped:

        def should_continue(count: int) -> bool:
            progress.show(count)
            return not stopped.is_set()

        with progress:
            counts.deleted = actions.PRUNE.perform(
                limits,
                **actor_kwargs(user, options),
                batch=options["batch"],
                should_continue=should_continue,
            )
        counts.deleted_one_offs = actions.PRUNE_ONE_OFFS.perform(
            limits.schedule_id,
            **actor_kwargs(user, options),
            should_continue=lambda _count: not stopped.is_set(),
        )
    _show_result(console, options, counts)
    if stopped.is_set():
        message = _("interrupted; the remaining runs were not deleted. To continue: %s")
        raise Exit(INTERRUPTED, message % current_command_line())


def _show_result(console: Console, options: dict[str, Any], counts: _Counts) -> None:
    if console.options.as_json:
        values = dataclasses.asdict(counts)
        if not counts.protected:
            del values["protected"]
        console.json("prune", dry_run=options["dry_run"], schedule=options["schedule"], **values)
        return
    if counts.protected:
        text = ngettext(
            "%s expired run is kept, because other objects refer to it.",
            "%s expired runs are kept, because other objects refer to them.",
            counts.protected,
        )
        console.line(text % group_digits(counts.protected))
    if options["dry_run"]:
        text = ngettext(
            "%(count)s of %(total)s run would be deleted.",
            "%(count)s of %(total)s runs would be deleted.",
            counts.runs,
        )
        console.line(text % _run_numbers(counts))
        if counts.prunable_one_offs:
            console.line(_expired_one_offs_text(counts.prunable_one_offs))
        console.dry_run_notice()
    elif counts.prunable or counts.prunable_one_offs:
        text = ngettext("%s run deleted.", "%s runs deleted.", counts.deleted)
        console.line(text % group_digits(counts.deleted))
        if counts.prunable_one_offs:
            text = ngettext(
                "%s finished one-off deleted, with its runs.",
                "%s finished one-offs deleted, with their runs.",
                counts.deleted_one_offs,
            )
            console.line(text % group_digits(counts.deleted_one_offs))
    elif not counts.protected:
        console.line(_("Nothing to delete: all runs are within the retention limits."))


def _question(counts: _Counts) -> str:
    question = ngettext(
        "Delete %(count)s of %(total)s run?", "Delete %(count)s of %(total)s runs?", counts.runs
    ) % _run_numbers(counts)
    expired = counts.prunable_one_offs
    return f"{_expired_one_offs_text(expired)} {question}" if expired else question


def _run_numbers(counts: _Counts) -> dict[str, str]:
    return {"count": group_digits(counts.prunable), "total": group_digits(counts.runs)}


def _expired_one_offs_text(count: int) -> str:
    text = ngettext(
        "%s finished one-off would also be deleted, with its runs.",
        "%s finished one-offs would also be deleted, with their runs.",
        count,
    )
    return text % group_digits(count)
