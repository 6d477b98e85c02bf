"""The schedule options: the manual's defaults, and the values that scenarios give them.

A test requires each editable field of ``Schedule`` to vary in scenarios, or to be in ``EXEMPT``.
"""

import os
import random
from collections.abc import Callable, Collection
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from tests.integration.scenarios.times import DST_ZONE, EPOCH, HOLIDAYS, MINUTE, Cron, Dates
lazy from tests.integration.scenarios.values import Schedule

# A separate database refuses transactional delivery. Two values keep each seed's other choices.
IS_SEPARATE = os.environ.get("TEST_SEPARATE_DATABASE") == "1"
DELIVERIES = ("at_least_once", "at_least_once" if IS_SEPARATE else "transactional")

EXEMPT = {
    "Has a choice that is refused.": ("delivery",) if IS_SEPARATE else (),
    "Only describes the schedule.": ("key", "name", "notes", "owner", "tags", "runbook_url"),
    "Is written by the steps that pause and resume.": (
        *("state", "state_reason", "state_by", "state_at", "paused_until"),
    ),
    "Applies to the process of a run that has started.": (
        *("isolation", "memory_limit_mb", "kill_grace_seconds", "fail_on_logged_error"),
    ),
    "Applies to runs that have ended.": ("keep_days", "keep_succeeded", "keep_failed", "notify_on"),
    "Selects lock servers. Scenarios vary whether the nodes' one level is strict.": ("lock_level",),
}


class Option(NamedTuple):
    default: Any
    # A timedelta counts from the creation of the schedule.
    values: tuple[Any, ...]
    # Whether it makes sense, given the timing and the options before it.
    applies: Callable[[Schedule], object] = lambda _schedule: True
    # How often it is set where it applies, unless the scenario favours its subject.
    chance: float = 0.1


def _is_timed(schedule: Schedule) -> bool:
    return schedule.when is not None


def _repeats(schedule: Schedule) -> bool:
    return _is_timed(schedule) and not schedule.is_one_off


def _is_interval(schedule: Schedule) -> bool:
    return isinstance(schedule.when, timedelta)


def _is_local(schedule: Schedule) -> bool:
    return isinstance(schedule.when, Cron | Dates)


def _has(*names: str) -> Callable[[Schedule], bool]:
    return lambda schedule: any(name in schedule.options for name in names)


def _is(name: str, value: str) -> Callable[[Schedule], bool]:
    return lambda schedule: schedule[name] == value


