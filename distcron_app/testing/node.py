"""Run due work in the test's thread, with a node's planner, claims and outcome writer."""

import contextlib
import dataclasses
from collections.abc import Collection, Iterator
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Min, QuerySet

from distcron_app import lifecycle, schedules, signals
from distcron_app.clock import Clock, utc_now
from distcron_app.conf import get_config
from distcron_app.lifecycle import ClaimedRun, node_controls, nodes
from distcron_app.lifecycle.history.totals import NodeTotals
from distcron_app.lifecycle.sent_tasks import finish_sent
from distcron_app.locks.base import new_owner_tokens
from distcron_app.locks.levels import Level
from distcron_app.locks.memory import NoLockBackend
from distcron_app.models import Maintenance, Run, Schedule, ScheduleQuerySet
from distcron_app.scheduler import sent_tasks
from distcron_app.scheduler.claiming.planner import Planner
from distcron_app.scheduler.due.reader import DueReader
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from distcron_app.scheduler.logging.console import EventLog
from distcron_app.scheduler.runs.active_runs import ActiveRuns
from distcron_app.scheduler.runs.assignments import build_assignment, timed_out_before_start
from distcron_app.scheduler.runs.outcome_writer import OutcomeWriter, ProgressBuffer
from distcron_app.testing.clock import clock_at, resolve_time
from distcron_app.testing.jobs import commit_callbacks, execute, without_redis
from distcron_app.transfer.task_schedules import store_task_schedules
from distcron_app.workers.attempts.runner import Outcome
from distcron_app.workers.events import Checkpointed, Progressed

# The maximum number of attempts per call. It ends a test whose job keeps queuing itself, or whose
# period is far too long.
MAX_ATTEMPTS = 10_000
_ALL_ROWS = 1_000_000


def run_due(
    at: datetime | timedelta = timedelta(),
    *,
    only: str | Collection[str] | None = None,
    raise_errors: bool = False,
) -> list[Run]:
    """Run what a node would run if it started at ``at``; return the executed runs in order.

    Earlier scheduled times count as missed. Chained runs follow immediately, and retries when they
    are due. ``only`` names the schedules whose scheduled times are considered; queued runs always
    are. A job's exception is recorded in its run, and also raised if ``raise_errors`` is set.
    """
    with clock_at(at), _node(only, raise_errors=raise_errors) as node:
        node.run_due()
        return node.executed_runs()


def run_until(
    end: datetime | timedelta,
    *,
    only: str | Collection[str] | None = None,
    raise_errors: bool = False,
) -> list[Run]:
    """Run what a node would run from now up to and including ``end``, without waiting.

    Each scheduled time and retry runs on time. The options and result are those of ``run_due()``.
    """
    with clock_at(timedelta()) as clock, _node(only, raise_errors=raise_errors) as node:
        last = resolve_time(end)
        if last < clock.now:
            raise ValueError(f"{last} is in the past. Start earlier with frozen_clock().")
        node.run_due()
        while clock.now < last:
            clock.move_to(min([last, *node.next_events()]))
            node.run_due()
        return node.executed_runs()


@contextlib.contextmanager
def _node(only: str | Collection[str] | None, *, raise_errors: bool) -> Iterator[_InlineNode]:
    selected = Schedule.objects.all()
    if only is not None:
        keys = [only] if isinstance(only, str) else only
        selected = selected.filter(pk__in=[schedules.get(key).pk for key in keys])
    with without_redis():
        store_task_schedules("test")
        node = _InlineNode(selected, raise_errors=raise_errors)
        try:
            yield node
        finally:
            nodes.deregister(node.id)


class SilentLog(EventLog):
    """Discards every event."""

    def each(self, event: str, items: object, fields: object) -> None:
        return


