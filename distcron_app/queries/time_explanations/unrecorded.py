"""Explain a time without a run: not scheduled, paused, pruned, still due or in the future."""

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
from distcron_app.queries.cluster.nodes import Membership, read_membership
from distcron_app.queries.run_explanations.maintenance import current_period
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.queries.scheduling.reasons import translate_reason
from distcron_app.queries.time_explanations.inquiry import (
    Detail,
    Inquiry,
    TimeExplanation,
    maintenance_details,
    matches_local_time,
    without_calendar,
)
from distcron_app.queries.waiting.causes import ForeignLock
from distcron_app.queries.waiting.obstacles import Obstacle, why_not_started
from distcron_app.timetable.kinds import parts
from distcron_app.timetable.rules import runs_left


def explain_before_creation(inquiry: Inquiry) -> TimeExplanation:
    detail = Detail("created_at", _("created at"), inquiry.schedule.created_at)
    why = _("Not scheduled: the schedule was created later.")
    return inquiry.answer("before_creation", why, detail)


def explain_before_edit(inquiry: Inquiry, entry: AuditEntry) -> TimeExplanation:
    details = (
        Detail("edited_at", _("changed at"), entry.at),
        Detail("edited_by", _("changed by"), entry.actor),
        Detail(
            "edit",
            _("change"),
            escape_control_characters(audit.format_changes(entry.before, entry.after)),
        ),
    )
    why = _("No run is recorded, and the schedule's timing has changed since then.")
    return inquiry.answer("before_edit", why, *(details if inquiry.with_audit else ()))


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
        return _explain_current_pause(inquiry) or inquiry.answer("paused", why)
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
    details = (
        Detail("paused_from", _("paused from"), since),
        Detail("paused_until", _("paused until"), until),
    )
    params = {
        "by": escape_control_characters(by) or _("an unknown user"),
        "reason": escape_control_characters(reason) or _("no reason given"),
    }
    why = _("Not scheduled: %(by)s had paused the schedule (%(reason)s).") % params
    return inquiry.answer("paused", why, *details)


def explain_environment(inquiry: Inquiry) -> TimeExplanation | None:
    """Return an explanation if the time is still to run, but not in this environment."""
    schedule = inquiry.schedule
    if schedule.runs_here or inquiry.at < (schedule.next_run_at or inquiry.now):
        return None
    return inquiry.answer("environment", schedule.environment_note())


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
        return inquiry.answer("before_edit", why, _rescheduled(schedule))
    return _unknown(inquiry)


def _scheduled_runs(schedule: Schedule) -> RunQuerySet:
    return Run.objects.filter(schedule=schedule.pk, scheduled_at__isnull=False)


def _history_bounds(schedule: Schedule) -> tuple[datetime | None, datetime | None]:
    """Return the oldest and newest scheduled times that still have a run."""
    ends = _scheduled_runs(schedule).aggregate(Min("scheduled_at"), Max("scheduled_at"))
    return ends["scheduled_at__min"], ends["scheduled_at__max"]


def _pruned(inquiry: Inquiry, missing: int, oldest: datetime | None) -> TimeExplanation:
    details = (
        Detail("missing", _("runs deleted"), missing),
        Detail("oldest_at", _("oldest run kept"), oldest),
    )
    why = _("Unknown: the history for that time was deleted.")
    return inquiry.answer("pruned", why, *details)


def _beyond_limit(inquiry: Inquiry) -> TimeExplanation:
    schedule = inquiry.schedule
    details = (
        Detail("max_runs", _("maximum runs"), schedule.max_runs or 0),
        Detail("runs_planned", _("runs so far"), schedule.runs_planned),
    )
    why = _("Not scheduled: the schedule had reached its maximum number of runs.")
    return inquiry.answer("beyond_max_runs", why, *details)


def _invalid(inquiry: Inquiry) -> TimeExplanation:
    reason = escape_control_characters(translate_reason(inquiry.schedule.state_reason))
    why = _("No run is recorded, and the schedule is currently invalid: %s") % reason
    return inquiry.answer("invalid", why)


def _unknown(inquiry: Inquiry) -> TimeExplanation:
    schedule = inquiry.schedule
    return inquiry.answer(
        "unknown",
        _("Unknown: the time matches the current schedule, but no run is recorded."),
        Detail("state", _("current state"), str(schedule.get_state_display())),
        Detail("next_run_at", _("next run"), schedule.next_run_at),
        _rescheduled(schedule),
    )


