"""Explain a time that the schedule's rule, bounds or holiday calendar exclude."""

from __future__ import annotations

from collections.abc import Sequence

from django.utils.translation import gettext as _

from distcron_app.models import (
    Schedule,
)
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.queries.time_explanations.inquiry import (
    Inquiry,
    matches_local_time,
    without_calendar,
)
from distcron_app.queries.time_explanations.types import Detail, TimeExplanation
from distcron_app.timetable.kinds import parts


def explain_unscheduled(inquiry: Inquiry) -> TimeExplanation | None:
    """Explain why the current rule, bounds or calendar exclude the time, or return None."""
    schedule, at = inquiry.schedule, inquiry.at
    if inquiry.time.skipped or not inquiry.rule.matches(at):
        return _explain_mismatch(inquiry)
    if schedule.starts_at is not None and at < schedule.starts_at:
        detail = Detail(code="starts_at", label=_("schedule start"), value=schedule.starts_at)
        why = _("the time is before the schedule's start")
        return _not_scheduled(inquiry, "before_start", why, (detail,))
    if schedule.ends_at is not None and at > schedule.ends_at:
        detail = Detail(code="ends_at", label=_("schedule end"), value=schedule.ends_at)
        why = _("the time is after the schedule's end")
        return _not_scheduled(inquiry, "after_end", why, (detail,))
    excluded = schedule.excluded(at)
    if excluded:
        return _not_scheduled(
            inquiry, "calendar", escape_control_characters(excluded), _calendar_details(schedule)
        )
    return None


def _explain_mismatch(inquiry: Inquiry) -> TimeExplanation:
    inner, resolved = without_calendar(inquiry.rule), inquiry.time
    if not inquiry.schedule.has_timetable:
        why = _("the schedule only runs manually or when triggered by another schedule")
        if inquiry.schedule.is_task:
            why = _("a task only runs when it is enqueued")
        return _not_scheduled(inquiry, "no_timetable", why, ())
    if not resolved.skipped and inner.matches(resolved.at):
        why = _("the holiday calendar moves this date's runs to another day")
        evidence = (*_calendar_details(inquiry.schedule), *_nearest_times(inquiry))
        return _not_scheduled(inquiry, "calendar_moved", why, evidence)
    if any(matches_local_time(part, resolved.wall) for part in parts(inner)):
        field = "gap" if resolved.skipped else "fold"
        value = f"{field} = {getattr(inquiry.schedule, field)}"
        policy = Detail(code="policy", label=_("current policy"), value=value)
        return _not_scheduled(
            inquiry, f"clock_{field}", _dst_reason(field), (policy, *_nearest_times(inquiry))
        )
    params = {"rule": inquiry.schedule.in_words(), "zone": inquiry.schedule.timezone}
    why = _("the time does not match “%(rule)s” (%(zone)s)") % params
    return _not_scheduled(inquiry, "not_in_rule", why, _nearest_times(inquiry))


def _dst_reason(field: str) -> str:
    if field == "gap":
        return _("DST skips this time, and the schedule does not run skipped times")
    return _("DST repeats this time, and the schedule runs at the other one")


def _not_scheduled(
    inquiry: Inquiry, code: str, why: str, details: Sequence[Detail]
) -> TimeExplanation:
    """Return the explanation that the time is not scheduled, because of ``why``.

    If the schedule was rescheduled since, the sentence speaks only of the current settings.
    """
    if inquiry.at > inquiry.now:
        sentence = _("Will not run: %s.")
    elif inquiry.was_replanned:
        sentence = _("No run is recorded. With the current settings, %s.")
        details = (*details, *reschedule_details(inquiry.schedule))
    elif code == "calendar":
        sentence = _("Skipped: %s.")
    else:
        sentence = _("Not scheduled: %s.")
    return TimeExplanation(at=inquiry.at, code=code, sentence=sentence % why, facts=tuple(details))


def reschedule_details(schedule: Schedule) -> tuple[Detail, ...]:
    if schedule.planned_from is None:
        return ()
    label = _("rescheduled from")
    return (Detail(code="planned_from", label=label, value=schedule.planned_from),)


def _calendar_details(schedule: Schedule) -> tuple[Detail, ...]:
    action = f"calendar_action = {schedule.calendar_action}"
    return (
        Detail(code="calendar", label=_("calendar"), value=str(schedule.calendar)),
        Detail(code="policy", label=_("current policy"), value=action),
    )


def _nearest_times(inquiry: Inquiry) -> tuple[Detail, ...]:
    """Return the previous and next scheduled times under the current rule."""
    neighbors = (
        ("before", _("previous scheduled time"), inquiry.rule.previous_before(inquiry.at)),
        ("after", _("next scheduled time"), inquiry.rule.next_after(inquiry.at)),
    )
    return tuple(
        Detail(code=code, label=label, value=value) for code, label, value in neighbors if value
    )