class _InlineNode:
    """A node that serves every queue and executes one run at a time, so it needs no locks."""

    def __init__(self, selected: ScheduleQuerySet, *, raise_errors: bool) -> None:
        self._selected = selected
        self._raise_errors = raise_errors
        config = self._config = dataclasses.replace(
            get_config(),
            node_name="test",
            queues=(),
            celery_queues=(),
            ping_url="",
            ping_schedules=(),
            batch_size=_ALL_ROWS,
        )
        clock = self._clock = Clock()
        self.id = nodes.register(config)
        self._reader = DueReader(config, clock)
        self._planner = Planner(
            config, lambda name: Level(name=name, parts=("none",), backend=NoLockBackend())
        )
        self._active = ActiveRuns()
        self._progress = ProgressBuffer(clock)
        self._outcomes = OutcomeWriter(
            config=config,
            clock=clock,
            log=SilentLog(),
            totals=NodeTotals(clock),
            progress=self._progress,
            runs=self._active,
            database_time=utc_now,
        )
        # The run id of each attempt.
        self._attempts: list[int] = []

    def run_due(self) -> None:
        """Work until nothing more is due at the current time."""
        while True:
            # Renew the lease, because a job may have moved the clock past its end.
            nodes.heartbeat(self._config, self.id, nodes.NodeStats())
            self._finish_tasks()
            # Sweep as a node does, but without pruning or alerts. A new Sweeper has not yet reached
            # its time to prune the history, and a database uptime of 0 keeps it from sending
            # alerts.
            sweeper = Sweeper(config=self._config, clock=self._clock)
            while (swept := sweeper.sweep(self.id, (), database_up_seconds=0)).has_backlog:
                pass
            if swept.maintenance is not None:
                return
            if not (self._run_queued() or self._run_scheduled()):
                return

    def next_events(self) -> Iterator[datetime]:
        """Yield the next times at which work may become due.

        These are the next scheduled run, the next queued run, and the next end of a pause or of
        maintenance mode.
        """
        events: dict[str, QuerySet[Any]] = {
            "next_run_at": self._selected.here().filter(state=Schedule.State.ACTIVE),
            "paused_until": Schedule.objects.here(),
            "due_at": Run.objects.here().filter(state=Run.State.QUEUED),
            "until": Maintenance.objects.on(),
        }
        for field, rows in events.items():
            if at := rows.filter(**{f"{field}__gt": utc_now()}).aggregate(at=Min(field))["at"]:
                yield at

    def executed_runs(self) -> list[Run]:
        runs = Run.objects.select_related("schedule").in_bulk(self._attempts)
        return [runs[pk] for pk in dict.fromkeys(self._attempts) if pk in runs]

    def _finish_tasks(self) -> None:
        """Record the outcomes that Celery and Django tasks have reported, without waiting."""
        for run in Run.objects.awaiting_task().here().own().select_related("schedule"):
            report = sent_tasks.check(run, utc_now(), self._config.task_result_seconds)
            if report is None or (result := finish_sent(report)) is None:
                continue
            if run.pk not in result.retried and report.state != Run.State.LOST:
                signals.emit_finished(run.pk, run.schedule_id, report.state, report.reason)

    def _run_queued(self) -> bool:
        """Execute the queued runs that are due; return whether anything happened."""
        rows = self._reader.queued(_ALL_ROWS, 0, without=())
        rows += self._reader.backfill_runs(_ALL_ROWS, 0, without=())
        has_worked = False
        for row, token in zip(rows, new_owner_tokens(len(rows)), strict=True):
            claimed = lifecycle.claim_queued({row.pk: token}, self.id)
            has_worked |= bool(claimed.runs or claimed.skipped)
            for run in claimed.runs:
                self._run(run)
        return has_worked

    def _run_scheduled(self) -> bool:
        """Plan and execute the schedules that are due; return whether there were any."""
        now, ids = utc_now(), set(self._selected.values_list("pk", flat=True))
        rows = self._reader.schedules(_ALL_ROWS, 0, without=(), shard=nodes.SINGLE_SHARD, at=now)
        due = [row for row in rows if row.pk in ids and row.next_run_at <= now]
        decisions, errors = self._planner.decide(sorted(due, key=lambda row: row.pk))
        for pk, reason in errors.items():
            Schedule.objects.filter(pk=pk).mark_invalid(reason)
        for decision in decisions:
            for run in lifecycle.claim([decision], self.id).runs:
                self._run(run)
        # Stop if a job has drained or paused the node. Its claims are then refused, so the
        # schedules would stay due forever.
        return bool(due) and not (nodes.is_draining(self.id) or node_controls.is_paused(self.id))

    def _run(self, run: ClaimedRun) -> None:
        if len(self._attempts) >= MAX_ATTEMPTS:
            key = run.schedule.schedule_key
            raise RuntimeError(f"Stopped after {MAX_ATTEMPTS} attempts, with {key!r} still due.")
        if not lifecycle.start([run], self.id):
            return
        self._attempts.append(run.run_id)
        self._active.add([run])
        with commit_callbacks():
            outcome, error = self._attempt(run)
            self._progress.write(self._active.tokens, now=[run.run_id])
            self._outcomes.add([outcome])
            self._outcomes.flush(force=True)
            self._active.remove(self._outcomes.take_written())
        if error is not None and self._raise_errors:
            raise error

    def _attempt(self, run: ClaimedRun) -> tuple[Outcome, BaseException | None]:
        seconds, cause = run.seconds_allowed(utc_now())
        if seconds is not None and seconds <= 0:
            return timed_out_before_start(run, cause), None
        assignment = build_assignment(run, timeout_seconds=seconds, timeout_cause=cause)
        context = assignment.context(
            on_progress=lambda *report: self._progress.add(Progressed(*report)),
            on_checkpoint=lambda *report: self._progress.add(Checkpointed(*report)),
        )
        return execute(assignment, context)
