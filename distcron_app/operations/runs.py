"""Trigger, retry and cancel runs, and end a job that has ignored its cancellation."""

import dataclasses
import functools
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, Unpack

from django.core.exceptions import PermissionDenied
from django.db import IntegrityError, InterfaceError, OperationalError
from django.utils.translation import gettext as _

from distcron_app import lifecycle
from distcron_app.database.bulk import batches
from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.errors import JobError, RunMovedOn, ScheduleBusy
from distcron_app.jobs import registry
from distcron_app.lifecycle import audit
from distcron_app.lifecycle.attempts.execution import is_forced
from distcron_app.lifecycle.cancel import request_forced_stop
from distcron_app.lifecycle.chains import inherit_parent
from distcron_app.lifecycle.manual_runs import queue_retries
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.models.schedule_batches import in_transaction
from distcron_app.models.schedule_validation import check_run_arguments
from distcron_app.models.wakeups import wake_nodes_on_commit
from distcron_app.operations.actor import Actor, InvalidInput, Request, idempotent, identify
from distcron_app.queries.history.reruns import find_repeated
from distcron_app.queries.run_explanations.stopping import forced_stop_refusal

# The idempotency key of each run's audit entry, by run id.
type _Keys = Mapping[int, str | None]

# Errors that are not specific to one run. They end a bulk action, because the next run would fail
# in the same way.
_GENERAL_ERRORS = (InterfaceError, OperationalError, InvalidInput, PermissionDenied)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Cancellation:
    """The result of cancelling a run; ``asked_before`` means that nothing changed."""

    run_id: int
    outcome: Literal["cancelled", "asked", "asked_before", "forced"]

    def in_words(self) -> str:
        """Return a message for the user."""
        if self.outcome == "cancelled":
            return _("Run %d is cancelled.") % self.run_id
        if self.outcome == "asked":
            return _("Run %d was asked to stop.") % self.run_id
        if self.outcome == "forced":
            return _("Run %d will be killed once its worker has no other runs.") % self.run_id
        return _("Run %d was already asked to stop.") % self.run_id


def run_now(
    schedule: Schedule,
    *,
    arguments: Mapping[str, Any] | None = None,
    nominal_at: datetime | None = None,
    like: Run | None = None,
    behind: bool = False,
    **by: Unpack[Request],
) -> Run:
    """Queue a manual run, even if the schedule is paused.

    The job sees ``nominal_at`` (aware) as its scheduled time; a scheduled run for that time is not
    affected. The same idempotency key returns the same run.

    If an unsuccessful chained run has the same time, the new run repeats it and gets its parent.
    Several runs can have the same time, so pass the run that the user has chosen, if any, as
    ``like``.

    Raise ScheduleBusy if a run is queued or active, unless ``behind`` is set. Raise UnknownJob or
    InvalidArguments if the run could not start.
    """
    author = identify(**by)
    key = author.key("run_now", schedule.pk)

    def queue() -> Run:
        check_run_arguments(schedule, arguments)
        earlier = find_repeated(schedule, nominal_at, like) if nominal_at else None
        at = earlier.scheduled_time if earlier else nominal_at
        run = lifecycle.queue_manual(
            schedule, by=author.name, arguments=arguments, nominal_at=at, behind=behind
        )
        if earlier:
            inherit_parent(run, earlier)
        after = {"run": run.pk, "arguments": run.arguments}
        if at is not None:
            after["nominal_at"] = audit.json_value(at)
        author.record("run_now", schedule, after=after, idempotency_key=key)
        return run

    return idempotent(key, lambda after: _read_runs([after]).get(after["run"]), queue, ScheduleBusy)


def retry_run(
    run: Run, *, behind: bool = False, ended_by: datetime | None = None, **by: Unpack[Request]
) -> Run:
    """Queue one more attempt of a failed, cancelled or lost run.

    Raise RunMovedOn if it is in another state, it ended after ``ended_by`` or its schedule was
    deleted. Raise ScheduleBusy at the schedule's concurrency limit, unless ``behind`` is set. Raise
    UnknownJob or InvalidArguments if the run could not start.
    """
    return _only(retry_each([run], behind=behind, ended_by=ended_by, **by))