_retries = _has("max_attempts")
SUBJECTS = {
    "times": {
        "interval_anchor": Option(EPOCH, (EPOCH + 2 * MINUTE,), _is_interval),
        "timezone": Option("UTC", (DST_ZONE,), _is_local, 0.8),
        "gap": Option("shift", ("skip",), _has("timezone"), 0.5),
        "fold": Option("first", ("second", "both"), _has("timezone"), 0.6),
        "calendar": Option(None, tuple(HOLIDAYS), _repeats),
        "calendar_action": Option("skip", ("next", "previous"), _has("calendar"), 0.4),
        "starts_at": Option(None, (7 * MINUTE, 9 * MINUTE), _repeats),
        "ends_at": Option(None, (19 * MINUTE, 32 * MINUTE), _repeats),
    },
    "limit": {"max_runs": Option(None, (1, 2, 2, 3, 3), _repeats, 0.15)},
    "jitter": {
        "spread_seconds": Option(0, (5, 5, 5, 90, 600), chance=0.25),
        "spread_by": Option("hashed", ("random",), _has("spread_seconds"), 0.3),
        # Without a key, the delay would depend on the schedule's id, and not only on the seed.
        "spread_key": Option("", ("scenario", "other"), _has("spread_seconds"), 1),
    },
    "overlap": {
        "overlap": Option(
            "skip", ("skip", "queue_one", "queue_all", "replace", "replace", "allow"), chance=0.6
        ),
        "max_queued": Option(100, (1, 2), _is("overlap", "queue_all"), 0.5),
    },
    "concurrency": {"max_active": Option(None, (1, 2, 2))},
    "keys": {
        "concurrency_key": Option("", ("shared", "shared", "number-{number}"), _is_timed, 0.05),
        "priority": Option(0, (-5, 5, 10)),
    },
    "queues": {"queue": Option("default", ("reports",))},
    "missed runs": {
        "misfire": Option("run_latest", ("run_all", "run_all", "skip"), _is_timed, 0.7),
        "misfire_grace_seconds": Option(30, (3, 200, 400), _is_timed),
        "catchup_window_seconds": Option(None, (900, 1500), _is_timed, 0.6),
        "catchup_max": Option(100, (1, 2), _is("misfire", "run_all")),
        "catchup_per_minute": Option(None, (1, 4), _is("misfire", "run_all")),
    },
    "deadline": {"start_deadline_seconds": Option(None, (185, 425), chance=0.15)},
    "retries": {
        "max_attempts": Option(1, (2, 2, 3, 4), chance=0.4),
        "backoff": Option("exponential", ("fixed", "list"), _retries, 0.6),
        "backoff_delays": Option([10], ([95], [425], [425]), _retries, 0.9),
        "backoff_longest_seconds": Option(3600, (130,), _is("backoff", "exponential")),
        "backoff_jitter": Option("full", ("none", "none", "equal"), _retries, 0.8),
    },
    "errors": {
        "retry_on": Option([], ([OSError], [LookupError]), _retries),
        "give_up_on": Option([], ([LookupError],), _retries),
        "retry_stops_at_next": Option(False, (True,), _retries),
    },
    "timeouts": {
        "run_timeout_seconds": Option(None, (100, 350), chance=0.05),
        "total_timeout_seconds": Option(None, (200, 500), chance=0.05),
        "retry_on_timeout": Option(
            False, (True,), _has("run_timeout_seconds", "total_timeout_seconds"), 0.5
        ),
    },
    "recovery": {
        "delivery": Option("at_most_once", DELIVERIES, chance=0.5),
        "max_recoveries": Option(1, (0, 2), _has("delivery")),
    },
    "pauses": {
        "on_resume": Option("from_now", ("misfire",), _is_timed, 0.4),
        "auto_pause_after": Option(None, (1, 2)),
        "auto_pause_minutes": Option(None, (3, 13), _has("auto_pause_after"), 0.6),
    },
    "alerts": {
        "alert_after": Option(1, (1, 2, 2, 3), chance=0.2),
        "notify": Option(
            "",
            ("", "team@example.com hook", "ops@example.com team@example.com", "hook"),
            chance=0.25,
        ),
    },
}
OPTIONS = {name: option for options in SUBJECTS.values() for name, option in options.items()}

# The subjects whose options a task can have, and those of its options that are fixed.
_TASK_SUBJECTS = ("concurrency", "retries", "errors", "timeouts", "recovery", "alerts")
TASK_DEFAULTS = {"overlap": "allow", "environments": "*", "arguments": {"number": 0}}


def choose(
    schedule: Schedule, rng: random.Random, favoured: Collection[str], now: datetime
) -> None:
    """Give a new schedule random options, more of them in the ``favoured`` subjects."""
    chosen = schedule.options
    for subject, options in SUBJECTS.items():
        for name, option in options.items():
            chance = max(option.chance, 0.7 * (subject in favoured))
            if option.applies(schedule) and rng.random() < chance:
                value = rng.choice(option.values)
                chosen[name] = now + value if isinstance(value, timedelta) else value
    if schedule["backoff"] == "list":
        chosen["backoff_delays"] = [*schedule["backoff_delays"], 35]
    if _is_interval(schedule) and schedule["calendar"]:
        # Next to a holiday the default can be a day, and such a catch-up is slow.
        chosen.setdefault("catchup_window_seconds", 1500)
    if schedule["retry_stops_at_next"] or schedule["total_timeout_seconds"]:
        # Otherwise chance would decide whether there is a retry.
        chosen["backoff_jitter"] = "none"


def choose_for_task(task: Schedule, rng: random.Random, concurrency_key: str) -> None:
    """Give a task a random policy."""
    choose(task, rng, rng.sample(_TASK_SUBJECTS, 2), EPOCH)
    allowed = {name for subject in _TASK_SUBJECTS for name in SUBJECTS[subject]}
    allowed = {"job", *allowed} - {"retry_stops_at_next"}
    policy = {name: value for name, value in task.options.items() if name in allowed}
    task.options = policy | TASK_DEFAULTS | {"concurrency_key": concurrency_key}
