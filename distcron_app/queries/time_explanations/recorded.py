"""Explain a time for which a run is recorded."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from django.utils.dateparse import parse_datetime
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
    describe_chain_parent,
    describe_trigger,
    node_name,
)
from distcron_app.queries.time_explanations.inquiry import MICROSECOND, Inquiry
from distcron_app.queries.time_explanations.types import (
    FIELD_BY_SKIP_REASON,
    Detail,
    TimeExplanation,
    maintenance_details,
)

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
    last, own = _range_end(run), run.scheduled_time
    if inquiry.at > last:
        return False
    decided_at, planned_from = run.finished_at, inquiry.schedule.planned_from
    if planned_from is None or (decided_at is not None and planned_from <= decided_at):
        return True
    details = run.details if isinstance(run.details, dict) else {}
    return inquiry.rule.count(own - MICROSECOND, last) == details.get("count")


def _range_end(run: Run) -> datetime:
    """Return the last scheduled time that the run covers."""
    own = run.scheduled_time
    details = run.details if isinstance(run.details, dict) else {}
    try:
        last = parse_datetime(str(details.get("last_at", "")))
    except ValueError:
        return own
    return own if last is None or last.tzinfo is None else last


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
    trigger = describe_trigger(run)
    if trigger:
        sentence = f"{sentence} {trigger}"
    details: list[Detail] = [Detail(code="run", label=_("run"), value=run.pk)]
    start = read_chain_start(run)
    if start is not None:
        details.append(Detail(code="parent", label=_("triggered by run"), value=start.parent_id))
        details.append(
            Detail(
                code="started_by",
                label=_("trigger"),
                value=escape_control_characters(describe_chain_parent(start)),
            )
        )
    if run.backfill_id is not None:
        details.append(Detail(code="backfill", label=_("backfill"), value=run.backfill_id))
    details += _other_runs(inquiry, run)
    details += _run_details(run)
    if explanation.blocked_by is not None:
        details.append(
            Detail(code="blocked_by", label=_("blocked by run"), value=explanation.blocked_by)
        )
    if other:
        details.append(
            Detail(code="blocked_by_schedule", label=_("blocking schedule"), value=other)
        )
    if explanation.stretch is not None:
        details += _range_details(
            explanation.stretch.first, explanation.stretch.last, explanation.stretch.count
        )
    details += [*gap, *maintenance_details(maintenance), *_policy_details(inquiry.schedule, run)]
    details += _message_details(
        error=escape_control_characters(run.shown_error),
        advice=explanation.advice,
        warning=explanation.warning,
    )
    return TimeExplanation(
        at=inquiry.at, code=code, sentence=sentence, facts=tuple(details), run=run
    )


def _other_runs(inquiry: Inquiry, run: Run) -> Iterator[Detail]:
    """Yield the number of other manual runs, and the outcome of the scheduled run."""
    manual_count = sum(
        other.nominal_at is not None and other.pk != run.pk for other in inquiry.runs
    )
    if manual_count:
        yield Detail(code="on_request", label=_("other manual runs"), value=manual_count)
    own = inquiry.planned
    if run.scheduled_at is None and own is not None:
        state = own.get_state_display()
        why = f"{state}: {own.get_reason_display()}" if own.reason else str(state)
        yield Detail(code="timetable", label=_("scheduled run"), value=why)


def _run_code(run: Run) -> str:
    if run.state == Run.State.SKIPPED:
        return f"skipped_{run.reason}" if run.reason else "skipped"
    return {"succeeded": "ran", "claimed": "running"}.get(run.state, str(run.state))


def _run_details(run: Run) -> Iterator[Detail]:
    node = node_name(run)
    if node:
        yield Detail(code="node", label=_("node"), value=node)
        yield Detail(code="node_id", label=_("node ID"), value=str(run.node_id))
    if run.state == Run.State.QUEUED:
        yield Detail(code="due_at", label=_("starts at"), value=run.due_at)
    for code, label, value in (
        ("decided_at", _("claimed at"), run.claimed_at),
        ("started_at", _("started at"), run.started_at),
        ("finished_at", _("finished at"), run.finished_at),
    ):
        if value is not None:
            yield Detail(code=code, label=label, value=value)


def _range_details(first: datetime, last: datetime, count: int) -> Iterator[Detail]:
    yield Detail(code="occurrences", label=_("scheduled times covered"), value=count)
    yield Detail(code="first_at", label=_("first scheduled time"), value=first)
    yield Detail(code="last_at", label=_("last scheduled time"), value=last)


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
    yield Detail(code="policy", label=_("current policy"), value=f"{name} = {value}")
    yield Detail(
        code="change",
        label=_("to change it"),
        value=_("edit the schedule's “%(field)s” (currently %(value)s)") % params,
    )


def _message_details(*, error: str, advice: str, warning: str) -> Iterator[Detail]:
    for code, label, text in (
        ("error", _("error"), error),
        ("advice", _("advice"), advice),
        ("warning", _("warning"), warning),
    ):
        if text:
            yield Detail(code=code, label=label, value=text)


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
    details = [Detail(code="no_node_until", label=_("no node alive until"), value=min(begun))]
    if ended:
        details.insert(
            0, Detail(code="no_node_from", label=_("no node alive from"), value=max(ended))
        )
    return tuple(details)