def retry_each(
    runs: Iterable[Run],
    *,
    behind: bool = True,
    ended_by: datetime | None = None,
    **by: Unpack[Request],
) -> dict[int, Run | Exception]:
    """Retry each run, and return its queued run or its error, by run id.

    The errors are those of ``retry_run()``. Here ``behind`` is set by default, so a run is queued
    even if its schedule is at the concurrency limit.
    """
    author = identify(**by)

    def queue(batch: Sequence[Run], keys: _Keys) -> dict[int, Run | Exception]:
        ids: list[int] = []
        results: dict[int, Run | Exception] = {}
        for run, error in zip(batch, _start_errors(batch), strict=True):
            if error is None:
                ids.append(run.pk)
            else:
                results[run.pk] = error
        results.update(queue_retries(ids, by=author.name, behind=behind, ended_by=ended_by))
        drafts = [
            author.draft(
                "run_again",
                queued,
                after={"run": pk, "after_attempt": queued.attempt},
                idempotency_key=keys[pk],
            )
            for pk, queued in results.items()
            if isinstance(queued, Run)
        ]
        audit.record_all(drafts)
        return results | _not_retried([pk for pk in ids if pk not in results])

    return _once_each("run_again", runs, author, _read_runs, queue)


def _start_errors(runs: Sequence[Run]) -> list[Exception | None]:
    """Return the error that would keep each run from starting, or None if it can start."""
    errors: list[Exception | None] = []
    while len(errors) < len(runs):
        try:
            # Use a savepoint. A job's validator may raise anything, and a query that fails in it
            # must not break the outer transaction.
            with atomic():
                for run in runs[len(errors) :]:
                    try:
                        registry.get(run.job).check(run.arguments)
                        errors.append(None)
                    except JobError as error:
                        errors.append(error)
        except _GENERAL_ERRORS:
            raise
        except Exception as error:  # noqa: BLE001 - it is returned as the run's result
            errors.append(error)
    return errors


def cancel_run(run: Run, **by: Unpack[Request]) -> Cancellation:
    """Cancel a queued or claimed run, or ask a running one to stop.

    A running job may still succeed. Raise ValueError without a reason, and RunMovedOn if the run
    has ended.
    """
    return _only(cancel_each([run], **by))


def cancel_each(runs: Iterable[Run], **by: Unpack[Request]) -> dict[int, Cancellation | Exception]:
    """Cancel each run like ``cancel_run()``, and return the results by run id.

    The result for a run that has already ended is a RunMovedOn error, which is not raised. Raise
    ValueError without a reason.
    """
    author = identify(**by, requires_reason=True)

    def cancel(batch: Sequence[Run], keys: _Keys) -> dict[int, Cancellation | Exception]:
        ids = [run.pk for run in batch]
        done = lifecycle.request_cancel(ids, cause=f"by {author.name}: {author.reason}")
        outcomes = dict.fromkeys(done.cancelled, "cancelled") | dict.fromkeys(done.asked, "asked")
        changes = {pk: {"run": pk, "outcome": outcome} for pk, outcome in outcomes.items()}
        drafts = [
            author.draft("cancel", run, after=changes[run.pk], idempotency_key=keys[run.pk])
            for run in batch
            if run.pk in changes
        ]
        audit.record_all(drafts)
        unchanged = _not_cancelled([pk for pk in ids if pk not in changes])
        return unchanged | _read_cancellations(changes.values())

    return _once_each("cancel", runs, author, _read_cancellations, cancel)


