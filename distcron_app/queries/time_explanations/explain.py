"""Choose the explanation for a scheduled time, trying the most certain evidence first."""

from datetime import datetime

from django.utils.translation import gettext as _

from distcron_app.errors import TimetableError
from distcron_app.models import Schedule
from distcron_app.queries.time_explanations.inquiry import (
    Inquiry,
    TimeExplanation,
    resolve_time,
)
from distcron_app.queries.time_explanations.recorded import (
    explain_recorded_run,
    explain_unclaimed,
    find_run,
)
from distcron_app.queries.time_explanations.unrecorded import (
    explain_before_creation,
    explain_before_edit,
    explain_environment,
    explain_future,
    explain_past,
    explain_pause,
    explain_unscheduled,
)
from distcron_app.timetable.kinds import Timetable, Union


def explain_time(
    schedule: Schedule, when: datetime, *, now: datetime, with_audit: bool = True
) -> TimeExplanation:
    """Explain why ``schedule`` did or did not run at ``when``, to the second.

    A naive ``when`` is local time in the schedule's time zone. Usually runs one or two queries, and
    at most eight. It writes nothing and does not contact a lock backend. Without ``with_audit``, it
    omits the users, reasons and values that only the audit log holds.
    """
    rule, problem = _load_rule(schedule)
    inquiry = Inquiry(
        schedule=schedule,
        rule=rule,
        time=resolve_time(schedule, rule, when),
        now=now,
        problem=problem,
        with_audit=with_audit,
    )
    return _explain(inquiry)


def _load_rule(schedule: Schedule) -> tuple[Timetable, str]:
    """Return (timetable, ""), or an empty timetable and the error if the rule is invalid."""
    try:
        return schedule.timetable(), ""
    except TimetableError as error:
        return Union(()), str(error)


def _explain(inquiry: Inquiry) -> TimeExplanation:
    run = None if inquiry.time.skipped else find_run(inquiry)
    if run is not None:
        return explain_recorded_run(inquiry, run)
    if inquiry.problem:
        why = _("The schedule's timing is invalid, so it has no scheduled times: %s")
        return inquiry.answer("invalid", why % inquiry.problem)
    if inquiry.at > inquiry.now:
        return (
            explain_unscheduled(inquiry) or explain_environment(inquiry) or explain_future(inquiry)
        )
    if inquiry.at < inquiry.schedule.created_at:
        return explain_before_creation(inquiry)
    paused = explain_pause(inquiry)
    if inquiry.rule_edit is not None:
        return paused or explain_before_edit(inquiry, inquiry.rule_edit)
    return (
        explain_unscheduled(inquiry)
        or paused
        or explain_environment(inquiry)
        or explain_unclaimed(inquiry)
        or explain_past(inquiry)
    )
