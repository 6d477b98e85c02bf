"""Explain a scheduled time without a run: paused, pruned, still due or in the future."""

from __future__ import annotations

import dataclasses
from datetime import datetime

from django.db.models import Max, Min
from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.lifecycle import audit
from distcron_app.lifecycle.copies import CONFIRM_ADVICE, HELD_IN_COPY
from distcron_app.models import (
    AuditEntry,
    Maintenance,
    Run,
    RunQuerySet,
    Schedule,
)
from distcron_app.models.predictions import Prediction
from distcron_app.queries.cluster.maintenance import current_period
from distcron_app.queries.cluster.nodes import Membership, read_membership
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.queries.time_explanations.inquiry import Inquiry
from distcron_app.queries.time_explanations.types import (
    Detail,
    TimeExplanation,
    maintenance_details,
)
from distcron_app.queries.time_explanations.unscheduled import reschedule_details
from distcron_app.queries.waiting.causes import ForeignLock
from distcron_app.queries.waiting.obstacles import Obstacle, why_not_started
from distcron_app.timetable.rules import runs_left


def explain_before_creation(inquiry: Inquiry) -> TimeExplanation:
    detail = Detail(code="created_at", label=_("created at"), value=inquiry.schedule.created_at)
    why = _("Not scheduled: the schedule was created later.")
    return TimeExplanation(at=inquiry.at, code="before_creation", sentence=why, facts=(detail,))


def explain_before_edit(inquiry: Inquiry, entry: AuditEntry) -> TimeExplanation:
    details = (
        Detail(code="edited_at", label=_("changed at"), value=entry.at),
        Detail(code="edited_by", label=_("changed by"), value=entry.actor),
        Detail(
            code="edit",
            label=_("change"),
            value=escape_control_characters(audit.format_changes(entry.before, entry.after)),
        ),
    )
    why = _("No run is recorded, and the schedule's timing has changed since then.")
    return TimeExplanation(
        at=inquiry.at, code="before_edit", sentence=why, facts=details if inquiry.with_audit else ()
    )


def explain_pause(inquiry: Inquiry) -> TimeExplanation | None:
    """Return an explanation if the schedule was paused at the time, or None.

    The audit log is used if it has any change of the schedule's state.
    """
    if (end := inquiry.schedule.pause_ended_at(inquiry.now)) and inquiry.at > end:
        return None
    changes = [entry for entry in inquiry.entries if "state" in (entry.after or {})]
    earlier = [entry for entry in changes if entry.at <= inquiry.at]
    if not earlier or (earlier[-1].after or {})["state"] != Schedule.State.PAUSED:
        return _explain_current_pause(inquiry) if not changes else None
    entry = earlier[-1]
    until = next((each.at for each in changes if each.at > inquiry.at), None)
    if until is not None and (planned := (entry.after or {}).get("paused_until")):
        # Prefer the planned end if it is earlier, because the audit entry of the resume has the
        # time at which a node noticed that the pause had ended.
        until = min(until, datetime.fromisoformat(planned))
        if until < inquiry.at:
            return None
    if not inquiry.with_audit:
        why = _("Not scheduled: the schedule was paused.")
        return _explain_current_pause(inquiry) or TimeExplanation(
            at=inquiry.at, code="paused", sentence=why
        )
    reason = entry.reason or str((entry.after or {}).get("state_reason", ""))
    return _paused(inquiry, since=entry.at, by=entry.actor, reason=reason, until=until)


def _explain_current_pause(inquiry: Inquiry) -> TimeExplanation | None:
    """Explain the current pause from the schedule itself, without the audit log."""
    schedule = inquiry.schedule
    since = schedule.state_at
    if schedule.state != Schedule.State.PAUSED or since is None or since > inquiry.at:
        return None
    return _paused(
        inquiry, since=since, by=schedule.state_by, reason=schedule.state_reason, until=None
    )


def _paused(
    inquiry: Inquiry, *, since: datetime, by: str, reason: str, until: datetime | None
) -> TimeExplanation:
    details = [Detail(code="paused_from", label=_("paused from"), value=since)]
    if until is not None:
        details.append(Detail(code="paused_until", label=_("paused until"), value=until))
    params = {
        "by": escape_control_characters(by) or _("an unknown user"),
        "reason": escape_control_characters(reason) or _("no reason given"),
    }
    why = _("Not scheduled: %(by)s had paused the schedule (%(reason)s).") % params
    return TimeExplanation(at=inquiry.at, code="paused", sentence=why, facts=tuple(details))


