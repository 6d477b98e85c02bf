"""Periodic housekeeping, which every node performs every few seconds.

It also keeps ``Node.unsynced`` current, because another release may sync at any time. That field
lists the schedules whose definition in this node's code differs from the database.
"""

import dataclasses
import functools
import logging
import random
import threading
from collections.abc import Collection
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.db import models
from django.db.models import OuterRef
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app import lifecycle, signals
from distcron_app.clock import Clock
from distcron_app.conf import Config, Environment, current_environment, get_config
from distcron_app.database.compiled import compiled
from distcron_app.database.connection import connection
from distcron_app.database.instants import database_now
from distcron_app.database.limits import response_deadline
from distcron_app.database.rowlocks import first_unlocked, first_unlocked_of
from distcron_app.errors import PartitionsRefused
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle import Recovered, nodes
from distcron_app.lifecycle.history import partition_pruning, totals
from distcron_app.lifecycle.repairs.recovery import cancel_orphans
from distcron_app.lifecycle.repairs.unknown_jobs import UnknownJobRuns
from distcron_app.lifecycle.unsynced import Entry, find_unsynced
from distcron_app.models import Maintenance, Node, Run, Schedule, ScheduleQuerySet
from distcron_app.models.calendar_changes import forget_changed_calendars
from distcron_app.notifications import scanner
from distcron_app.notifications.notifier import Notifier
from distcron_app.notifications.outbox import prune_notifications
from distcron_app.operations import pauses
from distcron_app.operations.actor import REASON_LENGTH, Actor
from distcron_app.operations.maintenance import expire_maintenance
from distcron_app.operations.pauses import resume
from distcron_app.scheduler.contention import BlockedRows
from distcron_app.scheduler.housekeeping import replanning
from distcron_app.scheduler.housekeeping.replanning import BATCH, ClockRepair, TimeSlices
from distcron_app.scheduler.liveness.partition_guard import RecoveryGate
from distcron_app.scheduler.logging.console import EventLog
from distcron_app.timetable.zones import tzdata_version

logger = logging.getLogger("distcron.maintenance")

SWEEP_SECONDS = 2.0
# Old nodes, totals and notifications are deleted once in this many sweeps.
_CLEANUP_EVERY = 300
# The search for abandoned runs reads all waiting ones. In a project with tasks, of which many may
# be deferred, it is repeated only after this time or on request.
_ABANDONED_SECONDS = 60.0
# A run that this node owns but does not track is recovered only after this time. By then, an
# unconfirmed COMMIT of its claim has either been applied or never will be.
_STRAY_AFTER = timedelta(seconds=10)
# The interval between searches for schedules that were planned with older time zone data. It is
# long because the search reads every schedule. While it finds any, each sweep replans a batch.
_ZONES_SECONDS = 60.0
_PARTITIONS_SECONDS = 600.0
# The most expired pauses that one sweep ends. Resuming this many schedules takes about as long as a
# step of the sweep may (SLICE_SECONDS).
_RESUME_BATCH = 200

_started_maintenance = compiled(Maintenance.objects.started)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SweepResult:
    """The changes made by one sweep, and the requests that it found for this node."""

    dead: tuple[UUID, ...] = ()
    dead_names: dict[UUID, str] = dataclasses.field(default_factory=dict)
    recovered: Recovered = dataclasses.field(default_factory=Recovered)
    invalid: tuple[str, ...] = ()
    # The runs of deleted schedules. Tasks are left out, because the totals do not count them.
    cancelled: int = 0
    expired: int = 0
    resumed: tuple[str, ...] = ()
    paused: tuple[str, ...] = ()
    reactivated: tuple[str, ...] = ()
    replanned: tuple[str, ...] = ()
    maintenance: Maintenance | None = None
    # Whether this node's row is marked as draining.
    is_draining: bool = False
    # Whether the sweep ran out of time and left work for the next one.
    has_backlog: bool = False

    def log_to(self, log: EventLog) -> None:
        for node_id in self.dead:
            log("node_dead", node=node_id, dead_node_name=self.dead_names.get(node_id))
        if self.recovered.requeued or self.recovered.lost:
            log("recovered", requeued=self.recovered.requeued, lost=self.recovered.lost)
        for event, keys in (
            ("invalid", self.invalid),
            ("reactivated", self.reactivated),
            ("replanned", self.replanned),
            ("resumed", self.resumed),
            ("paused", self.paused),
        ):
            for key in keys:
                log(event, schedule=key)