def _explain_due(inquiry: Inquiry) -> TimeExplanation:
    members = read_membership()
    obstacle = why_not_started(inquiry.schedule, members, inquiry.now)
    code, why = _describe_due(inquiry.schedule, obstacle, members)
    late = (inquiry.now - inquiry.at).total_seconds()
    grace = get_config().allowed_delay_seconds(inquiry.schedule.misfire_grace_seconds)
    active = Run.objects.filter(schedule=inquiry.schedule.pk).active().order_by("id")
    return inquiry.answer(
        code,
        why,
        Detail("late_seconds", _("seconds late"), int(late)),
        Detail("misfire_grace_seconds", _("misfire grace period (seconds)"), int(grace)),
        Detail("nodes_alive", _("nodes alive"), len(members.alive)),
        *maintenance_details(current_period(members.maintenance)),
        Detail("active_run", _("active run"), active.values_list("pk", flat=True).first()),
    )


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
        return inquiry.answer("paused", why % params)
    if schedule.state == Schedule.State.INVALID:
        why = _("Will not run because the schedule is invalid: %s") % reason
        return inquiry.answer("invalid", why)
    if schedule.state != Schedule.State.EXHAUSTED and predicted.is_beyond_limit(at):
        why = _(
            "Will run only if an earlier run is skipped. Otherwise the maximum number of runs "
            "is reached first."
        )
        return dataclasses.replace(_beyond_limit(inquiry), sentence=why)
    if schedule.state == Schedule.State.EXHAUSTED:
        why = _("Will not run: the schedule is finished. %s") % reason
        return inquiry.answer("exhausted", why)
    if schedule.next_run_at is not None and schedule.next_run_at > at:
        return _unknown(inquiry)
    detail = Detail("due_at", _("starts at"), predicted.due_at(at))
    why = _("Scheduled, and not due yet.")
    period = current_period(Maintenance.objects.on().exclude(until__lte=at).first())
    if period is not None:
        why = period.describe(f"{why} " + _("It cannot start while maintenance mode is on."))
    return inquiry.answer("future", why, detail, *maintenance_details(period))


def explain_unscheduled(inquiry: Inquiry) -> TimeExplanation | None:
    """Explain why the current rule, bounds or calendar exclude the time, or return None."""
    schedule, at = inquiry.schedule, inquiry.at
    if inquiry.time.skipped or not inquiry.rule.matches(at):
        return _explain_mismatch(inquiry)
    if schedule.starts_at is not None and at < schedule.starts_at:
        detail = Detail("starts_at", _("schedule start"), schedule.starts_at)
        why = _("the time is before the schedule's start")
        return _not_scheduled(inquiry, "before_start", why, detail)
    if schedule.ends_at is not None and at > schedule.ends_at:
        detail = Detail("ends_at", _("schedule end"), schedule.ends_at)
        why = _("the time is after the schedule's end")
        return _not_scheduled(inquiry, "after_end", why, detail)
    if excluded := schedule.excluded(at):
        why = escape_control_characters(excluded)
        return _not_scheduled(inquiry, "calendar", why, *_calendar_details(schedule))
    return None


def _explain_mismatch(inquiry: Inquiry) -> TimeExplanation:
    inner, resolved = without_calendar(inquiry.rule), inquiry.time
    if not inquiry.schedule.has_timetable:
        why = str(inquiry.schedule.workload.without_timetable)
        return _not_scheduled(inquiry, "no_timetable", why)
    if not resolved.skipped and inner.matches(resolved.at):
        why = _("the holiday calendar moves this date's runs to another day")
        evidence = (*_calendar_details(inquiry.schedule), *_nearest_times(inquiry))
        return _not_scheduled(inquiry, "calendar_moved", why, *evidence)
    if any(matches_local_time(part, resolved.wall) for part in parts(inner)):
        field = "gap" if resolved.skipped else "fold"
        value = f"{field} = {getattr(inquiry.schedule, field)}"
        policy = Detail("policy", _("current policy"), value)
        why = _("DST repeats this time, and the schedule runs at the other one")
        if resolved.skipped:
            why = _("DST skips this time, and the schedule does not run skipped times")
        return _not_scheduled(inquiry, f"clock_{field}", why, policy, *_nearest_times(inquiry))
    params = {"rule": inquiry.schedule.in_words(), "zone": inquiry.schedule.timezone}
    why = _("the time does not match “%(rule)s” (%(zone)s)") % params
    return _not_scheduled(inquiry, "not_in_rule", why, *_nearest_times(inquiry))


def _not_scheduled(inquiry: Inquiry, code: str, why: str, *details: Detail) -> TimeExplanation:
    """Return the explanation that the time is not scheduled, because of ``why``.

    If the schedule was rescheduled since, the sentence speaks only of the current settings.
    """
    if inquiry.at > inquiry.now:
        sentence = _("Will not run: %s.")
    elif inquiry.was_replanned:
        sentence = _("No run is recorded. With the current settings, %s.")
        details = (*details, _rescheduled(inquiry.schedule))
    elif code == "calendar":
        sentence = _("Skipped: %s.")
    else:
        sentence = _("Not scheduled: %s.")
    return inquiry.answer(code, sentence % why, *details)


def _rescheduled(schedule: Schedule) -> Detail:
    return Detail("planned_from", _("rescheduled from"), schedule.planned_from)


def _calendar_details(schedule: Schedule) -> tuple[Detail, ...]:
    action = f"calendar_action = {schedule.calendar_action}"
    return (
        Detail("calendar", _("calendar"), str(schedule.calendar)),
        Detail("policy", _("current policy"), action),
    )


def _nearest_times(inquiry: Inquiry) -> tuple[Detail, ...]:
    """Return the previous and next scheduled times under the current rule."""
    return (
        Detail("before", _("previous scheduled time"), inquiry.rule.previous_before(inquiry.at)),
        Detail("after", _("next scheduled time"), inquiry.rule.next_after(inquiry.at)),
    )
