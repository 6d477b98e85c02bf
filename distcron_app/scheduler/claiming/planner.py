"""Turn due schedules into decisions for the claim. Nothing is written here."""

import functools
from collections.abc import Sequence
from datetime import datetime, timedelta

from distcron_app import lifecycle
from distcron_app.conf import Config
from distcron_app.errors import ConfigurationError, TimetableError, UnknownJob
from distcron_app.jobs import registry
from distcron_app.lifecycle import Decision, Skip, nodes
from distcron_app.locks.base import new_owner_tokens
from distcron_app.models import Run
from distcron_app.scheduler.claiming.new_code import may_wait
from distcron_app.scheduler.due.types import DueSchedule
from distcron_app.scheduler.liveness.leases import FindLevel
from distcron_app.timetable.planning import SchedulePlanner, SchedulingRules
from distcron_app.timetable.rules import RUN_ALL, Span, first_after, runs_left
from distcron_app.timetable.spread import with_jitter

_MAX_CACHED_TIMES = 10_000


class Planner:
    """Decides which scheduled times to run, queue or skip, and each schedule's next run time."""

    def __init__(self, config: Config, find_level: FindLevel) -> None:
        self._config = config
        self._find_level = find_level
        self._next_times: dict[tuple[SchedulingRules, datetime], datetime | None] = {}

    def for_other_nodes(self, rows: Sequence[DueSchedule]) -> set[int]:
        """Return the ids of the schedules to leave to other nodes, as their job is unknown here.

        Such a schedule stays due during its grace period, during the deploy allowance after a sync,
        and for as long as an active node has the job. After that, it is marked as invalid.
        """
        unknown = {row.cached.snapshot.job for row in rows}.difference(registry.names())
        if not unknown:
            return set()
        jobs_in = functools.cache(nodes.registered_jobs)
        return {
            row.pk
            for row in rows
            if (snapshot := row.cached.snapshot).job in unknown
            and (
                row.late_seconds <= self._grace_seconds(row)
                or may_wait(row, self._config)
                or snapshot.job in jobs_in(snapshot.queue)
            )
        }

    def decide(self, rows: Sequence[DueSchedule]) -> tuple[list[Decision], dict[int, str]]:
        """Return the decisions by priority, and the error of each invalid schedule by id."""
        decisions: list[Decision] = []
        errors: dict[int, str] = {}
        # Reuse the next run time: in a burst, most schedules share rules, scheduled time and job.
        next_times: dict[tuple[SchedulingRules, datetime, str], datetime | None] = {}
        ordered = sorted(rows, key=lambda row: (-row.priority, row.next_run_at))
        for row, token in zip(ordered, new_owner_tokens(len(rows)), strict=True):
            key = (row.cached.rules, row.next_run_at, row.cached.snapshot.job)
            if key in next_times and not row.cached.scope:
                decisions.append(_run_now(row, next_times[key], token))
                continue
            try:
                decision = self._decide_one(row, token)
            except (TimetableError, UnknownJob, ConfigurationError) as error:
                errors[row.pk] = str(error)
                continue
            decisions.append(decision)
            if decision.is_ordinary:
                next_times[key] = decision.next_run_at
        # Keep one decision per concurrency key. The others wait for the next tick, which sees the
        # run that the first one created.
        return lifecycle.first_per_scope(decisions), errors

    def _decide_one(self, row: DueSchedule, owner_token: str) -> Decision:
        rules = row.rules
        # These two lookups only validate: they raise for an unknown job or lock level.
        registry.get(row.cached.snapshot.job)
        self._find_level(rules.lock_level)
        delay = row.now - row.next_run_at
        grace = timedelta(seconds=self._grace_seconds(row))
        if rules.is_plain and not row.cached.scope and (delay <= grace or rules.may_be_late(delay)):
            next_run_at = self._next_time(row)
            if next_run_at is None or next_run_at > row.now:
                return _run_now(row, next_run_at, owner_token)
        return _apply_policies(row, grace.total_seconds(), owner_token)

    def _next_time(self, row: DueSchedule) -> datetime | None:
        """Return the scheduled time after the due one, cached for schedules with equal rules."""
        key = (row.rules, row.next_run_at)
        if key not in self._next_times:
            if len(self._next_times) > _MAX_CACHED_TIMES:
                self._next_times.clear()
            self._next_times[key] = first_after(
                row.timetable, row.next_run_at, ends_at=row.rules.ends_at
            )
        return self._next_times[key]

    def _grace_seconds(self, row: DueSchedule) -> float:
        return self._config.allowed_delay_seconds(row.rules.misfire_grace_seconds)


def _run_now(row: DueSchedule, next_run_at: datetime | None, owner_token: str) -> Decision:
    return Decision(
        schedule_id=row.pk,
        version=row.cached.version,
        digest=row.cached.digest,
        seen_next_run_at=row.next_run_at,
        next_run_at=next_run_at,
        owner_token=owner_token,
        run_at=row.next_run_at,
        due_at=row.next_run_at,
        snapshot=row.cached.snapshot,
        seen_fencing_token=row.fencing_token,
    )


def _apply_policies(row: DueSchedule, grace_seconds: float, owner_token: str) -> Decision:
    rules = row.rules
    planner = SchedulePlanner(row.pk, rules, row.timetable, row.exclusions, grace_seconds)
    step = planner.step(row.next_run_at, row.now, runs_left(rules.max_runs, row.runs_planned))
    return Decision(
        schedule_id=row.pk,
        version=row.cached.version,
        digest=row.cached.digest,
        seen_next_run_at=row.next_run_at,
        next_run_at=step.next,
        owner_token=owner_token,
        concurrency_key=row.cached.scope,
        run_at=step.run,
        due_at=None if step.run is None else with_jitter(rules, row.pk, step.run),
        queue=step.queue,
        is_catch_up=rules.misfire == RUN_ALL and row.late_seconds > grace_seconds,
        skips=tuple(_skip(row, span, reason) for span, reason in step.skips),
    )


def _skip(row: DueSchedule, span: Span, reason: str) -> Skip:
    details = span.details or {}
    if reason == Run.Reason.CALENDAR and row.exclusions is not None:
        details["why"] = row.exclusions.excluded(span.first)
    return Skip(scheduled_at=span.first, reason=reason, details=details or None)
