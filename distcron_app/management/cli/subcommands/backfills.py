"""``schedulerctl backfills``."""

from datetime import datetime
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.database.instants import database_now
from distcron_app.management.cli.arguments import add_actions, add_change_flags, object_id
from distcron_app.management.cli.exits import NOT_FOUND, Exit
from distcron_app.management.cli.lookup import actor_kwargs, authorize, find_schedule
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.output.progress import bar
from distcron_app.models import Backfill, BackfillProgress, Run
from distcron_app.operations import actions
from distcron_app.queries.documents.backfills import BACKFILL, serialize_backfill
from distcron_app.queries.json_schema import BOOLEAN, COUNT, Schemas, array, record
from distcron_app.queries.run_explanations.backfills import describe_backfill_pace
from distcron_app.text.formatting import format_approximate

HELP = gettext_lazy("List, inspect or cancel backfills.")
EXAMPLES = ("--all", "--schedule invoice-close --json")

SCHEMAS: Schemas = {
    "backfills": [record(backfills=array(BACKFILL))],
    "backfills show": [record(backfill=BACKFILL)],
    "backfills cancel": [record(dry_run=BOOLEAN, backfill=BACKFILL, cancelled=COUNT, asked=COUNT)],
}

_MAX_LISTED = 50
_COLUMNS = (
    Column(title=gettext_lazy("ID"), right=True),
    Column(title=gettext_lazy("STATE")),
    Column(title=gettext_lazy("KEY"), flexible=True),
    Column(title=gettext_lazy("FROM")),
    Column(title=gettext_lazy("TO"), optional=True),
    Column(title=gettext_lazy("RUNS"), right=True),
    Column(title=gettext_lazy("FINISHED"), right=True),
    Column(title=gettext_lazy("REMAINING"), optional=True),
    Column(title=gettext_lazy("BY"), wide_only=True),
    Column(title=gettext_lazy("REASON"), wide_only=True),
)


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--all", action="store_true", help=_("Include finished backfills."))
    parser.add_argument("--schedule", metavar="KEY", help=_("Filter by schedule key."))
    show, cancel = add_actions(
        parser,
        show=_("Show the progress of a backfill."),
        cancel=_("Cancel queued runs and ask running ones to stop."),
    )
    for action in (show, cancel):
        action.add_argument("backfill", type=object_id, metavar="ID", help=_("Backfill ID."))
    add_change_flags(cancel, requires_reason=True)
    cancel.add_argument("--let-run", action="store_true", help=_("Let running jobs finish."))


def handle(console: Console, options: dict[str, Any]) -> None:
    action = options["action"]
    if action is None:
        _list(console, options)
    elif action == "show":
        _show(console, "backfills show", _find(options["backfill"]))
    else:
        _cancel(console, options)


def _find(backfill_id: int) -> Backfill:
    matches = Backfill.objects.select_related("schedule").filter(pk=backfill_id).first()
    if matches is None:
        message = _("backfill %d: not found, or its history was pruned.")
        raise Exit(NOT_FOUND, message % backfill_id)
    return matches


def _list(console: Console, options: dict[str, Any]) -> None:
    matches = Backfill.objects.select_related("schedule").order_by("-id")
    if options["schedule"] is not None:
        matches = matches.filter(schedule=find_schedule(options["schedule"]))
    if not options["all"]:
        matches = matches.active()
    rows = list(matches[:_MAX_LISTED])
    progress = Backfill.objects.filter(pk__in=[row.pk for row in rows]).progress()
    if console.options.as_json:
        data = [serialize_backfill(row, progress[row.pk]) for row in rows]
        console.json("backfills", backfills=data)
    elif rows:
        zone, now = console.options.zone, database_now()
        console.table(_COLUMNS, [_row(row, progress[row.pk], zone, now) for row in rows])
    elif options["all"]:
        console.info(
            _(
                "No backfills yet. To preview one: "
                "python manage.py schedulerctl backfill KEY --from TIME --to TIME --dry-run"
            )
        )
    else:
        console.info(
            _(
                "No active backfills. To include finished ones: "
                "python manage.py schedulerctl backfills --all"
            )
        )


