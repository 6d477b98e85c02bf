"""Write the progress and outcomes of attempts in batches, and then announce the outcomes."""

import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from django.utils.translation import gettext as _

from distcron_app import lifecycle, signals
from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.database.rejections import Settle, escaped, write_apart
from distcron_app.jobs.workloads import workload_of
from distcron_app.lifecycle import ClaimedRun, Failure, Finished, FinishResult, Recovered
from distcron_app.lifecycle.attempts.output import Tokens
from distcron_app.lifecycle.history.totals import NodeTotals
from distcron_app.lifecycle.repairs.recovery import report_ended_tasks, requeue_disconnected
from distcron_app.lifecycle.repairs.rejected import fail_owned, store_reduced
from distcron_app.lifecycle.sent_tasks import detach_sent
from distcron_app.models import Run, Schedule
from distcron_app.notifications.pings import RunPinger
from distcron_app.notifications.scanner import rescan_from
from distcron_app.scheduler.contention import BlockedRows, locked_runs
from distcron_app.scheduler.logging.console import EventLog
from distcron_app.scheduler.logging.event_text import failure_fields, run_fields
from distcron_app.scheduler.runs.active_runs import ActiveRuns
from distcron_app.scheduler.runs.assignments import log_failure
from distcron_app.workers.attempts.runner import Outcome
from distcron_app.workers.events import Checkpointed, Printed, Progressed

# A batch is written with the next start, or when it reaches this age or this size.
FLUSH_SECONDS = 0.05
FLUSH_ROWS = 500
_INTERRUPTIONS = (*Run.SYSTEM_STOP_REASONS, Run.Reason.WORKER_DIED, Run.Reason.CONNECTION_LOST)

type ProgressEvent = Progressed | Checkpointed | Printed
type TokensOf = Callable[[Collection[int]], Tokens]
type Store = Callable[[Mapping[int, Any], Tokens], None]
_WRITE_SECONDS = 1.0


