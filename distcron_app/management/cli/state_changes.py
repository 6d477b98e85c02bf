"""Selection, confirmation and output shared by ``pause`` and ``resume``."""

from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from typing import Any

from django.db.models import Exists, OuterRef, Q
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.database.instants import database_now
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.management.cli.exits import INTERRUPTED, PARTIAL, USAGE, Exit
from distcron_app.management.cli.lookup import SCHEDULE_FILTERS, filter_schedules, find_schedules
from distcron_app.management.cli.output import states, times
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.output.progress import current_command_line, work_through
from distcron_app.management.cli.schedule_fields import warn_about_duplicates
from distcron_app.models import Run, Schedule
from distcron_app.operations import actions, selections
from distcron_app.operations.batches import Batch, with_count
from distcron_app.operations.pauses import StateChange
from distcron_app.queries.documents.schedules import CHANGED_STATE, serialize_state
from distcron_app.queries.json_schema import BOOLEAN, array, record
from distcron_app.queries.scheduling.consequences import describe_kept_pause, describe_pause_end
from distcron_app.queries.scheduling.duplicates import stored_outlines
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.queries.selections import count_jobs
from distcron_app.timetable.text.phrases import group_digits

STATE_CHANGE = record(
    dry_run=BOOLEAN,
    schedules=array(CHANGED_STATE),
)
_MAX_COUNTS = 20
# With --all, load only these columns. Reading whole rows would take a third of the command's time.
_COLUMNS = (
    "key",
    "job",
    "timezone",
    "state",
    "state_reason",
    "state_by",
    "state_at",
    "paused_until",
    "left_code_at",
)


def change_state(
    console: Console,
    options: dict[str, Any],
    action: actions.BulkAction[..., StateChange],
    **action_options: Any,
) -> None:
    dry_run, refused = options["dry_run"], Batch(ids=[])
    selected = selected_schedules(options)
    is_named_pause = action is actions.PAUSE and not options["all"]
    further = _unfinished_one_offs(selected) if is_named_pause else set()
    if action is actions.PAUSE:
        now = database_now()
        further |= {each.pk for each in selected if each.pause_ended_at(now)}
    eligible = [each for each in selected if each.state in action.states or each.pk in further]
    eligible = action.permitted(action_options["user"], eligible, refused)
    paused = eligible if action is actions.RESUME else []
    reasons = Counter(schedule.state_reason for schedule in paused).most_common()
    if options["all"]:
        text = ngettext("%s schedule matches.", "%s schedules match.", len(selected))
        console.info(text % group_digits(len(selected)))
        _show_counts(console, count_jobs([schedule.pk for schedule in selected]))
    for text in refused.describe_skipped():
        console.info(text, "yellow")
    is_interrupted = False
    if dry_run or not eligible:
        changed = {schedule.pk for schedule in eligible}
    elif options["all"]:
        _show_reasons(console, reasons)
        console.confirm(with_count(action.question, len(eligible)), confirmed=options["yes"])
        changed, is_interrupted = _change_all(console, options, action, eligible, action_options)
    else:
        # Explicit keys need no confirmation.
        result = action.perform(eligible, **action_options)
        changed = {schedule.pk for schedule in result.changed}
    rows = Schedule.objects.only(*_COLUMNS).in_bulk([schedule.pk for schedule in selected])
    after = [rows.get(schedule.pk, schedule) for schedule in selected]
    count = len(changed)
    if console.options.as_json:
        data = [serialize_state(schedule, schedule.pk in changed) for schedule in after]
        console.json(options["verb"], dry_run=dry_run, schedules=data)
        if dry_run:
            _show_reasons(console, reasons)
    elif dry_run:
        _show(console, after, changed, _("would change"))
        _show_reasons(console, reasons)
        console.dry_run_notice()
        text = ngettext("%s schedule would change.", "%s schedules would change.", count)
        console.info(text % group_digits(count))
    else:
        _show(console, after, changed, _("changed"))
        workloads = {each.workload for each in selected}
        console.info((workloads.pop() if len(workloads) == 1 else SCHEDULES).changed % count)
    if action is actions.PAUSE:
        _explain_pause(console, selected, changed, action_options["until"])
        if options["all"] and TASKS.is_used:
            console.info(_("Tasks keep running. To pause a task, give its dotted path."))
    if action is actions.RESUME:
        planned = {"state": Schedule.State.ACTIVE} if dry_run else {}
        resumed = (row._replace(**planned) for row in stored_outlines(changed))
        warn_about_duplicates(console, resumed)
    if is_interrupted:
        raise Exit(INTERRUPTED, _("interrupted. To continue: %s") % current_command_line())
    if refused.skipped and not dry_run:
        raise Exit(PARTIAL, _("some schedules were skipped."))


