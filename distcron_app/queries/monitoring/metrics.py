"""Prometheus metrics for nodes, schedules, runs and locks.

No query grows with the run history: counts come from ``totals``, and each schedule's latest runs
from an index. Counters never decrease when nodes die or totals are merged; they only reset with a
new database.
"""

import dataclasses
import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from itertools import accumulate, islice
from typing import Any

from django.db.models import Count, OuterRef, Q, Sum

from distcron_app.errors import TimetableError
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.lifecycle.nodes import computed_state
from distcron_app.models import LAG_BUCKETS, Node, Run, RunTotal, Schedule
from distcron_app.models.failing import latest_outcome, unacknowledged_failures
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.history.runs import newest_runs
from distcron_app.queries.history.statistics import count_consecutive_failures
from distcron_app.queries.locks.types import EXPIRES, HEALTHY, STUCK, LockReport
from distcron_app.queries.monitoring.health import Health
from distcron_app.queries.monitoring.run_counts import (
    DURATION_BOUNDS,
    OUTCOMES,
    Counts,
    OutcomeCounts,
    count_outcomes,
)
from distcron_app.queries.monitoring.tasks import TaskLoad, read_task_loads

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
# The label for schedules without their own series. It cannot clash with a schedule key.
REST = "(rest)"
_NODE_STATES = ("alive", "suspect", "draining", "dead")
_VERDICTS = (HEALTHY, EXPIRES, STUCK)
# The per-schedule gauges cover at most this many active schedules. Those with the lowest priority,
# and then the newest, are left out.
_MAX_SCHEDULES = 2_000
_MAX_STREAK = 20  # Longer failure streaks are reported as this number.
# How many scheduled times to examine when looking for those that are not holidays.
_MAX_EXCLUDED_TIMES = 400
_TASK_GAUGES = {
    "waiting": "Runs that are due and have not started.",
    "deferred": "Runs that wait for their run_after or their next attempt.",
    "oldest_wait_seconds": "How long the oldest waiting run has been due.",
    "running": "Runs that have started and not ended.",
    "failing": "1 if the task's latest run failed or was lost in the last 24 hours.",
    "paused": "1 if the task is paused.",
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Family:
    """A metric family. Each sample is (name suffix, labels, value)."""

    name: str
    kind: str
    text: str
    samples: Sequence[tuple[str, Mapping[str, str], float]]

    @classmethod
    def gauge(cls, name: str, text: str, value: float) -> Family:
        """Return a gauge without labels."""
        return cls(name=name, kind="gauge", text=text, samples=[("", {}, value)])

    @classmethod
    def by(cls, label: str, name: str, text: str, values: Mapping[str, float]) -> Family:
        """Return a gauge with a sample for each value of one label."""
        samples = [("", {label: key}, value) for key, value in values.items()]
        return cls(name=name, kind="gauge", text=text, samples=samples)

    @classmethod
    def histogram(
        cls,
        name: str,
        text: str,
        bounds: Iterable[float],
        counts: Counts,
        sum_: float | None = None,
    ) -> Family:
        """Return a histogram. ``counts`` are cumulative, and the last one has no bound."""
        buckets = zip([*map(str, bounds), "+Inf"], counts, strict=True)
        samples: list[Any] = [("_bucket", {"le": le}, count) for le, count in buckets]
        if sum_ is not None:
            samples.append(("_sum", {}, sum_))
        samples.append(("_count", {}, counts[-1]))
        return cls(name=name, kind="histogram", text=text, samples=samples)

    def lines(self) -> Iterator[str]:
        """Yield the lines of the text format; none for a metric without a sample."""
        if not self.samples:
            return
        yield f"# HELP {self.name} {_escaped(self.text)}"
        yield f"# TYPE {self.name} {self.kind}"
        for suffix, labels, value in self.samples:
            inner = ",".join(f'{key}="{_quoted(text)}"' for key, text in labels.items())
            yield f"{self.name}{suffix}{f'{{{inner}}}' if inner else ''} {_number(value)}"


def exposition(families: Iterable[Family]) -> str:
    """Return the families in Prometheus' text format, version 0.0.4.

    >>> print(exposition([Family.by("level", "up", "Whether.", {'a"b': 1.0})]), end="")
    # HELP up Whether.
    # TYPE up gauge
    up{level="a\\"b"} 1
    """
    return "".join(f"{line}\n" for family in families for line in family.lines())


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace("\n", "\\n")


def _quoted(text: str) -> str:
    return _escaped(text).replace('"', '\\"')


def _number(value: float) -> str:
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    return str(int(value)) if value == int(value) else repr(float(value))


def counter_families(max_schedules: int) -> Iterator[Family]:
    """Yield the counters, with separate series for up to ``max_schedules``. Three queries.

    Do not cache the result: with several web processes, a stale value could be lower than the last
    one scraped, which Prometheus treats as a reset.
    """
    lags = [f"lag_{number}" for number in range(LAG_BUCKETS)]
    # Daily totals are never pruned, so their sum never decreases. Read all sums in one statement,
    # because another process may be merging rows.
    days = RunTotal.objects.filter(period=RunTotal.Period.DAY)
    sums = days.aggregate(**{f"{name}_sum": Sum(name) for name in (*OUTCOMES, *lags)})
    counts = {name: sums[f"{name}_sum"] or 0 for name in (*OUTCOMES, *lags)}
    outcomes = count_outcomes([counts[outcome] for outcome in OUTCOMES], max_schedules)
    yield from _outcome_counters(outcomes)
    durations = outcomes.durations
    yield Family.histogram(
        "distcron_run_duration_seconds",
        "Run duration, for schedules that have their own series.",
        DURATION_BOUNDS,
        [*durations.within, durations.count],
        durations.seconds,
    )
    yield Family.histogram(
        "distcron_start_lag_seconds",
        "Start delay: the time from due to started. No sum is recorded.",
        [2**number / 1000 for number in range(LAG_BUCKETS - 1)],
        list(accumulate(counts[name] for name in lags)),
    )
    losses = Node.objects.filter(state__in=Node.MEMBER_STATES).order_by().values_list("name")
    yield Family(
        name="distcron_lease_lost_total",
        kind="counter",
        text="Runs that lost their lock while they ran, by node since it started.",
        samples=[("", {"node": name}, lost) for name, lost in losses.annotate(Sum("leases_lost"))],
    )


def _outcome_counters(outcomes: OutcomeCounts) -> Iterator[Family]:
    """Yield the numbers and the total duration of runs, by schedule and by task."""
    counts, seconds = {**outcomes.schedules, REST: outcomes.rest}, outcomes.seconds
    schedules = {key: key for key in counts if key not in outcomes.tasks}
    for label, runs_name, seconds_name, names in (
        ("schedule", "distcron_runs_total", "distcron_run_seconds_total", schedules),
        ("task", "distcron_task_runs_total", "distcron_task_run_seconds_total", outcomes.tasks),
    ):
        yield Family(
            name=runs_name,
            kind="counter",
            text=f"Runs that ended, by {label} and outcome.",
            samples=[
                ("", {label: name, "outcome": outcome}, count)
                for key, name in names.items()
                for outcome, count in zip(OUTCOMES, counts[key], strict=True)
            ],
        )
        yield Family(
            name=seconds_name,
            kind="counter",
            text=f"Total run duration, by {label}.",
            samples=[("", {label: names[key]}, seconds[key]) for key in names if key in seconds],
        )


def gauge_families(members: Membership, max_schedules: int) -> list[Family]:
    """Return the node and schedule gauges, with separate series for up to ``max_schedules``.

    Four queries, plus two for every 400 failing schedules.
    """
    return [
        *_nodes(members),
        *_schedules(members.now),
        *_per_schedule(max_schedules),
    ]


def health_families(health: Health) -> list[Family]:
    """Return the result of the health checks."""
    return [
        Family.gauge("distcron_healthy", "1 if every health check passes.", health.is_healthy),
        Family.by(
            "check",
            "distcron_health_problems",
            "Problems found by each health check.",
            health.checks,
        ),
        Family.gauge(
            "distcron_schedules_overdue",
            "Schedules that have been due and unclaimed for longer than MISFIRE_GRACE_SECONDS.",
            len(health.verdicts.late),
        ),
        Family.gauge(
            "distcron_schedules_unsynced",
            "Blocked schedules that the running code defines. To fix them, run schedulerctl sync.",
            len(health.verdicts.unsynced_keys),
        ),
    ]


def task_families(now: datetime, health: Health) -> list[Family]:
    """Return the gauges of each task. There is no query if the project has no tasks."""
    tasks = list(Schedule.objects.here().in_use(TASKS).order_by("name").only("name", "state"))
    if not tasks:
        return []
    loads = read_task_loads(now)
    values = defaultdict[str, dict[str, float]](dict)
    for task in tasks:
        load = loads.get(task.pk, TaskLoad())
        values["waiting"][task.name] = load.waiting
        values["deferred"][task.name] = load.deferred
        values["oldest_wait_seconds"][task.name] = (now - (load.oldest_at or now)).total_seconds()
        values["running"][task.name] = load.running
        values["failing"][task.name] = task.pk in health.failing
        values["paused"][task.name] = task.state == Schedule.State.PAUSED
    return [
        Family.by("task", f"distcron_task_{name}", text, values[name])
        for name, text in _TASK_GAUGES.items()
    ]


def _nodes(members: Membership) -> Iterator[Family]:
    nodes = (*members.alive, *members.silent)
    states = [computed_state(node, members.now) for node in nodes]
    counts = {state: states.count(state) for state in _NODE_STATES}
    if members.is_triggered or members.sleeping:
        counts["waiting"] = sum(node not in members.alive for node in members.waiting)
    yield Family.by(
        "state",
        "distcron_nodes",
        "Registered nodes by state. A dead node is counted until its runs are recovered.",
        counts,
    )
    yield Family.gauge("distcron_node_pauses", "Node names that are paused.", len(members.pauses))
    yield Family.gauge(
        "distcron_slots", "Runs of schedules that all nodes can execute at once.", members.slots
    )
    yield Family.gauge("distcron_runs_running", "Running jobs on all nodes.", members.running)
    yield Family.gauge(
        "distcron_maintenance",
        "1 if maintenance mode is on.",
        members.maintenance is not None,
    )
    yield Family.by(
        "release",
        "distcron_release_nodes",
        "Live nodes by project release.",
        Counter(node.software for node in (*members.alive, *members.sleeping)),
    )
    heartbeats: dict[str, float] = {}
    lags: dict[str, float] = {}
    offsets: dict[str, float] = {}
    # If several nodes share a name, report the worst value.
    for node in nodes:
        beat = node.heartbeat_at.timestamp()
        heartbeats[node.name] = min(heartbeats.get(node.name, beat), beat)
        lags[node.name] = max(lags.get(node.name, 0.0), node.tick_lag_ms / 1000)
        offsets[node.name] = max(offsets.get(node.name, 0.0), node.clock_offset_ms / 1000, key=abs)
    yield Family.by(
        "node",
        "distcron_node_heartbeat_timestamp_seconds",
        "Time of the node's last heartbeat.",
        heartbeats,
    )
    yield Family.by(
        "node",
        "distcron_node_tick_lag_seconds",
        "Delay from due to claimed in the node's last poll.",
        lags,
    )
    yield Family.by(
        "node",
        "distcron_node_clock_offset_seconds",
        "How far the node's clock is ahead of the database's.",
        offsets,
    )


def _schedules(now: datetime) -> Iterator[Family]:
    active = Q(state=Schedule.State.ACTIVE)
    states = {f"in_{state}": Count("pk", filter=Q(state=state)) for state in Schedule.State.values}
    counts = (
        Schedule.objects.here()
        .of(SCHEDULES)
        .aggregate(
            **states,
            due=Count("pk", filter=active & Q(next_run_at__lte=now)),
        )
    )
    yield Family.by(
        "state",
        "distcron_schedules",
        "Schedules by state.",
        {state: counts[f"in_{state}"] for state in Schedule.State.values},
    )
    yield Family.gauge(
        "distcron_schedules_due", "Schedules that are due and unclaimed.", counts["due"]
    )


def _per_schedule(limit: int) -> Iterator[Family]:
    """Yield per-schedule gauges. Schedules beyond ``limit`` share a series with the worst value."""
    succeeded = Run.objects.filter(schedule=OuterRef("pk"), state=Run.State.SUCCEEDED)
    active = Schedule.objects.here().of(SCHEDULES).filter(state=Schedule.State.ACTIVE)
    rows = active.select_related("calendar").annotate(
        succeeded_at=succeeded.last_finished("finished_at"),
        last_outcome_id=latest_outcome(Run, OuterRef("pk")),
    )
    schedules: list[Any] = list(rows.order_by("-priority", "pk")[:_MAX_SCHEDULES])
    labels = {
        schedule.pk: schedule.key if rank < limit else REST
        for rank, schedule in enumerate(schedules)
    }
    successes = ((labels[schedule.pk], schedule.succeeded_at) for schedule in schedules)
    silences = (
        (labels[schedule.pk], _silent_from(schedule, schedule.succeeded_at))
        for schedule in schedules
    )
    yield Family.by(
        "schedule",
        "distcron_schedule_last_success_timestamp_seconds",
        "End time of the latest retained successful run.",
        _earliest(successes),
    )
    yield Family.by(
        "schedule",
        "distcron_schedule_silent_timestamp_seconds",
        "The second scheduled time after the last success.",
        _earliest(silences),
    )
    streaks = dict.fromkeys(labels.values(), 0)
    for pk, count in _streaks([schedule.last_outcome_id for schedule in schedules]):
        streaks[labels[pk]] = max(streaks[labels[pk]], count)
    yield Family.by(
        "schedule",
        "distcron_schedule_failures_in_a_row",
        f"Runs that failed or were lost since one succeeded, up to {_MAX_STREAK}; 0 if silenced.",
        streaks,
    )


def _earliest(times: Iterable[tuple[str, datetime | None]]) -> dict[str, float]:
    values: dict[str, float] = {}
    for label, at in times:
        if at is not None:
            values[label] = min(values.get(label, math.inf), at.timestamp())
    return values


def _silent_from(schedule: Schedule, succeeded_at: datetime | None) -> datetime | None:
    """Return the time from which a schedule without a new success counts as silent, or None.

    That is the second scheduled time after the last success, by which the run for the first should
    have succeeded. Counting restarts when the schedule is edited or resumed, and leaves out
    holidays.
    """
    since = (succeeded_at, schedule.created_at, schedule.planned_from, schedule.state_at)
    start = max(at for at in since if at is not None)
    try:
        expected = (at for at in _times_after(schedule, start) if not schedule.excluded(at))
        return next(islice(expected, 1, None), None)
    except TimetableError:
        return None


def _times_after(schedule: Schedule, start: datetime) -> Iterator[datetime]:
    at = schedule.first_after(start)
    for _number in range(_MAX_EXCLUDED_TIMES):
        if at is None:
            return
        yield at
        at = schedule.first_after(at)


def _streaks(outcomes: Iterable[int | None]) -> Iterator[tuple[int, int]]:
    """Yield (schedule id, consecutive failures), given the ids of the latest outcomes."""
    last = Run.objects.filter(pk__in=[pk for pk in outcomes if pk is not None])
    failed = unacknowledged_failures(last).order_by()
    failing = [pk for pk in failed.values_list("schedule", flat=True) if pk is not None]
    for pk, runs in newest_runs(failing, _MAX_STREAK).items():
        # Report at least 1, because newer skipped runs may have pushed the failure out of the runs
        # that were read.
        yield pk, max(1, count_consecutive_failures(runs))


def lock_families(report: LockReport) -> list[Family]:
    """Return the availability of the lock backends and the numbers of held locks."""
    verdicts = [lock.verdict for lock in report.locks]
    return [
        Family.by(
            "level",
            "distcron_lock_level_up",
            "1 if the lock level's backend is available.",
            {level.name: level.answers for level in report.levels},
        ),
        Family.by(
            "level",
            "distcron_lock_level_response_seconds",
            "Response time of the lock level's backend.",
            {
                level.name: level.ping_ms / 1000
                for level in report.levels
                if level.ping_ms is not None
            },
        ),
        Family.by(
            "verdict",
            "distcron_locks",
            "Locks held on the available levels, by status.",
            {verdict: verdicts.count(verdict) for verdict in _VERDICTS},
        ),
    ]
