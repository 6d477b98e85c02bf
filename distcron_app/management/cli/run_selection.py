"""The run filters of ``runs``, ``retry`` and ``cancel``, and acting on all matches."""

from collections.abc import Callable, Collection
from datetime import datetime
from typing import Any

from django.conf import settings
from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.jobs import registry
from distcron_app.management.cli.arguments import add_shared_filters, filter_text
from distcron_app.management.cli.exits import INTERRUPTED, PARTIAL, USAGE, Exit
from distcron_app.management.cli.lookup import (
    actor_kwargs,
    authorize,
    find_schedule,
    run_argument,
    since_option,
)
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.output.progress import current_command_line, work_through
from distcron_app.models import Run, Schedule
from distcron_app.models.job_targets import without_prefix
from distcron_app.operations import actions, selections
from distcron_app.operations.batches import Batch, with_count
from distcron_app.queries.history.run_search import RunSearch
from distcron_app.queries.json_schema import BOOLEAN, record
from distcron_app.queries.scheduling.schedules import SHARED_FILTERS, owners_of_runs
from distcron_app.queries.selections import BATCH, count_runs
from distcron_app.timetable.text.phrases import group_digits

RUN_BATCH = record(BATCH["properties"], dry_run=BOOLEAN)

_FILTERS = (
    *(
        "key",
        "search",
        "state",
        "trigger",
        "job",
        "target",
        "queue",
        "failure",
        "since",
        "ended_by",
        "due",
    ),
    *SHARED_FILTERS,
)


def add_run_filters(
    parser: CommandParser, run_states: Collection[str], text: Callable[[str], str] = str
) -> None:
    """Add the flags that filter runs.

    ``text`` is the argparse ``type`` of the flags that accept free text.
    """
    parser.add_argument(
        "--search",
        type=text,
        metavar="TEXT",
        help=_("Search the error, schedule name, job and a task's arguments, ignoring case."),
    )
    parser.add_argument(
        "--state",
        action="append",
        default=[],
        choices=run_states,
        help=_("Filter by state; may be repeated."),
    )
    parser.add_argument(
        "--trigger", default="", choices=Run.Trigger.values, help=_("Filter by trigger.")
    )
    parser.add_argument("--job", type=text, metavar="NAME", help=_("Filter by full job name."))
    parser.add_argument(
        "--target",
        type=filter_text,
        metavar="NAME",
        help=_("Filter by management command, program or Celery task."),
    )
    parser.add_argument("--queue", type=text, metavar="NAME", help=_("Filter by queue."))
    parser.add_argument(
        "--failure",
        type=filter_text,
        metavar="TYPE",
        help=_("Filter by error type, e.g. KeyError."),
    )
    add_shared_filters(parser)
    parser.add_argument(
        "--since",
        type=text,
        metavar="TIME",
        help=_("Start of the period, e.g. 2h, 08:00 or 2027-03-12."),
    )


def add_run_selection(parser: CommandParser, run_states: Collection[str]) -> None:
    """Add a run ID, and ``--all`` with its filters."""
    parser.add_argument("run", nargs="?", type=run_argument, metavar="RUN", help=_("Run ID."))
    parser.add_argument(
        "--all", action="store_true", help=_("Select all runs that match the filters.")
    )
    parser.add_argument(
        "--schedule", dest="key", type=filter_text, metavar="KEY", help=_("Filter by schedule key.")
    )
    add_run_filters(parser, run_states, filter_text)


def run_search(console: Console, options: dict[str, Any]) -> tuple[RunSearch, str]:
    """Return the search that the flags describe, and the name of the zone for its times."""
    schedule: Schedule | None = find_schedule(options["key"]) if options["key"] else None
    zone_name = console.options.zone or (schedule.timezone if schedule else settings.TIME_ZONE)
    shared = {name: options[name] for name in SHARED_FILTERS if options[name]}
    search = RunSearch(
        text=(options["search"] or "").strip(),
        states=options["state"],
        schedule_id=schedule.pk if schedule else None,
        job=registry.resolve_task_path(options["job"] or ""),
        target=options["target"] or "",
        trigger=options["trigger"],
        queue=options["queue"] or "",
        failure=options["failure"] or "",
        since=since_option(options["since"], zone_name),
        due=options.get("due") or "",
        of_schedules=owners_of_runs(**shared),
    )
    return search, zone_name