class Sweeper:
    """Declares nodes dead, recovers their runs and plans unplanned schedules.

    It also ends expired pauses, pauses schedules that keep failing, and sends notifications.
    """

    def __init__(self, *, config: Config, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._next_at = 0.0
        self._count = 0
        self._blocked = BlockedRows(clock)
        self._gate = RecoveryGate(config, clock)
        self._reactivator = replanning.Reactivator(config, clock)
        self._clock_repair = ClockRepair(clock)
        self._unknown_jobs = UnknownJobRuns(config, clock)
        self._unsynced = UnsyncedWatch(config, clock)
        self._zones_at = self._abandoned_at = clock.monotonic()
        self._partitions_at = clock.monotonic() + _jittered(_PARTITIONS_SECONDS)
        self._partitions_thread: threading.Thread | None = None
        # By schedule id, the latest failures that were checked for an automatic pause.
        self._checked_failures: dict[int, tuple[Any, ...]] = {}
        self._has_settled = False
        self.notifier = Notifier(config=config, clock=clock)

    @property
    def is_busy(self) -> bool:
        """Return True while notifications or partitions are being processed in the background."""
        thread = self._partitions_thread
        return self.notifier.is_busy or (thread is not None and thread.is_alive())

    def clean_up(self) -> None:
        """Run the cleanup and partition maintenance now, instead of every few minutes."""
        self._partitions_at = 0.0
        self._start_partition_maintenance()
        self._blocked.call("cleanup", _clean_up, None)

    def is_due(self) -> bool:
        return self._clock.monotonic() >= self._next_at

    def is_overdue(self) -> bool:
        """Return whether the sweep was requested, or has been due for a whole interval."""
        return self._clock.monotonic() >= self._next_at + SWEEP_SECONDS

    def postpone(self, seconds: float = SWEEP_SECONDS) -> None:
        """Start the interval until the next sweep. Jitter keeps the nodes' sweeps apart."""
        self._next_at = self._clock.monotonic() + _jittered(seconds)

    def request_sweep(self) -> None:
        """Make the next sweep due now, for example because a schedule was edited."""
        self._next_at = self._abandoned_at = 0.0
        self.notifier.invalidate()

    def clock_stepped(self) -> None:
        """Make the next sweep search for rows that a clock step has left in the future."""
        self._clock_repair.clock_stepped()

    def sweep(
        self,
        node_id: UUID,
        known_runs: Collection[int],
        database_up_seconds: float,
        late_seconds: float = 0.0,
    ) -> SweepResult:
        """Run one sweep. No node is declared dead until the database was up for a whole lease.

        After an outage every heartbeat is stale, and the nodes need time to renew theirs. A shorter
        stall delays them too, so each lease is extended by ``late_seconds``, this node's own delay.
        """
        self.postpone()
        self._count += 1
        # A step that is rejected or runs into a locked row is retried later; the others go ahead.
        step, no_keys = self._blocked.call, tuple[str, ...]()
        dead: list[UUID] = []
        if database_up_seconds >= self._config.node_lease_seconds:
            dead = step("dead", lambda: nodes.declare_dead(round(late_seconds)), dead)
        recovered = step(
            "recover", lambda: lifecycle.recover(self._gate.still_executing), Recovered()
        )
        strays = self.recover_strays(node_id, known_runs)
        cancelled = self._end_abandoned()
        expired = step("expire", lifecycle.expire, 0)
        step("unsynced", lambda: self._unsynced.update(node_id), None)
        step("backfills", lifecycle.finish_backfills, 0)
        is_draining = nodes.is_draining(node_id)
        if self._count % _CLEANUP_EVERY == 0:
            step("cleanup", _clean_up, None)
        self._start_partition_maintenance()
        for dead_id in dead:
            signals.emit(signals.node_dead, node_id=dead_id)
        slices = TimeSlices(self._clock)
        result = SweepResult(
            dead=tuple(dead),
            dead_names=_node_names(dead),
            recovered=recovered + strays,
            cancelled=cancelled,
            expired=expired,
            invalid=step("plan", lambda: replanning.plan_unplanned(slices), no_keys)
            + step("zones", lambda: self._plan_with_newer_zones(slices), no_keys),
            # Pause before resuming, because a pause that is noticed late may already be over.
            paused=self._pause_failing(slices),
            resumed=_resume_expired_pauses(self._blocked, slices),
            replanned=step("clock", self._clock_repair.repair, no_keys),
            # A draining node does not reactivate invalid schedules. It may be the only node that
            # can run them, and it no longer claims, so they would become invalid again.
            reactivated=()
            if is_draining
            else step("invalid", lambda: self._reactivator.reactivate(slices), no_keys),
            maintenance=self._maintenance(),
            is_draining=is_draining,
            has_backlog=slices.has_backlog,
        )
        is_settled = database_up_seconds >= self._config.node_lease_seconds
        # Ping the monitor only after one full lease of uptime, so that a node that keeps restarting
        # does not look healthy. Nor does one that takes no runs during a long drain.
        self._has_settled |= is_settled
        if database_up_seconds:
            # Check for stalls only after a full lease without an outage. Before that, schedules may
            # be overdue merely because the nodes have not caught up yet.
            self.notifier.poll(check_stalls=is_settled, ping=self._has_settled and not is_draining)
        return result

    def recover_strays(self, node_id: UUID, known_runs: Collection[int]) -> Recovered:
        """Recover the runs that the node owns but no longer tracks."""
        return self._blocked.call(
            "strays",
            lambda: lifecycle.recover_untracked(node_id, known_runs, _STRAY_AFTER),
            Recovered(),
        )

    def _maintenance(self) -> Maintenance | None:
        """Return the maintenance mode if it is on, and record its end if it has expired."""
        if not _started_maintenance().exists():
            return None
        mode = Maintenance.objects.on().first()
        if mode is None:
            self._blocked.call("maintenance", expire_maintenance, None)
        return mode

    def _end_abandoned(self) -> int:
        """End the waiting runs whose schedule or job is gone; return the former, without tasks."""
        now, step = self._clock.monotonic(), self._blocked.call
        if now < self._abandoned_at:
            return 0
        cancelled = step("deleted", cancel_orphans, list[Run]())
        was_due = self._unknown_jobs.is_due
        ended_count = step("unknown jobs", self._unknown_jobs.end, 0)
        if was_due and TASKS.is_used and not (cancelled or ended_count):
            self._abandoned_at = now + _ABANDONED_SECONDS
        return sum(run.workload.has_times for run in cancelled)

    def _plan_with_newer_zones(self, slices: TimeSlices) -> tuple[str, ...]:
        """Replan future runs that were computed with older time zone data; return the invalid keys.

        Only a node with newer data does this, so nodes do not undo each other's work.
        """
        now = self._clock.monotonic()
        if now < self._zones_at:
            return ()
        found = _planned_before(tzdata_version(), current_environment())
        if found.exists():
            # Compute the next run from now. Continuing after the last run is not safe, because the
            # runs since planning began may have been pruned.
            return replanning.plan_batch(found.queryset, slices, from_now=True)
        self._zones_at = now + _jittered(_ZONES_SECONDS)
        return ()

    def _start_partition_maintenance(self) -> None:
        """Create and drop table partitions in a thread, because scanning one is slow."""
        now, thread = self._clock.monotonic(), self._partitions_thread
        if now < self._partitions_at or (thread is not None and thread.is_alive()):
            return
        self._partitions_at = now + _jittered(_PARTITIONS_SECONDS)
        if partition_pruning.has_partitions():
            self._partitions_thread = threading.Thread(
                target=_maintain_partitions, name="partitions", daemon=True
            )
            self._partitions_thread.start()

    def _pause_failing(self, slices: TimeSlices) -> tuple[str, ...]:
        """Pause schedules that have reached their limit of consecutive failures; return their keys.

        Each new failure is checked once, here, so that writing an outcome costs nothing extra. The
        check is repeated under the row lock, so only one node pauses a schedule.
        """
        found = _failing(current_environment())
        failing = {row[0]: row[1:] for row in found.rows()} if found.exists() else {}
        checked = self._checked_failures = dict(failing.items() & self._checked_failures.items())
        unchecked = first_unlocked_of(Schedule, failing.keys() - checked.keys(), BATCH)
        if not unchecked:
            return ()
        rows = list(Schedule.objects.filter(pk__in=unchecked).order_by("pk"))
        paused: list[str] = []
        for schedule in slices.take(rows):
            pause = functools.partial(_pause, schedule)
            is_paused = self._blocked.call(f"pause {schedule.key}", pause, None)
            if is_paused is not None:
                checked[schedule.pk] = failing[schedule.pk]
            if is_paused:
                paused.append(schedule.key)
        slices.record(len(checked.keys() & unchecked))
        return tuple(paused)


@compiled
def _expired_pauses(environment: Environment) -> ScheduleQuerySet:
    return Schedule.objects.pause_expired().here(environment)


@compiled
def _planned_before(zones: str, environment: Environment) -> ScheduleQuerySet:
    return Schedule.objects.planned_before(zones).here(environment)


@compiled
def _failing(environment: Environment) -> models.QuerySet[Any, Any]:
    """Return the schedules with automatic pausing whose latest outcome is a failure."""
    outcomes = Run.objects.of_schedule(OuterRef("pk")).filter(
        trigger__in=Run.AUTOMATIC_TRIGGERS,
        state__in=[Run.State.SUCCEEDED, *Run.BROKEN_STATES],
    )
    watched: models.QuerySet[Any] = (
        Schedule.objects.watched()
        .here(environment)
        .annotate(
            outcome_id=outcomes.newest(),
            outcome_state=outcomes.newest("state"),
        )
    )
    # Select the latest failure times too. With concurrent runs, an older run can be the last to
    # fail, which leaves outcome_id unchanged.
    runs = Run.objects.filter(schedule=OuterRef("pk"))
    ends = [runs.filter(state=state).last_finished("finished_at") for state in Run.BROKEN_STATES]
    return watched.filter(outcome_state__in=Run.BROKEN_STATES).values_list(
        "pk", "outcome_id", *ends
    )


def _clean_up() -> None:
    nodes.prune_nodes()
    totals.prune(database_now())
    prune_notifications()
    scanner.clean_up(get_config())


def _maintain_partitions() -> None:
    try:
        with response_deadline():
            changes = partition_pruning.maintain_partitions()
        for event, found in changes.items():
            for each in found:
                logger.info("partition_%s name=%s", event, each.name)
    except PartitionsRefused as error:
        logger.info("partitions_wait cause=%s", error.problem)
    except Exception:
        logger.exception("partitions_failed")
    finally:
        connection.close()


def _node_names(ids: Collection[UUID]) -> dict[UUID, str]:
    return dict(Node.objects.filter(pk__in=ids).values_list("pk", "name")) if ids else {}


def _resume_expired_pauses(blocked: BlockedRows, slices: TimeSlices) -> tuple[str, ...]:
    """Return the keys of the schedules that this node resumed."""
    found = _expired_pauses(current_environment())
    if not found.exists():
        return ()
    expired = replanning.plannable(found.queryset).order_by("paused_until")
    resumed: list[str] = []
    blocked.write(
        list(expired.filter(pk__in=first_unlocked(expired, _RESUME_BATCH))),
        lambda part: resumed.extend(_resume(part)),
        key=lambda row: f"resume {row.key}",
    )
    slices.has_backlog |= len(resumed) == _RESUME_BATCH
    return tuple(resumed)


def _resume(expired: Collection[Schedule]) -> tuple[str, ...]:
    forget_changed_calendars(row.calendar_id for row in expired)
    now = database_now()
    # only_if repeats the check under the row lock: another node may have resumed the schedule, or a
    # user may have paused it again.
    result = resume(
        expired,
        reason=_("The pause is over."),
        actor=Schedule.SCHEDULER_ACTOR,
        via="scheduler",
        only_if=lambda row: not row.is_paused_at(now),
    )
    return tuple(schedule.key for schedule in result.changed)


def _pause(schedule: Schedule) -> bool:
    """Pause the schedule if it has reached its failure limit; return True if this call did."""
    count = schedule.auto_pause_after or 0
    newest = lifecycle.last_consecutive_failure(schedule, count)
    if newest is None:
        return False
    until = None
    if schedule.auto_pause_minutes:
        # Count the pause's duration from the last failure, or from a later edit, which may have set
        # the failure limit. Never count from a future time, so that a clock that was set back does
        # not prolong the pause.
        since = max(newest.finished_at or schedule.updated_at, schedule.updated_at)
        until = min(since, database_now()) + timedelta(minutes=schedule.auto_pause_minutes)
    author = Actor(Schedule.SCHEDULER_ACTOR, None, "scheduler", _auto_pause_reason(count, newest))
    result = pauses.pause_as(author, [schedule], until, _still_fails)
    for paused in result.changed:
        signals.emit(
            signals.schedule_paused,
            schedule_id=paused.pk,
            reason=paused.state_reason,
            until=paused.paused_until,
        )
    return bool(result.changed)


def _still_fails(schedule: Schedule) -> bool:
    count = schedule.auto_pause_after
    is_active = schedule.state == Schedule.State.ACTIVE
    return bool(is_active and count and lifecycle.last_consecutive_failure(schedule, count))


def _auto_pause_reason(count: int, newest: Run) -> str:
    values = {"count": count, "error": newest.error or newest.get_reason_display()}
    message = ngettext(
        "Paused after %(count)d failure. The last one: %(error)s",
        "Paused after %(count)d failures in a row. The last one: %(error)s",
        count,
    )
    return (message % values)[:REASON_LENGTH]


def _jittered(seconds: float) -> float:
    return seconds * random.uniform(0.5, 1.5)  # noqa: S311


class UnsyncedWatch:
    """A sweep step that compares the schedules in this node's code with the database.

    It does so once per misfire grace period, and stores the differences if they have changed.
    """

    def __init__(self, config: Config, clock: Clock) -> None:
        self._seconds = config.misfire_grace_seconds
        self._clock = clock
        self._next_at = clock.monotonic() + self._seconds
        # The last report, by node id, because a node that registers again has a new row.
        self._stored: dict[UUID, dict[str, Entry]] = {}

    def update(self, node_id: UUID) -> None:
        if self._clock.monotonic() < self._next_at:
            return
        self._next_at = self._clock.monotonic() + self._seconds
        stored = self._stored.get(node_id)
        if (found := find_unsynced(stored)) != stored:
            nodes.report_unsynced(node_id, found)
            self._stored = {node_id: found}