def _once_each[T](
    verb: str,
    runs: Iterable[Run],
    author: Actor,
    read_results: Callable[[Iterable[Any]], Mapping[int, T]],
    change: Callable[[Sequence[Run], _Keys], Mapping[int, T | Exception]],
) -> dict[int, T | Exception]:
    """Apply ``change`` to the runs in batches, and return the results by run id.

    Each batch is one transaction. As in ``idempotent()``, a run that was already changed under this
    idempotency key gets its earlier result, which ``read_results`` rebuilds from the audit log.
    """

    def previous(keys: Iterable[str | None]) -> Mapping[int, T]:
        entries = AuditEntry.objects.filter(idempotency_key__in=[key for key in keys if key])
        return read_results(entries.values_list("after", flat=True))

    by_id: dict[int, T | Exception] = {}
    for batch in batches({run.pk: run for run in runs}.values()):
        keys = {run.pk: author.key(verb, run.pk) for run in batch}
        done = previous(keys.values())
        results: Mapping[int, T | Exception] = {}
        while pending := [run for run in batch if run.pk not in done]:
            try:
                # in_transaction() retries after a deadlock. One can occur because the "replace"
                # overlap policy locks the competing runs by state instead of by id.
                results = in_transaction(functools.partial(change, pending, keys))
                break
            except IntegrityError:
                known, done = done, previous(keys.values())
                if done.keys() <= known.keys():
                    raise
        if not all(isinstance(each, Exception) for each in results.values()):
            wake_nodes_on_commit()
        lost = [pk for pk, each in results.items() if isinstance(each, RunMovedOn | ScheduleBusy)]
        results = {**results, **done, **previous(keys[pk] for pk in lost)}
        by_id |= {pk: results[pk] for pk in keys}
    return by_id


def _only[T](results: Mapping[int, T | Exception]) -> T:
    (result,) = results.values()
    if isinstance(result, Exception):
        raise result
    return result


def _read_runs(changes: Iterable[Any]) -> dict[int, Run]:
    return Run.objects.in_bulk([after["run"] for after in changes])


def _read_cancellations(changes: Iterable[Any]) -> dict[int, Cancellation]:
    return {
        each["run"]: Cancellation(run_id=each["run"], outcome=each["outcome"]) for each in changes
    }


def _not_cancelled(ids: Sequence[int]) -> dict[int, Cancellation | Exception]:
    runs = Run.objects.only("state").in_bulk(ids)
    message = _("already ended (%s), so it was not cancelled.")
    return {
        pk: Cancellation(run_id=pk, outcome="asked_before")
        if pk in runs and runs[pk].state in Run.OPEN_STATES
        else RunMovedOn(pk, message % _state_label(runs.get(pk)))
        for pk in ids
    }


def _not_retried(ids: Sequence[int]) -> dict[int, RunMovedOn]:
    runs = Run.objects.only("state", "schedule", "trigger", "triggered_by").in_bulk(ids)
    schedules = Schedule.objects.filter(pk__in={run.schedule_id for run in runs.values()})  # type: ignore[misc]
    existing = set(schedules.values_list("pk", flat=True))

    def problem(run: Run | None) -> str:
        if run is None or run.state not in Run.RETRYABLE_STATES:
            message = _("its state is %s. Only a failed, cancelled or lost run can be retried.")
            return message % _state_label(run)
        if run.is_awaited:
            message = _("schedule %r enqueued this call. Retry that schedule's run instead.")
            return message % run.triggered_by
        if run.schedule_id in existing:
            return _("it has ended again in the meantime, so it was not retried.")
        return _("its schedule was deleted, so it cannot be retried.")

    return {pk: RunMovedOn(pk, problem(runs.get(pk))) for pk in ids}


def _state_label(run: Run | None) -> str:
    return _("pruned") if run is None else run.get_state_display()


def force_stop(run: Run, *, skips_grace: bool = False, **by: Unpack[Request]) -> Cancellation:
    """Have the worker of a cancelled run killed, once the worker's other runs have ended.

    Raise ValueError without a reason. Raise RunMovedOn unless the job has outlasted the grace
    period of its cancellation, in a process that its node can kill. With ``skips_grace``, the grace
    period need not have ended. Repeating the call changes nothing.
    """
    author = identify(**by, requires_reason=True)
    key = author.key("force_stop", run.pk)
    result = Cancellation(run_id=run.pk, outcome="forced")

    def force() -> Cancellation:
        rows = Run.objects.filter(pk=run.pk)
        # Lock the run in a separate query, because a locking join would also lock the schedule and
        # the node.
        if not rows.select_for_update().values_list("pk"):
            raise RunMovedOn(run.pk, _("pruned"))
        current = rows.select_related("schedule", "node").get()
        if refusal := forced_stop_refusal(current, database_now(), skips_grace=skips_grace):
            raise RunMovedOn(run.pk, refusal)
        if not is_forced(current):
            request_forced_stop(current)
            author.record("force_stop", current, after={"run": run.pk}, idempotency_key=key)
        return result

    return idempotent(key, lambda _after: result, force)
