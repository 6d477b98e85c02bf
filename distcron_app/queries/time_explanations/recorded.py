"""Explain a time for which a run is recorded."""

from collections.abc import Iterator, Sequence
from datetime import timedelta

from django.utils.translation import gettext as _

from distcron_app.models import (
    Node,
    Run,
    Schedule,
)
from distcron_app.queries.history.runs import read_chain_start
from distcron_app.queries.run_explanations.loading import read_explanation
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.queries.run_explanations.states import (
    CoalescedRange,
    coalesced_range,
    describe_chain_parent,
    describe_trigger,
    node_name,
)
from distcron_app.queries.time_explanations.inquiry import (
    FIELD_BY_SKIP_REASON,
    Detail,
    Inquiry,
    TimeExplanation,
    maintenance_details,
)
from distcron_app.timetable.kinds import MICROSECOND

# The skipped run that covers a scheduled time is normally the nearest earlier one. Several are
# searched, because runs from an older timing may lie in between.
_MAX_RANGES_SEARCHED = 20
# How far back the absence of node rows proves that no node was alive. Stopped nodes are deleted a
# day after their last heartbeat. This period is one hour shorter, because a node counts as alive
# until its lease ends, which is after that heartbeat.
_NODE_RETENTION = timedelta(hours=23)


def explain_unclaimed(inquiry: Inquiry) -> TimeExplanation | None:
    """Explain a time that was due but still unclaimed when the schedule was paused or edited."""
    run = _find_covering_run(inquiry, Run.DROPPED_REASONS)
    return None if run is None else explain_recorded_run(inquiry, run)


def find_run(inquiry: Inquiry) -> Run | None:
    """Return the run for this time, or the skipped run whose range covers it.

    If the scheduled run is missing or was skipped, the latest manual run takes precedence.
    """
    exact = inquiry.planned
    if exact is None or exact.state == Run.State.SKIPPED:
        exact = next((run for run in inquiry.runs if run.nominal_at), exact)
    if exact is None:
        # With no scheduled or manual run for this time, any run that was found is a chained run.
        exact = next(iter(inquiry.runs), None)
    is_known = inquiry.at >= inquiry.schedule.created_at and inquiry.rule.matches(inquiry.at)
    if exact is not None or not is_known or inquiry.rule_edit is not None:
        return exact
    return _find_covering_run(inquiry, Run.RANGE_REASONS)


def _find_covering_run(inquiry: Inquiry, reasons: Sequence[str]) -> Run | None:
    """Return the skipped run with one of ``reasons`` that stands for a range with this time."""
    runs = Run.objects.filter(schedule=inquiry.schedule.pk).select_related("node", "schedule")
    before = runs.filter(scheduled_at__lt=inquiry.at, state=Run.State.SKIPPED)
    spans = before.filter(reason__in=reasons).order_by("-scheduled_at")
    return next((run for run in spans[:_MAX_RANGES_SEARCHED] if _covers(run, inquiry)), None)


def _covers(run: Run, inquiry: Inquiry) -> bool:
    """Return True if the range of times that a skipped run stands for includes the time.

    If the schedule was rescheduled since, the time may not have been a scheduled one back then. It
    then counts only if the current timing gives the same number of times in that range as the run
    has recorded.
    """
    stretch = coalesced_range(run)
    if stretch is None or inquiry.at > stretch.last:
        return False
    decided_at, planned_from = run.finished_at, inquiry.schedule.planned_from
    if planned_from is None or (decided_at is not None and planned_from <= decided_at):
        return True
    return inquiry.rule.count(run.scheduled_time - MICROSECOND, stretch.last) == stretch.count