def explain_environment(inquiry: Inquiry) -> TimeExplanation | None:
    """Return an explanation if the time is still to run, but not in this environment."""
    schedule = inquiry.schedule
    if schedule.runs_here or inquiry.at < (schedule.next_run_at or inquiry.now):
        return None
    return TimeExplanation(at=inquiry.at, code="environment", sentence=schedule.environment_note())


def explain_past(inquiry: Inquiry) -> TimeExplanation:
    schedule, at = inquiry.schedule, inquiry.at
    is_planned = schedule.state == Schedule.State.ACTIVE and schedule.next_run_at is not None
    is_after_pause = at > (schedule.pause_ended_at(inquiry.now) or at)
    if is_after_pause or (is_planned and schedule.next_run_at <= at):
        return _explain_due(inquiry)
    oldest, newest = _history_bounds(schedule)
    is_limited = runs_left(schedule.max_runs, schedule.runs_planned) == 0
    if is_limited and newest is not None and newest < at:
        return _beyond_limit(inquiry)
    if oldest is None or at < oldest:
        missing = schedule.runs_planned - _scheduled_runs(schedule).count()
        if missing > 0:
            return _pruned(inquiry, missing, oldest)
    if schedule.state == Schedule.State.INVALID:
        return _invalid(inquiry)
    if inquiry.was_replanned:
        why = _(
            "No run is recorded: the schedule was rescheduled later, which does not affect "
            "earlier times."
        )
        return TimeExplanation(
            at=at, code="before_edit", sentence=why, facts=reschedule_details(schedule)
        )
    return _unknown(inquiry)


def _scheduled_runs(schedule: Schedule) -> RunQuerySet:
    return Run.objects.filter(schedule=schedule.pk, scheduled_at__isnull=False)


def _history_bounds(schedule: Schedule) -> tuple[datetime | None, datetime | None]:
    """Return the oldest and newest scheduled times that still have a run."""
    ends = _scheduled_runs(schedule).aggregate(Min("scheduled_at"), Max("scheduled_at"))
    return ends["scheduled_at__min"], ends["scheduled_at__max"]


def _pruned(inquiry: Inquiry, missing: int, oldest: datetime | None) -> TimeExplanation:
    details = [Detail(code="missing", label=_("runs deleted"), value=missing)]
    if oldest is not None:
        details.append(Detail(code="oldest_at", label=_("oldest run kept"), value=oldest))
    why = _("Unknown: the history for that time was deleted.")
    return TimeExplanation(at=inquiry.at, code="pruned", sentence=why, facts=tuple(details))


def _beyond_limit(inquiry: Inquiry) -> TimeExplanation:
    schedule = inquiry.schedule
    details = (
        Detail(code="max_runs", label=_("maximum runs"), value=schedule.max_runs or 0),
        Detail(code="runs_planned", label=_("runs so far"), value=schedule.runs_planned),
    )
    why = _("Not scheduled: the schedule had reached its maximum number of runs.")
    return TimeExplanation(at=inquiry.at, code="beyond_max_runs", sentence=why, facts=details)


def _invalid(inquiry: Inquiry) -> TimeExplanation:
    reason = escape_control_characters(translate_reason(inquiry.schedule.state_reason))
    why = _("No run is recorded, and the schedule is currently invalid: %s") % reason
    return TimeExplanation(at=inquiry.at, code="invalid", sentence=why)


def _unknown(inquiry: Inquiry) -> TimeExplanation:
    schedule = inquiry.schedule
    details = [
        Detail(code="state", label=_("current state"), value=str(schedule.get_state_display()))
    ]
    if schedule.next_run_at is not None:
        details.append(Detail(code="next_run_at", label=_("next run"), value=schedule.next_run_at))
    details += reschedule_details(schedule)
    why = _("Unknown: the time matches the current schedule, but no run is recorded.")
    return TimeExplanation(at=inquiry.at, code="unknown", sentence=why, facts=tuple(details))


