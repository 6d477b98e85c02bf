"""Health checks for schedules that ``runscheduler --once`` is started too rarely for.

The "trigger" is the cron entry or platform timer that starts it.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.database.instants import database_now
from distcron_app.errors import TimetableError
from distcron_app.models import TIMETABLE_FIELDS, Schedule, ScheduleQuerySet
from distcron_app.models.timetables import timetable_of
from distcron_app.queries.findings import OK, WARNING, Finding
from distcron_app.queries.scheduling.dropped_work import list_keys
from distcron_app.timetable.kinds import Timetable
from distcron_app.timetable.rules import first_after

# How many upcoming scheduled times are searched for a gap that is shorter than the trigger's
# interval. This many include the gap from one hour's last minute to the next hour, or from one
# day's last hour to the next day.
_SAMPLE_SIZE = 62
# Daylight saving time shortens a day by up to this many seconds. _is_frequent() allows for that, so
# that a daily schedule does not count as more frequent than a daily trigger.
_DST_SECONDS = 3600
_DAY_SECONDS = 86_400


def check_trigger(config: Config) -> list[Finding]:
    """Warn about schedules that are more frequent than the trigger, or expire before it."""
    seconds = config.trigger_interval_seconds
    if not seconds:
        return []
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE).order_by("key")
    frequent = _more_frequent(active, seconds)
    expiring = active.filter(start_deadline_seconds__lt=seconds).values_list("key", flat=True)
    findings = [*_too_frequent(frequent, seconds), *_expiring(list(expiring), seconds)]
    passed = Finding(code="timing.trigger", level=OK, text=_("trigger every %d s") % seconds)
    return findings or [passed]


def _more_frequent(schedules: ScheduleQuerySet, seconds: int) -> list[str]:
    """Return the keys of the schedules that can be due twice between two starts of a node."""
    is_frequent = functools.cache(functools.partial(_is_frequent, seconds, database_now()))
    rows = schedules.values_list("key", *TIMETABLE_FIELDS).iterator()
    return [key for key, *columns in rows if is_frequent(tuple(columns))]


def _is_frequent(seconds: int, now: datetime, columns: tuple[Any, ...]) -> bool:
    try:
        times = list(itertools.islice(_times(timetable_of(columns, None, ""), now), _SAMPLE_SIZE))
    except TimetableError:
        return False  # Another check reports the schedule as invalid.
    limit = min(seconds, _DAY_SECONDS - _DST_SECONDS)
    return any((b - a).total_seconds() < limit for a, b in itertools.pairwise(times))


def _times(rule: Timetable, after: datetime) -> Iterator[datetime]:
    while (at := first_after(rule, after)) is not None:
        yield (after := at)


def _too_frequent(keys: Sequence[str], seconds: int) -> Iterator[Finding]:
    if keys:
        text = _("more frequent than the trigger, which comes every %(seconds)d s: %(keys)s")
        yield Finding(
            code="timing.trigger",
            level=WARNING,
            text=text % {"seconds": seconds, "keys": list_keys(keys)},
            consequence=_("Several runs start together at each trigger, and may overlap."),
            fix=_("Trigger more often, run these schedules less often, or keep a node running."),
        )


def _expiring(keys: Sequence[str], seconds: int) -> Iterator[Finding]:
    if keys:
        text = _("start deadline shorter than the trigger's %(seconds)d s: %(keys)s")
        yield Finding(
            code="timing.deadline",
            level=WARNING,
            text=text % {"seconds": seconds, "keys": list_keys(keys)},
            consequence=_("A run that is due between two triggers may expire before it starts."),
            fix=_("Trigger more often, or increase the start deadline."),
        )
