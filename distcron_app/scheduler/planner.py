"""Apply a due schedule's misfire, calendar and jitter policies. Nothing is written here."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from distcron_app import lifecycle, timetable
from distcron_app.conf import Config
from distcron_app.errors import ConfigurationError, TimetableError, UnknownJob
from distcron_app.jobs import registry
from distcron_app.lifecycle import Decision, Skip, nodes
from distcron_app.lifecycle.types import new_decision
from distcron_app.locks import new_owner_tokens
from distcron_app.models import Run
from distcron_app.scheduler.due import DueSchedule, SchedulingRules
from distcron_app.scheduler.leases import FindLevel
from distcron_app.timetable import Timetable
from distcron_app.timetable.calendars import Excluding, Exclusions

_MAX_CACHED_TIMES = 10_000
_MICROSECOND = timedelta(microseconds=1)


class Planner:
    """Decides which scheduled times to run, queue or skip, and each schedule's next run time."""

    def __init__(self, config: Config, find_level: FindLevel) -> None:
        self._config = config
        self._find_level = find_level
        self._next_times: dict[tuple[SchedulingRules, datetime], datetime | None] = {}

    def for_other_nodes(self, rows: Sequence[DueSchedule]) -> set[int]:
        """Return the schedules whose job is not registered here, but may be on another node.

        They stay due during their grace period, and for as long as an active node has the job.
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
                or snapshot.job in jobs_in(snapshot.queue)
            )
        }

    def decide(self, rows: Sequence[DueSchedule]) -> tuple[list[Decision], dict[int, str]]:
        """Return the decisions by priority, and the error of each invalid schedule by id."""
        decisions: list[Decision] = []
        errors: dict[int, str] = {}
        # In a burst, most schedules share their rules, scheduled time and job.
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
        # Others with the same concurrency key wait for the next tick, which sees this one's run.
        return lifecycle.first_per_scope(decisions), errors

    def _decide_one(self, row: DueSchedule, owner_token: str) -> Decision:
        rules = row.rules
        # Both raise if the schedule is invalid.
        registry.get(row.cached.snapshot.job)
        self._find_level(rules.lock_level)
        delay = row.now - row.next_run_at
        grace = timedelta(seconds=self._grace_seconds(row))
        if rules.is_plain and not row.cached.scope and (delay <= grace or rules.may_be_late(delay)):
            next_run_at = self._next_time(row)
            if next_run_at is None or next_run_at > row.now:
                return _run_now(row, next_run_at, owner_token)
        exclusions = row.exclusions
        if exclusions is not None and exclusions.excluded(row.next_run_at):
            return _skip_excluded(row, exclusions, owner_token)
        return _apply_policies(row, exclusions, grace=grace, owner_token=owner_token)

    def _next_time(self, row: DueSchedule) -> datetime | None:
        """Return the scheduled time after the due one, cached for schedules with equal rules."""
        key = (row.rules, row.next_run_at)
        if key not in self._next_times:
            if len(self._next_times) > _MAX_CACHED_TIMES:
                self._next_times.clear()
            self._next_times[key] = timetable.first_after(
                row.timetable, row.next_run_at, ends_at=row.rules.ends_at
            )
        return self._next_times[key]

    def _grace_seconds(self, row: DueSchedule) -> float:
        return self._config.allowed_delay_seconds(row.rules.misfire_grace_seconds)


def _run_now(row: DueSchedule, next_run_at: datetime | None, owner_token: str) -> Decision:
    return new_decision(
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


def _apply_policies(
    row: DueSchedule, exclusions: Exclusions | None, *, grace: timedelta, owner_token: str
) -> Decision:
    rules = row.rules
    plan = timetable.plan(
        _allowed_times(row, exclusions),
        due_from=row.next_run_at,
        now=row.now,
        misfire_grace=grace,
        misfire=rules.misfire,
        catchup_window=rules.catchup_window,
        catchup_max=rules.catchup_max,
        ends_at=rules.ends_at,
    )
    if (left := row.runs_left) is not None and left < len(plan.then):
        # The rest stay due, since an earlier run that is skipped leaves room for them.
        plan = dataclasses.replace(plan, then=plan.then[:left], next=plan.then[left])
    expired = [at for at in (plan.run, *plan.then) if at and row.has_expired(at)]
    run_at = None if plan.run in expired else plan.run
    spans = ((plan.misfired, Run.Reason.MISFIRE), (plan.coalesced, Run.Reason.COALESCED))
    return new_decision(
        schedule_id=row.pk,
        version=row.cached.version,
        digest=row.cached.digest,
        seen_next_run_at=row.next_run_at,
        # Excluded times become due too, so that they are recorded as skipped.
        next_run_at=plan.next if exclusions is None else _first_undecided(row, plan),
        owner_token=owner_token,
        concurrency_key=row.cached.scope,
        run_at=run_at,
        due_at=None if run_at is None else row.with_jitter(run_at),
        queue=row.catchup_times([at for at in plan.then if at not in expired]),
        skips=(
            *(_skip_span(span, reason) for span, reason in spans if span is not None),
            *(Skip(scheduled_at=at, reason=Run.Reason.EXPIRED) for at in expired),
        ),
    )


def _skip_excluded(row: DueSchedule, exclusions: Exclusions, owner_token: str) -> Decision:
    """Skip the excluded times from the due one up to the first that may run."""
    reason = exclusions.excluded(row.next_run_at)
    resume_at = timetable.first_after(
        _allowed_times(row, exclusions), row.next_run_at, ends_at=row.rules.ends_at
    )
    end = row.now if resume_at is None else min(row.now, resume_at - _MICROSECOND)
    last = timetable.latest(row.timetable, after=row.next_run_at, until=end)
    count = 1 + row.timetable.count(row.next_run_at, end)
    span = timetable.Span(first=row.next_run_at, last=last or row.next_run_at, count=count)
    skip = _skip_span(span, Run.Reason.CALENDAR)
    return new_decision(
        schedule_id=row.pk,
        version=row.cached.version,
        digest=row.cached.digest,
        seen_next_run_at=row.next_run_at,
        next_run_at=timetable.first_after(row.timetable, span.last, ends_at=row.rules.ends_at),
        owner_token=owner_token,
        concurrency_key=row.cached.scope,
        skips=(dataclasses.replace(skip, details=(skip.details or {}) | {"why": reason}),),
    )


def _allowed_times(row: DueSchedule, exclusions: Exclusions | None) -> Timetable:
    if exclusions is None:
        return row.timetable
    return Excluding(timetable=row.timetable, exclusions=exclusions)


def _first_undecided(row: DueSchedule, plan: timetable.Plan) -> datetime | None:
    spans = [span.last for span in (plan.coalesced, plan.misfired) if span is not None]
    decided = max([row.next_run_at, *spans, *plan.then, *([plan.run] if plan.run else [])])
    return timetable.first_after(row.timetable, decided, ends_at=row.rules.ends_at)


def _skip_span(span: timetable.Span, reason: str) -> Skip:
    details: dict[str, Any] | None = None
    if span.count > 1:
        details = {
            "first_at": span.first.isoformat(),
            "last_at": span.last.isoformat(),
            "count": span.count,
        }
    return Skip(scheduled_at=span.first, reason=reason, details=details)