def selects_all(options: dict[str, Any]) -> bool:
    """Return True for ``--all`` with filters, and False for a single run ID.

    Raise Exit for any other combination.
    """
    has_filters = any(options.get(name) for name in _FILTERS)
    if (options["run"] is not None) == options["all"]:
        raise Exit(USAGE, _("specify either a run ID or --all."))
    if has_filters and not options["all"]:
        raise Exit(USAGE, _("filters require --all."))
    if options["all"] and not has_filters:
        raise Exit(USAGE, _("--all requires at least one filter, such as --state or --job."))
    return bool(options["all"])


def change_all(
    console: Console, options: dict[str, Any], action: actions.BulkAction[..., Any]
) -> None:
    """Count the matching runs, ask for confirmation, and retry or cancel them."""
    user = authorize(options, action)
    search, zone_name = run_search(console, options)
    runs = search.actionable()
    if ended_by := since_option(options.get("ended_by"), zone_name, "--ended-by"):
        runs = runs.exclude(finished_at__gt=ended_by)
    batch = selections.select_runs(action, runs, search.due)
    _show_matches(console, batch)
    for flag, at in (("--since", search.since), ("--ended-by", ended_by)):
        if at:
            console.info(f"{flag}: {times.format_datetime(at, zone_name)}")
    if batch.ids and not options["dry_run"]:
        console.confirm(with_count(action.question, batch.total), confirmed=options["yes"])
        action_options = actor_kwargs(user, options)
        try:
            work_through(
                console, batch, lambda: selections.change(action, batch, action_options, 0)
            )
        finally:
            if batch.ids:
                command = _continuation(batch.latest if "ended_by" in options else None)
                console.info(_("To continue: %s") % command)
    if console.options.as_json:
        console.json(options["verb"], dry_run=options["dry_run"], **batch.as_json())
    if options["dry_run"]:
        console.dry_run_notice()
        text = ngettext("%s run would change.", "%s runs would change.", batch.total)
        console.info(text % group_digits(batch.total))
        return
    console.info(with_count(action.changed, batch.changed))
    if batch.ids:
        raise Exit(INTERRUPTED, _("interrupted; the remaining runs were not changed."))
    if batch.skipped:
        raise Exit(PARTIAL, _("some runs were skipped."))


def _show_matches(console: Console, batch: Batch) -> None:
    text = ngettext("%s run matches.", "%s runs match.", batch.total)
    console.info(text % group_digits(batch.total))
    if batch.deferred:
        advice = _("To include them, add --due any.")
        console.info(f"{batch.describe_deferred()} {advice}", "yellow")
    if batch.total == selections.MAX_RUNS:
        console.info(_("Older runs are not included; repeat this action for them."), "yellow")
    counts = count_runs(batch.ids)
    if counts and not console.options.as_json:
        columns = (
            Column(title=_("STATE")),
            Column(title=_("RUNS"), right=True),
            Column(title=_("JOB"), flexible=True),
        )
        rows: list[list[Cell | str]] = [
            [states.cell(state, states.run_label(state)), group_digits(count), without_prefix(job)]
            for job, state, count in counts
        ]
        console.table(columns, rows)
    if lost := sum(count for _job, state, count in counts if state == Run.State.LOST):
        text = ngettext(
            "%(count)s of them was lost and may already have done its work.",
            "%(count)s of them were lost and may already have done their work.",
            lost,
        )
        console.info(text % {"count": group_digits(lost)}, "yellow")


def _continuation(ended_by: datetime | None) -> str:
    """Return the command that continues an interrupted batch.

    For a retry, ``ended_by`` is the latest end of a selected run. Passing it as ``--ended-by``
    leaves out the runs that were already retried and have failed again since.
    """
    command = current_command_line()
    return f"{command} --ended-by {ended_by.isoformat()}" if ended_by else command