class OutcomeWriter:
    """Buffers outcomes until they are written, also across a database outage. Not thread-safe.

    If ``blocked`` is given, the outcome of a run whose row is locked waits while the others are
    written. Otherwise, ``flush`` raises. An outcome that the database rejects is stored in a
    reduced form.
    """

    def __init__(
        self,
        *,
        config: Config,
        clock: Clock,
        log: EventLog,
        totals: NodeTotals,
        progress: ProgressBuffer,
        runs: ActiveRuns,
        database_time: Callable[[], datetime],
        blocked: BlockedRows | None = None,
    ) -> None:
        self._config = config
        self._clock = clock
        self._log = log
        self._totals = totals
        self._progress = progress
        self._runs = runs
        self._database_time = database_time
        self._blocked = blocked
        self._pending: list[Finished] = []
        self._written: list[int] = []
        self._flush_at = 0.0
        self.pinger = RunPinger(config=config, clock=clock)
        self.counts_by_state: Counter[str] = Counter()

    @property
    def pending_count(self) -> int:
        return len(self._pending)

    def writable_runs(self) -> set[int]:
        """Return the ids of the ended runs whose outcome the next flush will write."""
        waiting = self._blocked.waiting() if self._blocked else set()
        return {report.run_id for report in self._pending} - waiting

    def is_pending(self, run_id: int) -> bool:
        """Return True if the run has ended and its outcome is still to be written."""
        return any(report.run_id == run_id for report in self._pending)

    def add(self, outcomes: Sequence[Outcome]) -> None:
        """Buffer the outcomes of attempts that have just ended."""
        finished_at, now = self._database_time(), self._clock.monotonic()
        if not self._pending:
            self._flush_at = now + FLUSH_SECONDS
        for outcome in outcomes:
            run = self._runs.mark_ended(outcome.run_id, outcome.seconds, now)
            if run is None:
                continue
            if outcome.state == "cancelled" and outcome.reason in Run.SYSTEM_STOP_REASONS:
                # The system stopped this job, not a user, so record a failure. Clear the
                # exceptions, so that the delivery mode and not the retry policy decides whether the
                # run is repeated.
                outcome = outcome._replace(state="failed", exceptions=(), fingerprint="")
            if outcome.state == "failed" and not outcome.is_logged:
                log_failure(run, outcome.reason, outcome.error)
            self._progress.discard(run.run_id, keep_checkpoint=outcome.state != "succeeded")
            self._pending.append(_build_report(run, outcome, finished_at))

    def flush(self, *, force: bool = False) -> None:
        """Write one batch if it is due. Raise DatabaseError."""
        is_full = len(self._pending) >= FLUSH_ROWS
        if self._pending and (force or is_full or self._clock.monotonic() >= self._flush_at):
            reports = self._pending[: self._config.batch_size]
            self._write_unblocked(reports, self._write, self._write_reduced)

    def flush_and_start(self, runs: Sequence[ClaimedRun], node_id: UUID) -> set[int]:
        """Write all outcomes and start claimed runs; return the ids of those that may execute.

        A run whose row is locked is not started. Raise DatabaseError.
        """
        started: set[int] = set()

        def write(items: Sequence[Finished | ClaimedRun]) -> None:
            def finish(reports: Sequence[Finished]) -> FinishResult:
                claims = [each for each in items if isinstance(each, ClaimedRun)]
                result, run_ids = lifecycle.finish_and_start(reports, claims, node_id)
                started.update(run_ids)
                return result

            self._write([each for each in items if isinstance(each, Finished)], finish)

        def settle(item: Finished | ClaimedRun, cause: str) -> None:
            if isinstance(item, Finished):
                self._write_reduced(item, cause)
            else:
                fail_owned(item, cause)

        # The outcomes come first, so that they are also written first if the batch is split.
        batch: list[Finished | ClaimedRun] = [*self._pending, *runs]
        self._write_unblocked(batch, write, settle)
        return started

    def take_written(self) -> list[int]:
        """Return the ids of the runs whose outcome was written since the last call."""
        written, self._written = self._written, []
        return written

    def count_recovered(self, recovered: Recovered, final_state: str) -> None:
        """Count the runs that a recovery ended in ``final_state`` instead of requeuing them."""
        ended = len(recovered.lost) + len(recovered.failed) - recovered.uncounted
        self._totals.ended(final_state, self._database_time(), ended)
        self.count_skipped(recovered.followers_skipped)
        self.pinger.interrupted(recovered.lost + recovered.failed)

    def count_skipped(self, count: int) -> None:
        self._totals.ended(Run.State.SKIPPED, self._database_time(), count)

    def _write_unblocked[T: Finished | ClaimedRun](
        self, items: Sequence[T], write: Callable[[Sequence[T]], None], settle: Settle[T]
    ) -> None:
        if self._blocked is None:
            if rejected := write_apart(items, write, settle):
                # The database rejected these even in reduced form. Write them again, so that its
                # error reaches the caller.
                write(rejected)
        elif deferred := {each.run_id for each in self._blocked.write(items, write, settle=settle)}:
            self._pending.sort(key=lambda report: report.run_id in deferred)

    def _remove(self, reports: Sequence[Finished]) -> None:
        removed = {report.run_id for report in reports}
        self._pending = [report for report in self._pending if report.run_id not in removed]

    def _write(
        self,
        reports: Sequence[Finished],
        finish: Callable[[Sequence[Finished]], FinishResult] | None = None,
    ) -> None:
        # Write progress first: a checkpoint can be stored only while its run is still running.
        self._progress.write(self._runs.tokens, now={report.run_id for report in reports})
        for report in filter(self._needs_recovery, reports):
            self._recover(report)
        detached = {report.run_id for report in detach_sent(reports)}
        ended = [report for report in reports if report.run_id not in detached]
        result = (finish or lifecycle.finish)(ended)
        self.count_skipped(result.followers_skipped)
        self._remove(reports)
        if lost := result.uncommitted:
            self._pending[:0] = [self._undone(each) for each in reports if each.run_id in lost]
            reports = [report for report in reports if report.run_id not in lost]
            ended = [report for report in ended if report.run_id not in lost]
        self._written += [report.run_id for report in reports]
        self._announce(ended, result)

    def _undone(self, report: Finished) -> Finished:
        """Return a failure to store in place of a transactional run's lost success.

        The worker committed the success, but the database no longer has that commit, probably
        because of a failover.
        """
        reason = Run.Reason.CONNECTION_LOST.value
        error = _("The job's commit is not in the database, probably because of a failover.")
        log_failure(self._runs[report.run_id].claim, reason, error)
        return report._replace(
            state="failed", reason=reason, error=error, result=None, committed=False
        )

    def _write_reduced(self, report: Finished, cause: str) -> None:
        if not store_reduced(report, cause, lambda reduced: self._write([reduced])):
            failed = report._replace(state="failed", reason=Run.Reason.REJECTED, error=cause)
            log_failure(self._runs[report.run_id].claim, failed.reason, cause)
            self._remove([report])
            self._written.append(report.run_id)
            self._announce([failed], FinishResult())

    def _needs_recovery(self, report: Finished) -> bool:
        """Return True for an interrupted job that must run at least once."""
        if report.state == Run.State.SUCCEEDED or report.reason == Run.Reason.CANCELLED:
            return False
        delivery = self._runs[report.run_id].claim.schedule.delivery
        was_stopped = report.state == Run.State.CANCELLED or report.reason in _INTERRUPTIONS
        return was_stopped and delivery in Schedule.REPEATING_DELIVERIES

    def _recover(self, report: Finished) -> None:
        """Requeue the run, or end it as reported if it has no recoveries left."""
        claim = self._runs[report.run_id].claim
        if report.reason == Run.Reason.CONNECTION_LOST:
            # With no recoveries left, a lost connection is an ordinary failure, to which the retry
            # policy applies.
            recovered = requeue_disconnected(claim)
        else:
            recovered = lifecycle.recover_owned(
                [claim], reason=report.reason, final_state=report.state, detail=report.error
            )
        self.count_recovered(recovered, report.state)
        if recovered.requeued:
            self._runs[report.run_id].recovered_state = Run.State.QUEUED
            self._log("recovered", requeued=recovered.requeued, lost=())
        elif recovered.failed:
            self._runs[report.run_id].recovered_state = report.state

    def _announce(self, reports: Sequence[Finished], result: FinishResult) -> None:
        final, retried = [], []
        for report in reports:
            if report.run_id in result.retried:
                retried.append(report)
            elif report.run_id in result.rejected:
                self._log_rejected(report, result)
            else:
                final.append(report)
        self._log.each(
            "retry_planned",
            retried,
            lambda report: self._fields(report, result) | {"due_at": result.retried[report.run_id]},
        )
        self._log.each("run_finished", final, lambda report: self._fields(report, result))
        self._count(final)
        report_ended_tasks(
            (self._runs[each.run_id].claim.schedule.job, each.run_id)
            for each in final
            if not (each.state == "succeeded" or each.committed or each.run_id in result.late)
        )
        if self._config.ping_schedules:
            for report in final:
                schedule = self._runs[report.run_id].claim.schedule
                if schedule.runs_here:
                    self.pinger.finished(schedule.schedule_key, report.run_id, report.state)
        if signals.run_finished.receivers:
            for report in final:
                pk, late = report.run_id, report.run_id in result.late
                schedule_id = self._runs[pk].claim.schedule.schedule_id
                signals.emit_finished(pk, schedule_id, report.state, report.reason, late=late)

    def _log_rejected(self, report: Finished, result: FinishResult) -> None:
        """Log an outcome that was not stored because the attempt no longer owned the run.

        If this process's own recovery was the cause, log the run as finished instead, or log
        nothing if it was requeued.
        """
        recovered_state = self._runs[report.run_id].recovered_state
        if not recovered_state:
            self._log("report_rejected", **self._fields(report, result))
        elif recovered_state != Run.State.QUEUED:
            self._log("run_finished", **self._fields(report, result))

    def _count(self, reports: Sequence[Finished]) -> None:
        counts = Counter(
            (report.state, report.finished_at, self._runs[report.run_id].claim.schedule.job)
            for report in reports
        )
        for (state, finished_at, job), count in counts.items():
            if workload_of(job).has_times:
                self._totals.ended(state, finished_at, count)
            self.counts_by_state[state] += count
        if counts:
            rescan_from(min(at for _state, at, _job in counts), self._database_time())

    def _fields(self, report: Finished, result: FinishResult) -> dict[str, Any]:
        run = self._runs[report.run_id]
        return run_fields(run.claim) | {
            "state": report.state,
            "reason": report.reason,
            "error": report.error,
            "late": report.run_id in result.late,
            "duration_seconds": round(run.duration_seconds, 6),
            **(failure_fields(run.claim, report.traceback) if report.state == "failed" else {}),
        }


