"""Validate and describe a cron expression that is not stored yet. Makes no query."""

import dataclasses
import functools
import heapq
import itertools
import operator
from datetime import UTC, datetime, timedelta, tzinfo

from django.core.exceptions import ValidationError
from django.utils import timezone as django_timezone
from django.utils.translation import gettext as _

from distcron_app.clock import utc_now
from distcron_app.errors import TimetableError
from distcron_app.jobs.conversion import short_repr
from distcron_app.models import Schedule
from distcron_app.timetable.kinds import Cron, parts
from distcron_app.timetable.limits import MAX_CRON_INPUT, MAX_CRON_TEXT
from distcron_app.timetable.text.warnings import dst_warning, spelling_warnings, timetable_warnings
from distcron_app.timetable.walk import DAY_MINUTES
from distcron_app.timetable.zones import zone

_MAX_COUNT = 1000
_END_OF_TIME = datetime.max.replace(tzinfo=UTC)
# The days that has_shorter_gap() examines, as day numbers since 1970. Dates and weekdays repeat
# after 28 years. The 29th year is included to cover the gap across the end of the cycle.
_CALENDAR_CYCLE = range(29 * 366)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Preview:
    """What a cron expression means. The texts are in the active language."""

    description: str
    # The next scheduled times, in the expression's time zone.
    times: tuple[datetime, ...]
    # Ways in which the expression may not do what its author expects.
    warnings: tuple[str, ...]


def preview(
    expression: str,
    *,
    timezone: str | tzinfo | None = None,
    count: int = 5,
    after: datetime | None = None,
) -> Preview:
    """Describe a cron expression, with its next ``count`` times after ``after`` or now.

    ``timezone`` defaults to the project's, and also applies to a naive ``after``. Raise
    ValidationError for the field ``cron`` or ``timezone``, and ValueError for a bad ``count``.
    """
    if not isinstance(count, int) or not 0 <= count <= _MAX_COUNT:
        raise ValueError(f"preview(): count must be from 0 to {_MAX_COUNT}, got {count!r}.")
    schedule = unsaved_schedule(expression, timezone)
    tz = zone(schedule.timezone)
    start = after or utc_now()
    start = (start if django_timezone.is_aware(start) else start.replace(tzinfo=tz)).astimezone(UTC)
    timetable = schedule.timetable()
    # Merge the times of the individual lines here, because the combined timetable would search
    # every line again for each time.
    merged = heapq.merge(*(rule.between(start, _END_OF_TIME) for rule in parts(timetable)))
    times = [at for at, _equal in itertools.islice(itertools.groupby(merged), count)]
    general = [*spelling_warnings(expression), *timetable_warnings(timetable, after=start)]
    texts = [*(each.text for each in general), *(dst_warning(timetable, at) for at in times)]
    return Preview(
        description=schedule.in_words(),
        times=tuple(at.astimezone(tz) for at in times),
        warnings=tuple(dict.fromkeys(filter(None, texts))),
    )


def unsaved_schedule(expression: str, timezone: str | tzinfo | None = None) -> Schedule:
    """Return a schedule with this timing. Raise ValidationError by field, as saving it would."""
    if not isinstance(expression, str):
        message = _("Expected text, got %s. Put it in quotes.") % short_repr(expression)
        raise ValidationError({"cron": ValidationError(message, code="invalid")})
    if len(expression) > MAX_CRON_INPUT:
        message = _("The text is too long (%(length)d characters, at most %(limit)d).")
        message %= {"length": len(expression), "limit": MAX_CRON_TEXT}
        raise ValidationError({"cron": ValidationError(message, code="invalid")})
    schedule = Schedule(kind=Schedule.Kind.CRON, cron=expression)
    if timezone is not None:
        schedule.timezone = str(timezone)
    schedule.normalize_timing()
    try:
        schedule.timetable()
    except TimetableError as error:
        problem = ValidationError(str(error.cron_only), code="invalid")
        raise ValidationError({error.field: problem}) from None
    return schedule


def has_shorter_gap(schedule: Schedule, limit: timedelta) -> bool:
    """Return whether two times of a cron schedule are ever less than ``limit`` apart.

    The times of all its cron lines are compared together, as local wall-clock times.
    """
    rules = [part.rule for part in parts(schedule.timetable()) if isinstance(part, Cron)]
    minutes = -(-limit // timedelta(minutes=1))
    previous, seen = -minutes, set()
    for day in _CALENDAR_CYCLE:
        times = functools.reduce(operator.or_, (rule.day_times(day) for rule in rules))
        if not times:
            continue
        if times not in seen:
            seen.add(times)
            if any(times & times >> gap for gap in range(1, min(minutes, DAY_MINUTES))):
                return True
        if day * DAY_MINUTES + (times & -times).bit_length() - previous < minutes:
            return True
        previous = day * DAY_MINUTES + times.bit_length()
    return False
