"""List upcoming runs, and describe conditions that affect them."""

import dataclasses
from collections.abc import Iterable, Iterator
from datetime import datetime

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.models import Maintenance, Schedule
from distcron_app.models.predictions import Prediction, resumes_at
from distcron_app.timetable.text.warnings import TimetableWarning, timetable_warnings


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class UpcomingRun:
    """A future scheduled time, with its due time after start jitter or a pause, and any warnings.

    ``excluded`` is the reason why it will be skipped, or "".
    """

    scheduled_at: datetime
    due_at: datetime
    marks: tuple[TimetableWarning, ...] = ()
    excluded: str = ""

    @property
    def is_punctual(self) -> bool:
        return all(mark.code != "maintenance" for mark in self.marks)


def upcoming_runs(schedule: Schedule, instants: Iterable[datetime]) -> Iterator[UpcomingRun]:
    """Yield an UpcomingRun for each scheduled time."""
    timetable, predicted = schedule.timetable(), Prediction(schedule)
    maintenance = Maintenance.objects.on().first() if schedule.pk else None
    held = TimetableWarning(code="maintenance", text=_("Held by maintenance mode."))
    for at in instants:
        if why := schedule.excluded(at):
            yield UpcomingRun(scheduled_at=at, due_at=at, excluded=why)
        else:
            due_at, marks = predicted.due_at(at), timetable_warnings(timetable, at)
            if maintenance and maintenance.holds(due_at):
                marks.append(held)
            yield UpcomingRun(scheduled_at=at, due_at=due_at, marks=tuple(marks))


def describe_pause(schedule: Schedule) -> str:
    """Return a notice that the schedule is paused, saying whether it resumes by itself."""
    if resumes_at(schedule):
        return _("The schedule is paused. The times shown are those after it resumes.")
    return _("The schedule is paused: nothing runs until it is resumed.")


def describe_pause_policy(schedule: Schedule) -> str:
    """Describe what happens to the runs that are missed while the schedule is paused."""
    if not schedule.workload.has_times:
        return _("The task can still be enqueued during a pause.")
    if schedule.on_resume == Schedule.OnResume.MISFIRE:
        message = _("Runs missed while paused follow the misfire policy on resume: %s.")
        return message % schedule.get_misfire_display()
    return _("Runs missed while paused are skipped.")


def describe_unserved_queue(queue: str, count: int) -> str:
    """Describe a queue that has ``count`` active schedules but no node."""
    message = ngettext(
        "no node serves the queue %(queue)s, so %(count)d active schedule does not run",
        "no node serves the queue %(queue)s, so %(count)d active schedules do not run",
        count,
    )
    return message % {"queue": queue, "count": count}
