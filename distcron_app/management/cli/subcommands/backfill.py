"""``schedulerctl backfill``."""

from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.jobs import registry
from distcron_app.management.cli.arguments import add_change_flags, integer_between
from distcron_app.management.cli.exits import usage_errors
from distcron_app.management.cli.lookup import (
    actor_kwargs,
    authorize,
    find_schedule,
    require_unchanged,
)
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.standstill import warn_of_standstill
from distcron_app.models import Backfill, Schedule
from distcron_app.operations import actions
from distcron_app.operations.backfill_document import BACKFILL_PLAN, serialize_plan
from distcron_app.operations.backfills import (
    MAX_CONCURRENT_RUNS,
    MAX_PER_MINUTE,
    BackfillPlan,
    BackfillRequest,
    plan_backfill,
)
from distcron_app.parsing.instants import read_end, read_instant
from distcron_app.queries.documents.backfills import BACKFILL, serialize_backfill
from distcron_app.queries.json_schema import BOOLEAN, Schemas, nullable, record
from distcron_app.queries.run_explanations.backfills import (
    describe_backfill_exclusions,
    describe_backfill_pace,
)
from distcron_app.queries.scheduling.dropped_work import describe_skipping_followers
from distcron_app.text.formatting import format_approximate
from distcron_app.timetable.zones import zone

HELP = gettext_lazy("Run a schedule for a past date range.")
EXAMPLES = (
    "invoice-close --from 2026-06-01 --to 2026-06-03 --dry-run",
    "invoice-close --from 2026-06-01 --to 2026-06-03 --per-minute 6 --yes",
)

SCHEMAS: Schemas = {
    "backfill": [record(dry_run=BOOLEAN, plan=BACKFILL_PLAN, backfill=nullable(BACKFILL))]
}


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("key", metavar="KEY", help=_("Schedule key."))
    parser.add_argument(
        "--from",
        dest="start",
        required=True,
        metavar="TIME",
        help=_("Start time (inclusive) in the schedule's time zone, e.g. 2027-03-12T06:00."),
    )
    parser.add_argument(
        "--to",
        dest="end",
        required=True,
        metavar="TIME",
        help=_("End time (inclusive); a date includes the whole day."),
    )
    parser.add_argument(
        "--per-minute",
        type=integer_between(1, MAX_PER_MINUTE),
        metavar="N",
        help=_("Maximum runs to start per minute (default: no limit)."),
    )
    parser.add_argument(
        "--overlap",
        choices=Backfill.Overlap.values,
        default=Backfill.Overlap.ONE_BY_ONE.value,
        help=_("Run sequentially (default), or concurrently if the schedule allows it."),
    )
    parser.add_argument(
        "--most-active",
        type=integer_between(1, MAX_CONCURRENT_RUNS),
        metavar="N",
        help=_("With --overlap side_by_side: maximum concurrent runs."),
    )
    parser.add_argument(
        "--repeat",
        nargs="?",
        choices=Backfill.Repeat.values,
        default=Backfill.Repeat.NONE.value,
        const=Backfill.Repeat.ALL.value,
        help=_("Also rerun scheduled times that already have a run: failed ones, or all."),
    )
    parser.add_argument(
        "--arguments", metavar="JSON", help=_("Replace all job arguments with this JSON object.")
    )
    add_change_flags(parser)


def handle(console: Console, options: dict[str, Any]) -> None:
    schedule = find_schedule(options["key"])
    user = authorize(options, actions.BACKFILL, schedule)
    request = _request(schedule, options)
    actions.BACKFILL.check(user, schedule, request=request)
    plan = plan_backfill(schedule, request)
    if warning := describe_skipping_followers([schedule.pk], plan.count):
        console.info(warning, "yellow")
    if options["dry_run"] or not plan.instants:
        _show_result(console, schedule, plan, None, dry_run=options["dry_run"])
        return
    if not console.options.as_json:
        _show_plan(console, schedule, plan)
    question = ngettext("Queue %d run?", "Queue %d runs?", plan.count) % plan.count
    console.confirm(question, confirmed=options["yes"])
    require_unchanged([schedule])
    backfill = actions.BACKFILL.perform(
        schedule,
        request,
        **actor_kwargs(user, options),
        expected=plan.count,
    )
    _show_result(console, schedule, plan, backfill, dry_run=False)
    warn_of_standstill(console)


def _request(schedule: Schedule, options: dict[str, Any]) -> BackfillRequest:
    tz = zone(schedule.timezone)
    with usage_errors("--from:"):
        first_at = read_instant(options["start"], tz)
    with usage_errors("--to:"):
        last_at = read_end(options["end"], tz)
    text, job = options["arguments"], registry.get(schedule.job)
    return BackfillRequest(
        first_at=first_at,
        last_at=last_at,
        arguments=None if text is None else job.parse(text, schedule.arguments),
        overlap=options["overlap"],
        most_active=options["most_active"],
        per_minute=options["per_minute"],
        repeat=options["repeat"],
    )


def _show_result(
    console: Console,
    schedule: Schedule,
    plan: BackfillPlan,
    backfill: Backfill | None,
    *,
    dry_run: bool,
) -> None:
    if console.options.as_json:
        data = None if backfill is None else serialize_backfill(backfill, backfill.progress())
        planned = serialize_plan(schedule, plan)
        console.json("backfill", dry_run=dry_run, plan=planned, backfill=data)
        return
    if backfill is not None:
        text = ngettext(
            "backfill %(id)d: %(count)d run queued.",
            "backfill %(id)d: %(count)d runs queued.",
            backfill.planned,
        )
        console.line(text % {"id": backfill.pk, "count": backfill.planned})
        for hint in (
            _("To follow it: python manage.py schedulerctl backfills show %d"),
            _("To stop it: python manage.py schedulerctl backfills cancel %d --reason TEXT"),
        ):
            console.info(hint % backfill.pk)
        return
    _show_plan(console, schedule, plan)
    if dry_run:
        console.dry_run_notice()


def _show_plan(console: Console, schedule: Schedule, plan: BackfillPlan) -> None:
    zone_name = console.options.zone or schedule.timezone
    if plan.first is None or plan.last is None:
        console.line(_("There is nothing to run in this range."))
    else:
        text = ngettext(
            "%(count)d run of %(key)s, from %(first)s to %(last)s",
            "%(count)d runs of %(key)s, from %(first)s to %(last)s",
            plan.count,
        )
        data = {
            "count": plan.count,
            "key": schedule.key,
            "first": times.format_datetime(plan.first, zone_name),
            "last": times.format_datetime(plan.last, zone_name),
        }
        console.line(text % data)
        console.line(_describe_pace(plan))
    for text in describe_backfill_exclusions(
        existing=plan.existing,
        excluded=plan.excluded,
        upcoming=plan.upcoming,
        outside=plan.outside,
        repeated=plan.repeated,
    ):
        console.line(text)


def _describe_pace(plan: BackfillPlan) -> str:
    request = plan.request
    how = describe_backfill_pace(
        overlap=request.overlap, most_active=request.most_active, per_minute=request.per_minute
    )
    if not plan.paced_seconds:
        return how
    return _("%(how)s: at least %(span)s") % {
        "how": how,
        "span": format_approximate(plan.paced_seconds),
    }