def explain_recorded_run(inquiry: Inquiry, run: Run) -> TimeExplanation:
    explanation = read_explanation(run, inquiry.now, with_audit=inquiry.with_audit, at=inquiry.at)
    other, maintenance = explanation.blocking_schedule, explanation.maintenance
    sentence, code = explanation.why, _run_code(run)
    if run.reason == Run.Reason.CALENDAR and inquiry.at != run.scheduled_at:
        # One skipped run can cover several holidays, but stores only the reason for its first date.
        # For a later date, use a general sentence.
        sentence = _("Skipped: the date is excluded by the holiday calendar.")
    gap = _node_gap(inquiry) if run.reason in (Run.Reason.MISFIRE, Run.Reason.COALESCED) else ()
    if gap and run.reason == Run.Reason.MISFIRE and maintenance is None:
        sentence = _("Missed: no node was running until after the misfire grace period.")
    details = (
        Detail("run", _("run"), run.pk),
        *_parent_details(run),
        Detail("backfill", _("backfill"), run.backfill_id),
        *_other_runs(inquiry, run),
        *_run_details(run),
        Detail("blocked_by", _("blocked by run"), explanation.blocked_by),
        Detail("blocked_by_schedule", _("blocking schedule"), other or None),
        *_range_details(explanation.stretch),
        *gap,
        *maintenance_details(maintenance),
        *_policy_details(inquiry.schedule, run),
        Detail("error", _("error"), escape_control_characters(run.shown_error) or None),
        Detail("advice", _("advice"), explanation.advice or None),
        Detail("warning", _("warning"), explanation.warning or None),
    )
    sentence = " ".join(filter(None, (sentence, describe_trigger(run))))
    return inquiry.answer(code, sentence, *details, run=run)


def _parent_details(run: Run) -> Iterator[Detail]:
    if start := read_chain_start(run):
        yield Detail("parent", _("triggered by run"), start.parent_id)
        text = escape_control_characters(describe_chain_parent(start))
        yield Detail("started_by", _("trigger"), text)


def _other_runs(inquiry: Inquiry, run: Run) -> Iterator[Detail]:
    """Yield the number of other manual runs, and the outcome of the scheduled run."""
    manual_count = sum(
        other.nominal_at is not None and other.pk != run.pk for other in inquiry.runs
    )
    if manual_count:
        yield Detail("on_request", _("other manual runs"), manual_count)
    own = inquiry.planned
    if run.scheduled_at is None and own is not None:
        state = own.get_state_display()
        why = f"{state}: {own.get_reason_display()}" if own.reason else str(state)
        yield Detail("timetable", _("scheduled run"), why)


def _run_code(run: Run) -> str:
    if run.state == Run.State.SKIPPED:
        return f"skipped_{run.reason}" if run.reason else "skipped"
    return {"succeeded": "ran", "claimed": "running"}.get(run.state, str(run.state))


def _run_details(run: Run) -> Iterator[Detail]:
    node = node_name(run)
    if node:
        yield Detail("node", _("node"), node)
        yield Detail("node_id", _("node ID"), str(run.node_id))
    if run.state == Run.State.QUEUED:
        yield Detail("due_at", _("starts at"), run.due_at)
    yield Detail("decided_at", _("claimed at"), run.claimed_at)
    yield Detail("started_at", _("started at"), run.started_at)
    yield Detail("finished_at", _("finished at"), run.finished_at)


def _range_details(stretch: CoalescedRange | None) -> Iterator[Detail]:
    if stretch is not None:
        yield Detail("occurrences", _("scheduled times covered"), stretch.count)
        yield Detail("first_at", _("first scheduled time"), stretch.first)
        yield Detail("last_at", _("last scheduled time"), stretch.last)


def _policy_details(schedule: Schedule, run: Run) -> Iterator[Detail]:
    """Yield the current value of the schedule's policy for this skip reason."""
    if run.state != Run.State.SKIPPED or run.reason not in FIELD_BY_SKIP_REASON:
        return
    name = FIELD_BY_SKIP_REASON[Run.Reason(run.reason)]
    value = getattr(schedule, name)
    if value in (None, ""):
        return
    label = str(Schedule._meta.get_field(name).verbose_name)  # type: ignore[union-attr]
    params = {"field": label, "value": value}
    yield Detail("policy", _("current policy"), f"{name} = {value}")
    yield Detail(
        "change",
        _("to change it"),
        _("edit the schedule's “%(field)s” (currently %(value)s)") % params,
    )


def _node_gap(inquiry: Inquiry) -> tuple[Detail, ...]:
    """Return the period around the time in which no node was alive, if that is certain."""
    if inquiry.at < inquiry.now - _NODE_RETENTION:
        return ()
    nodes = list(Node.objects.values_list("started_at", "expires_at"))
    if any(started <= inquiry.at <= expires for started, expires in nodes):
        return ()
    ended = [expires for _started, expires in nodes if expires < inquiry.at]
    begun = [started for started, _expires in nodes if started > inquiry.at]
    if not begun:
        return ()
    return (
        Detail("no_node_from", _("no node alive from"), max(ended, default=None)),
        Detail("no_node_until", _("no node alive until"), min(begun)),
    )