def _build_report(run: ClaimedRun, outcome: Outcome, finished_at: datetime) -> Finished:
    keeps_class = outcome.exceptions and workload_of(run.schedule.job).has_calls
    return Finished(
        run_id=run.run_id,
        fencing_token=run.fencing_token,
        owner_token=run.owner_token,
        state=outcome.state,
        finished_at=finished_at,
        reason=outcome.reason,
        result=outcome.result,
        error=outcome.error,
        fingerprint=outcome.fingerprint,
        output=outcome.output,
        traceback=outcome.traceback,
        committed=outcome.committed,
        logged_error_count=outcome.logged_error_count,
        first_logged_error=outcome.first_logged_error,
        caveats=outcome.caveats,
        exact_result=outcome.exact_result,
        chained_result=outcome.chained_result,
        exception_class=outcome.exceptions[0] if keeps_class else "",
        failure=_retryable_failure(run, outcome) if outcome.state == "failed" else None,
    )


def _retryable_failure(run: ClaimedRun, outcome: Outcome) -> Failure | None:
    """Return the input of the retry policy, or None if the attempt cannot be retried."""
    timed_out = outcome.reason == Run.Reason.TIMEOUT
    if not (timed_out or outcome.exceptions) or run.attempts_left < 1:
        return None
    return Failure(
        exceptions=outcome.exceptions, retry_seconds=outcome.retry_seconds, timed_out=timed_out
    )


