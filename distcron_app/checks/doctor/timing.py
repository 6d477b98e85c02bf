"""Health checks for periods that do not fit each other: leases, grace periods and the trigger.

The "trigger" is the cron entry or platform timer that starts ``runscheduler --once``.
"""

import functools
import itertools
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.database.instants import database_now
from distcron_app.errors import TimetableError
from distcron_app.models import TIMETABLE_FIELDS, Schedule, ScheduleQuerySet
from distcron_app.models.timetables import timetable_of
from distcron_app.queries.findings import Finding
from distcron_app.queries.scheduling.dropped_work import list_keys

# The longest interval between a node's sweeps for dead nodes.
_SWEEP_SECONDS = 3.0
# How many upcoming scheduled times are searched for a gap that is shorter than the trigger's
# interval. This many include the gap from one hour's last minute to the next hour, or from one
# day's last hour to the next day.
_SAMPLE_SIZE = 62
# Daylight saving time shortens a day by up to this many seconds. _is_frequent() allows for that, so
# that a daily schedule does not count as more frequent than a daily trigger.
_DST_SECONDS = 3600
_DAY_SECONDS = 86_400
_NO_END = datetime.max.replace(tzinfo=UTC)


def evaluate_timing(config: Config) -> Finding:
    """Warn if failover after a node crash can take longer than the misfire grace period."""
    params = {
        "ttl": config.lock_ttl_seconds,
        "lease": config.node_lease_seconds,
        "heartbeat": config.heartbeat_seconds,
        "grace": config.misfire_grace_seconds,
        "takeover": max(config.lock_ttl_seconds, config.node_lease_seconds) + _SWEEP_SECONDS,
    }
    text = _("lock TTL %(ttl)g s, node lease %(lease)g s, heartbeat %(heartbeat)g s") % params
    if params["takeover"] <= config.misfire_grace_seconds:
        return Finding.ok("timing.takeover", text)
    return Finding.warning(
        "timing.takeover",
        text + ", " + _("misfire grace period %(grace)g s") % params,
        consequence=_(
            "Failover after a crash can take up to %(takeover)g s, long enough to cause a misfire."
        )
        % params,
        fix=_(
            "Decrease LOCK_TTL_SECONDS and NODE_LEASE_SECONDS, or increase MISFIRE_GRACE_SECONDS."
        ),
    )


def check_trigger(config: Config) -> Iterator[Finding]:
    """Warn about schedules that are more frequent than the trigger, or expire before it."""
    seconds = config.trigger_interval_seconds
    if not seconds:
        return
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE).order_by("key")
    frequent = _more_frequent(active, seconds)
    expiring = active.filter(start_deadline_seconds__lt=seconds).values_list("key", flat=True)
    if frequent:
        text = _("more frequent than the trigger, which comes every %(seconds)d s: %(keys)s")
        yield Finding.warning(
            "timing.trigger",
            text % {"seconds": seconds, "keys": list_keys(frequent)},
            consequence=_("Several runs start together at each trigger, and may overlap."),
            fix=_("Trigger more often, run these schedules less often, or keep a node running."),
        )
    if expiring:
        text = _("start deadline shorter than the trigger's %(seconds)d s: %(keys)s")
        yield Finding.warning(
            "timing.deadline",
            text % {"seconds": seconds, "keys": list_keys(expiring)},
            consequence=_("A run that is due between two triggers may expire before it starts."),
            fix=_("Trigger more often, or increase the start deadline."),
        )
    if not (frequent or expiring):
        yield Finding.ok("timing.trigger", _("trigger every %d s") % seconds)


def _more_frequent(schedules: ScheduleQuerySet, seconds: int) -> list[str]:
    """Return the keys of the schedules that can be due twice between two starts of a node."""
    is_frequent = functools.cache(functools.partial(_is_frequent, seconds, database_now()))
    rows = schedules.values_list("key", *TIMETABLE_FIELDS).iterator()
    return [key for key, *columns in rows if is_frequent(tuple(columns))]


def _is_frequent(seconds: int, now: datetime, columns: tuple[Any, ...]) -> bool:
    try:
        times = list(timetable_of(columns, None, "").between(now, _NO_END, limit=_SAMPLE_SIZE))
    except TimetableError:
        return False  # Another check reports the schedule as invalid.
    limit = min(seconds, _DAY_SECONDS - _DST_SECONDS)
    return any((b - a).total_seconds() < limit for a, b in itertools.pairwise(times))