def selected_schedules(options: dict[str, Any]) -> list[Schedule]:
    """Return the schedules that the keys, or ``--all`` and its filters, select.

    With ``--all``, only ``_COLUMNS`` are loaded, unless a resume has to catch up on missed runs.
    """
    keys, select_all = options["keys"], options["all"]
    if bool(keys) == select_all:
        raise Exit(USAGE, _("specify either schedule keys or --all."))
    if not select_all:
        if options["state"] or options["job"]:
            raise Exit(USAGE, _("--state and --job require --all."))
        if any(options[name] for name in SCHEDULE_FILTERS):
            raise Exit(USAGE, _("filters require --all."))
        return find_schedules(keys)
    matching = filter_schedules(options)
    is_catch_up = options.get("missed") in Schedule.CatchUp.values
    return list(matching if is_catch_up else matching.select_related(None).only(*_COLUMNS))


def _unfinished_one_offs(schedules: Sequence[Schedule]) -> set[int]:
    """Return the ids of the finished one-offs that may still run again, and so can be paused.

    A one-off qualifies if it has an open run, which can still give it a new time, or if it has
    become active again since ``schedules`` were read.
    """
    ids = [each.pk for each in schedules if each.state == Schedule.State.EXHAUSTED]
    has_open_run = Exists(Run.objects.open().filter(schedule=OuterRef("pk")))
    one_offs = Schedule.objects.filter(pk__in=ids, kind=Schedule.Kind.ONCE)
    unfinished = one_offs.filter(has_open_run | Q(state=Schedule.State.ACTIVE))
    return set(unfinished.values_list("pk", flat=True))


def _change_all(
    console: Console,
    options: dict[str, Any],
    action: actions.BulkAction[..., StateChange],
    schedules: Sequence[Schedule],
    action_options: dict[str, Any],
) -> tuple[set[int], bool]:
    """Pause or resume the schedules in batches, showing the progress.

    Return the ids that changed, and whether Ctrl-C stopped the work.
    """
    rows = [(schedule.pk, schedule.state_at) for schedule in schedules]
    batch = selections.batch_of(rows, options["pause_reason"] or "")
    batch.is_by_filter = True
    changed: set[int] = set()

    def step() -> None:
        done = selections.change(action, batch, action_options, 0, skips_refused=False)
        changed.update(schedule.pk for schedule in done)

    work_through(console, batch, step)
    return changed, bool(batch.ids)


def _explain_pause(
    console: Console, selected: Sequence[Schedule], changed: set[int], until: datetime | None
) -> None:
    """Name the first run after a timed pause, and say if an existing pause was kept."""
    if until and len(changed) > _MAX_COUNTS:
        console.info(_("The pause includes a run that is due at exactly its end time."))
    elif until:
        for row in Schedule.objects.filter(pk__in=changed).order_by("key"):
            if text := describe_pause_end(row, until, console.options.zone or ""):
                console.info(f"{row.key}: {text}")
    kept = (row for row in selected if row.state == Schedule.State.PAUSED and row.pk not in changed)
    if any(row.paused_until != until for row in kept):
        console.info(describe_kept_pause(), "yellow")


def _show_reasons(console: Console, reasons: Sequence[tuple[str, int]]) -> None:
    if len(reasons) < 2:
        return
    text = _(
        "These schedules were paused for different reasons. To select one, add --pause-reason:"
    )
    console.info(text, "yellow")
    _show_counts(console, [(reason or _("No reason"), count) for reason, count in reasons])


def _show_counts(console: Console, counts: Sequence[tuple[str, int]]) -> None:
    for text, count in counts[:_MAX_COUNTS]:
        console.info(f"{group_digits(count):>8}  {text}")
    if more := len(counts[_MAX_COUNTS:]):
        console.info(
            f"{'':>8}  "
            + ngettext("and %(counter)s more", "and %(counter)s more", more) % {"counter": more}
        )


def _show(
    console: Console, schedules: Sequence[Schedule], changed: set[int], changed_label: str
) -> None:
    columns = (
        Column(title=_("STATE")),
        Column(title=_("KEY"), flexible=True),
        Column(title=_("CHANGE")),
        Column(title=_("REASON"), flexible=True),
        Column(title=_("UNTIL"), sparse=True),
    )
    now = database_now()
    rows: list[list[Cell | str]] = [
        [
            states.cell(schedule.state, schedule.state_label),
            schedule.handle,
            changed_label if schedule.pk in changed else _("unchanged"),
            translate_reason(schedule.state_reason),
            _paused_until(schedule, console.options.zone or schedule.timezone, now),
        ]
        for schedule in schedules
    ]
    if rows:
        console.table(columns, rows)


def _paused_until(schedule: Schedule, zone: str, now: datetime) -> str:
    until = schedule.paused_until
    return "-" if until is None else times.format_short_datetime(until, zone, now)