def _explain_due(inquiry: Inquiry) -> TimeExplanation:
    members = read_membership()
    obstacle = why_not_started(inquiry.schedule, members, inquiry.now)
    code, why = _describe_due(inquiry.schedule, obstacle, members)
    late = (inquiry.now - inquiry.at).total_seconds()
    grace = get_config().allowed_delay_seconds(inquiry.schedule.misfire_grace_seconds)
    details = [
        Detail(code="late_seconds", label=_("seconds late"), value=int(late)),
        Detail(
            code="misfire_grace_seconds",
            label=_("misfire grace period (seconds)"),
            value=int(grace),
        ),
        Detail(code="nodes_alive", label=_("nodes alive"), value=len(members.alive)),
        *maintenance_details(current_period(members.maintenance)),
    ]
    active = Run.objects.filter(schedule=inquiry.schedule.pk).active().order_by("id").first()
    if active is not None:
        details.append(Detail(code="active_run", label=_("active run"), value=active.pk))
    return TimeExplanation(at=inquiry.at, code=code, sentence=why, facts=tuple(details))


def _describe_due(schedule: Schedule, obstacle: Obstacle, members: Membership) -> tuple[str, str]:
    """Return the code and sentence for a run that is due but not claimed."""
    match obstacle:
        case Obstacle.MAINTENANCE if period := current_period(members.maintenance):
            return "due_maintenance", period.describe(_("Due, but maintenance mode is on."))
        case Obstacle.COPY:
            return "environment", f"{HELD_IN_COPY} {CONFIRM_ADVICE}"
        case Obstacle.FOREIGN_LOCK:
            return "due_lock_away", str(ForeignLock.text)
        case Obstacle.PAUSED_NODES:
            return "due_queue", _("Due, but all nodes are paused.")
        case Obstacle.ASLEEP:
            return "due_trigger", _("Due, and waiting for the node to wake.")
        case Obstacle.TRIGGER:
            return "due_trigger", _("Due, and waiting for the next trigger to start a node.")
        case Obstacle.NO_NODE:
            return "due_no_node", _("Due, but no node is running.")
        case Obstacle.DRAINING:
            return "due_draining", _("Due, but all nodes are draining.")
        case Obstacle.UNSERVED_QUEUE:
            return "due_queue", _("Due, but no active node serves the queue “%s”.") % schedule.queue
        case Obstacle.LOCK_LEVEL:
            alert = escape_control_characters(members.serving(schedule.queue)[0].alert)
            return "due_lock_away", _("Due, but waiting: %s.") % alert.rstrip(".")
        case Obstacle.FULL_SLOTS:
            return "due_busy", _("Due, but no active node had a free slot at its last heartbeat.")
    return "due", _("Due, and not yet claimed by a node.")


def explain_future(inquiry: Inquiry) -> TimeExplanation:
    schedule, at = inquiry.schedule, inquiry.at
    reason = escape_control_characters(translate_reason(schedule.state_reason))
    predicted = Prediction(schedule, inquiry.now)
    runs_after_pause = at > (predicted.resumes_at or at) or at in predicted.catch_up
    if schedule.state == Schedule.State.PAUSED and not runs_after_pause:
        params = {
            "by": escape_control_characters(schedule.state_by) or _("an unknown user"),
            "reason": reason or _("no reason given"),
        }
        why = _("Will not run unless resumed: %(by)s has paused the schedule (%(reason)s).")
        return TimeExplanation(at=at, code="paused", sentence=why % params)
    if schedule.state == Schedule.State.INVALID:
        why = _("Will not run because the schedule is invalid: %s") % reason
        return TimeExplanation(at=at, code="invalid", sentence=why)
    if schedule.state != Schedule.State.EXHAUSTED and predicted.is_beyond_limit(at):
        why = _(
            "Will run only if an earlier run is skipped. Otherwise the maximum number of runs "
            "is reached first."
        )
        return dataclasses.replace(_beyond_limit(inquiry), sentence=why)
    if schedule.state == Schedule.State.EXHAUSTED:
        why = _("Will not run: the schedule is finished. %s") % reason
        return TimeExplanation(at=at, code="exhausted", sentence=why)
    if schedule.next_run_at is not None and schedule.next_run_at > at:
        return _unknown(inquiry)
    detail = Detail(code="due_at", label=_("starts at"), value=predicted.due_at(at))
    why = _("Scheduled, and not due yet.")
    period = current_period(Maintenance.objects.on().exclude(until__lte=at).first())
    if period is not None:
        why = period.describe(f"{why} " + _("It cannot start while maintenance mode is on."))
    details = (detail, *maintenance_details(period))
    return TimeExplanation(at=at, code="future", sentence=why, facts=details)