class ProgressBuffer:
    """Writes each run's latest progress, checkpoint and output once per second. Not thread-safe.

    It keeps its data across a database outage.
    """

    def __init__(self, clock: Clock, blocked: BlockedRows | None = None) -> None:
        self._blocked = blocked or BlockedRows(clock, locked_runs)
        self._clock = clock
        self._write_at = 0.0
        self._progress: dict[int, tuple[float, str]] = {}
        self._checkpoints: dict[int, Any] = {}
        self._outputs: dict[int, str] = {}

    def __bool__(self) -> bool:
        return bool(self._progress or self._checkpoints or self._outputs)

    def add(self, event: ProgressEvent) -> None:
        if isinstance(event, Progressed):
            self._progress[event.run_id] = (event.percent, event.message)
        elif isinstance(event, Checkpointed):
            self._checkpoints[event.run_id] = event.data
        else:
            self._outputs[event.run_id] = event.text

    def discard(self, run_id: int, *, keep_checkpoint: bool) -> None:
        """Drop the data that a run's outcome replaces. A retry still needs the checkpoint."""
        self._progress.pop(run_id, None)
        self._outputs.pop(run_id, None)
        if not keep_checkpoint:
            self._checkpoints.pop(run_id, None)

    def forget(self, run_ids: Collection[int]) -> None:
        """Drop all data of runs that this node no longer owns."""
        if not self:
            return
        for run_id in run_ids:
            self.discard(run_id, keep_checkpoint=False)

    @property
    def wait_seconds(self) -> float:
        """Return the time until the next write, or infinity if the buffer is empty."""
        if not self:
            return math.inf
        return max(0.0, self._write_at - self._clock.monotonic())

    def write(self, tokens_of: TokensOf, *, now: Collection[int] = ()) -> None:
        """Write the data of the runs in ``now``, and of all others if the interval has passed.

        Uses a fixed number of statements. Raise DatabaseError. A locked row raises only if its run
        is in ``now``, and is deferred otherwise.
        """
        if now:
            self._store(tokens_of, now)
        if self.wait_seconds <= 0.0:
            self._write_at = self._clock.monotonic() + _WRITE_SECONDS
            run_ids = list({*self._progress, *self._checkpoints, *self._outputs})
            self._blocked.write(run_ids, lambda part: self._store(tokens_of, set(part)), key=int)

    def _store(self, tokens_of: TokensOf, run_ids: Collection[int]) -> None:
        for buffered, store, store_in_ascii in (
            (self._progress, lifecycle.report_progress, _report_escaped_progress),
            (self._checkpoints, lifecycle.store_checkpoints, _store_checkpoints_as_text),
            (self._outputs, lifecycle.store_live_output, _store_escaped_output),
        ):
            part: dict[int, Any] = {pk: buffered[pk] for pk in buffered if pk in run_ids}
            if part:
                _store_apart(part, tokens_of(part), store, store_in_ascii)
                for run_id in part:
                    del buffered[run_id]


def _store_apart(values: Mapping[int, Any], tokens: Tokens, store: Store, fallback: Store) -> None:
    """Store the values by run id, using ``fallback`` for any that the database rejects.

    A value that is rejected again is dropped.
    """
    write_apart(
        list(values),
        lambda run_ids: store({pk: values[pk] for pk in run_ids}, tokens),
        lambda pk, _cause: fallback({pk: values[pk]}, tokens),
    )


def _report_escaped_progress(values: Mapping[int, Any], tokens: Tokens) -> None:
    in_ascii = {pk: (percent, escaped(message)) for pk, (percent, message) in values.items()}
    lifecycle.report_progress(in_ascii, tokens)


def _store_checkpoints_as_text(values: Mapping[int, Any], tokens: Tokens) -> None:
    lifecycle.store_checkpoints(values, tokens, as_text=True)


def _store_escaped_output(values: Mapping[int, Any], tokens: Tokens) -> None:
    lifecycle.store_live_output({pk: escaped(text) for pk, text in values.items()}, tokens)