def _row(
    backfill: Backfill, progress: BackfillProgress, zone: str, now: datetime
) -> list[Cell | str]:
    zone_name = zone or _zone_of(backfill)
    return [
        str(backfill.pk),
        _state(backfill, progress),
        backfill.schedule.key if backfill.schedule else backfill.schedule_name,
        times.format_short_datetime(backfill.first_at, zone_name, now),
        times.format_short_datetime(backfill.last_at, zone_name, now),
        str(progress.total),
        f"{progress.percent} %",
        _remaining(progress, now) or "-",
        backfill.by,
        backfill.reason,
    ]


def _show(console: Console, verb: str, backfill: Backfill, **data: Any) -> None:
    progress = backfill.progress()
    if console.options.as_json:
        console.json(verb, backfill=serialize_backfill(backfill, progress), **data)
        return
    zone_name, now = console.options.zone or _zone_of(backfill), database_now()
    state = _state(backfill, progress)
    title = _("backfill %(id)d of %(schedule)s · %(state)s")
    params = {"id": backfill.pk, "schedule": backfill.schedule_name, "state": state.text}
    console.line(title % params, state.colour)
    counts = _("%(ended)d of %(total)d runs finished")
    result = f"{bar(progress.percent)} {progress.percent} %"
    ended = counts % {"ended": progress.ended, "total": progress.total}
    remaining = _remaining(progress, now)
    console.line(" · ".join(part for part in (result, ended, remaining) if part))
    by_state = [
        f"{states.cell(name, states.run_label(name)).text} {count}"
        for name in Run.State.values
        if (count := progress.states.get(name))
    ]
    if progress.pruned:
        by_state.append(_("pruned %d") % progress.pruned)
    console.line(" · ".join(by_state))
    console.line(
        _("from %(first)s to %(last)s")
        % {
            "first": times.format_datetime(backfill.first_at, zone_name),
            "last": times.format_datetime(backfill.last_at, zone_name),
        }
    )
    console.line(
        describe_backfill_pace(
            overlap=backfill.overlap,
            most_active=backfill.most_active,
            per_minute=backfill.per_minute,
        )
    )
    _show_actors(console, backfill, zone_name, now)


def _show_actors(console: Console, backfill: Backfill, zone_name: str, now: datetime) -> None:
    for message, who, at, why in (
        (_("started by %(who)s %(at)s"), backfill.by, backfill.created_at, backfill.reason),
        (
            _("stopped by %(who)s %(at)s"),
            backfill.state_by,
            backfill.state_at,
            backfill.state_reason,
        ),
    ):
        if who and at:
            text = message % {"who": who, "at": times.format_short_datetime(at, zone_name, now)}
            console.line(f"{text}: {why}" if why else text)


def _cancel(console: Console, options: dict[str, Any]) -> None:
    user = authorize(options, actions.CANCEL_BACKFILL)
    backfill = _find(options["backfill"])
    count = backfill.progress().open
    dry_run = options["dry_run"]
    question = ngettext("Cancel %d unfinished run?", "Cancel %d unfinished runs?", count)
    console.confirm(question % count, confirmed=options["yes"] or dry_run)
    with console.rollback_if_dry_run(dry_run):
        result = actions.CANCEL_BACKFILL.perform(
            backfill, is_stopping=not options["let_run"], **actor_kwargs(user, options)
        )
        counts = {"cancelled": result.cancelled, "asked": result.asked}
        preview = (
            _("%(cancelled)d runs would not start, %(asked)d would be asked to stop.") % counts
        )
        console.info(preview if dry_run else result.in_words())
    backfill.refresh_from_db()
    _show(console, "backfills cancel", backfill, dry_run=dry_run, **counts)


def _state(backfill: Backfill, progress: BackfillProgress) -> Cell:
    state, label = backfill.verdict(progress)
    return states.cell({"active": "running", "done": "succeeded"}.get(state, state), label)


def _remaining(progress: BackfillProgress, now: datetime) -> str:
    seconds = progress.remaining_seconds(now)
    if seconds is None:
        return _("not known yet")
    return _("about %s left") % format_approximate(seconds) if seconds else ""


def _zone_of(backfill: Backfill) -> str:
    return backfill.schedule.timezone if backfill.schedule else ""
