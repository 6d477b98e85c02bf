"""Explain why a run is in its current state, and what the user can do about it.

Nothing here queries the database; interfaces call ``loading.read_explanation()``.
"""

import dataclasses
import re
import shlex
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from typing import Any

from django.utils.dateparse import parse_datetime
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.jobs.concurrency_keys import masked_key
from distcron_app.jobs.sending.sent_tasks import SentTask
from distcron_app.jobs.task_calls import CALL, digest_of, equal_calls_key
from distcron_app.lifecycle.attempts.output import CAVEATS
from distcron_app.models import Attempt, ChainStart, Node, Run, Schedule
from distcron_app.models.nodes import KILLED_IN_DRAIN
from distcron_app.queries.chains.dropped_children import DROPPED_ADVICE
from distcron_app.queries.cluster.nodes import worked_side_by_side
from distcron_app.queries.history.shutdowns import shutdown_advice, translate_error, was_killed
from distcron_app.queries.run_explanations.maintenance import MaintenancePeriod
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.queries.run_explanations.stopping import describe_edited_limits, describe_stopping
from distcron_app.queries.waiting.obstacles import Obstacle
from distcron_app.workers.attempts import caveats

# The stored formats of a cancellation cause. They are always English and must not change.
_CANCELLED_BY = re.compile(r"by (?P<who>.+?): (?P<why>.*)", re.DOTALL)
_REPLACED = "a newer occurrence replaces it"
_REQUEUED = (Run.Reason.RETRY, Run.Reason.RECOVERY)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class CoalescedRange:
    """Consecutive scheduled times that are recorded as a single skipped run."""

    first: datetime
    last: datetime
    count: int


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """Why a run is in its state, with optional ``advice``.

    ``warning`` describes a problem that did not determine the state.
    """

    why: str
    advice: str = ""
    warning: str = ""
    blocked_by: int | None = None
    stretch: CoalescedRange | None = None
    blocking_schedule: str = ""
    maintenance: MaintenancePeriod | None = None


def explain_run(
    run: Run,
    now: datetime,
    attempts: Sequence[Attempt] = (),
    *,
    served: Collection[str] | None = None,
    blocking_schedule: str = "",
    maintenance: MaintenancePeriod | None = None,
    obstacle: Obstacle | None = None,
) -> Explanation:
    """Explain ``run``. Load its node and schedule with ``select_related()``.

    ``attempts`` are its earlier attempts, oldest first. ``served`` are the queues that have a node,
    or None for all. ``blocking_schedule`` names the blocking run's schedule, if it is a different
    one. ``maintenance`` is the period that holds the run back, or in which it was missed.
    ``obstacle`` is what keeps a queued run from starting.
    """
    warning = _environment_warning(run) or _lock_warning(run) or _queue_warning(run, served)
    warning = f"{warning} {_describe_caveats(run)}".strip()
    explanation = _explain_task(run) or _explain_state(run, now, attempts)
    if obstacle and (wait := _explain_obstacle(run, obstacle)):
        # Keep the account of an earlier attempt, which says why the run is queued again.
        earlier = explanation.why if run.reason in _REQUEUED else ""
        explanation = dataclasses.replace(wait, why=f"{earlier} {wait.why}".strip())
    if blocking_schedule and explanation.blocked_by is not None:
        explanation = dataclasses.replace(
            explanation,
            why=_describe_concurrency_block(run, escape_control_characters(blocking_schedule)),
        )
    if maintenance is not None:
        explanation = _explain_maintenance(run, explanation, maintenance)
    return dataclasses.replace(
        explanation, warning=warning, blocking_schedule=blocking_schedule, maintenance=maintenance
    )


def without_repeated_error(run: Run, why: str) -> tuple[str, str]:
    """Return ``why`` and the run's error for display, without showing the error twice.

    ``why`` is the text of the run's explanation. Either of the two results may be shortened or
    empty.
    """
    error = escape_control_characters(translate_error(run.shown_error))
    if not error or run.reason == Run.Reason.CANCELLED:
        return why, ""
    if run.state == Run.State.FAILED and run.reason == Run.Reason.ERROR:
        return why.removeprefix(_explain_failed(run).why).strip(), error
    return why, "" if error in why else error


def _explain_maintenance(run: Run, usual: Explanation, period: MaintenancePeriod) -> Explanation:
    if run.state == Run.State.QUEUED:
        held = _("It cannot start while maintenance mode is on.")
        return dataclasses.replace(usual, why=period.describe(f"{usual.why} {held}"))
    missed = _("Missed: maintenance mode was on.")
    if run.reason == Run.Reason.COALESCED:
        return dataclasses.replace(usual, why=period.describe(f"{missed} {usual.why}"))
    advice = _("Run the schedule manually if the work is still needed.")
    return dataclasses.replace(usual, why=period.describe(missed), advice=advice)


def _describe_concurrency_block(run: Run, schedule: str) -> str:
    key = masked_key(run.concurrency_key, run.job, run.arguments)
    params = {"schedule": schedule, "key": escape_control_characters(key)}
    if run.state == Run.State.QUEUED:
        message = _(
            "Waiting for a run of “%(schedule)s” with the same concurrency key (%(key)s) to finish."
        )
    elif _details(run).get("replaced"):
        message = _(
            "Skipped: replaced by a newer run with the same concurrency key (%(key)s) "
            "while waiting for a run of “%(schedule)s”."
        )
    else:
        message = _(
            "Skipped: a run of “%(schedule)s” with the same concurrency key (%(key)s) was "
            "still active."
        )
    return message % params


def _environment_warning(run: Run) -> str:
    if run.is_final or run.node_id is not None or run.starts_here:
        return ""
    return _(
        "The run belongs to another environment, so no node here continues it. If it was copied "
        "with the database and blocks a manual run, cancel it."
    )


def _queue_warning(run: Run, served: Collection[str] | None) -> str:
    if run.state != Run.State.QUEUED or served is None or run.queue in served:
        return ""
    message = _("The run cannot start because no active node serves the queue “%s”.")
    return message % run.queue


def _explain_state(run: Run, now: datetime, attempts: Sequence[Attempt]) -> Explanation:
    if run.state == Run.State.SKIPPED:
        return _explain_skipped(run)
    if run.state == Run.State.LOST:
        return _explain_lost(run)
    if run.state in Run.ACTIVE_STATES:
        return _explain_active(run, now)
    if run.state == Run.State.QUEUED:
        blocker = _details(run).get("blocked_by") if run.reason == Run.Reason.OVERLAP else None
        return Explanation(why=_describe_wait(run, now, attempts), blocked_by=_as_int(blocker))
    return _explain_finished(run)


def _explain_task(run: Run) -> Explanation | None:
    """Explain a run that has sent a Celery or Django task and does not know its outcome."""
    if SentTask.from_result(run.result) is None:
        return None
    if run.state == Run.State.SUCCEEDED:
        return Explanation(
            why=_("Sent only: the task was queued, but it is unknown whether it ran or succeeded."),
            advice=_("Outcomes need a result backend and a task that stores its result."),
        )
    if run.node_id is not None or run.state in (Run.State.QUEUED, Run.State.CLAIMED):
        return None
    if run.state == Run.State.RUNNING:
        why = _("The task was sent. Waiting for its worker to report the outcome.")
        return Explanation(why=f"{why} {describe_cancellation(run)}".strip())
    return Explanation(
        why=run.shown_error if run.state == Run.State.LOST else _explain_finished(run).why,
        advice=_("The task may still be queued or running. Check its worker before you retry."),
    )


def _lock_warning(run: Run) -> str:
    cause = _details(run).get("lease_lost")
    if not isinstance(cause, str) or not cause:
        return ""
    message = _(
        "The lock was lost during the run: %(cause)s. The outcome is as reported by the job."
    )
    if run.state in Run.ACTIVE_STATES:
        message = _(
            "The lock was lost: %(cause)s. The job will stop when it next checks for cancellation."
        )
    return message % {"cause": escape_control_characters(cause)}


def describe_chain_parent(start: ChainStart) -> str:
    """Describe the run that triggered this one, and its outcome."""
    params = {"run": start.parent_id, "key": start.parent_key}
    if start.state == Run.State.SUCCEEDED:
        return _("Triggered by run %(run)d of “%(key)s”, which succeeded.") % params
    if start.state == Run.State.LOST:
        return _("Triggered by run %(run)d of “%(key)s”, which was lost.") % params
    if start.state == Run.State.SKIPPED:
        return _("Triggered by run %(run)d of “%(key)s”, which was skipped.") % params
    return _("Triggered by run %(run)d of “%(key)s”, which failed.") % params


def node_name(run: Any) -> str:
    """Return the node name of a run or attempt, or a short id if the node was deleted."""
    return str(run.node.name) if run.node is not None else node_label(run)


def node_name_among(run: Any, rows: Iterable[Any]) -> str:
    """Return the name of a run's node, adding its id if the name is ambiguous in ``rows``.

    ``rows`` are the runs or attempts that are listed together. A name is ambiguous if two of their
    nodes had it at the same time, so a restart, which gives a node a new id, does not count.
    """
    node = run.node
    is_ambiguous = node is not None and any(
        other.name == node.name and other.pk != node.pk and worked_side_by_side(node, other)
        for other in (row.node for row in rows)
        if other is not None
    )
    return node_label(run) if is_ambiguous else node_name(run)


def node_label(run: Any) -> str:
    """Return the node's name for display, with a short id because nodes on a host share a name."""
    if run.node_id is None:
        return ""
    return Node.label_of(run.node.name if run.node else "", run.node_id)


def describe_cancellation(run: Run) -> str:
    """Describe who requested the run's cancellation and why, or return ""."""
    if run.cancel_requested_at is None:
        return ""
    if cancellation := _CANCELLED_BY.fullmatch(run.cancel_cause):
        return _("Cancellation requested by %(who)s: “%(why)s”.") % _escaped_groups(cancellation)
    return _("Cancellation requested: %s.") % _translate_cause(run.cancel_cause)


def cancellation_reason(run: Run) -> str:
    """Return the reason that a user gave for cancelling the run, or ""."""
    cancellation = _CANCELLED_BY.fullmatch(run.cancel_cause)
    return cancellation["why"] if cancellation else ""


def describe_trigger(run: Run) -> str:
    """Describe who triggered a manual run, a backfill run or an awaited task, or return ""."""
    who = {"who": escape_control_characters(run.triggered_by) or _("an unknown user")}
    if run.workload.has_calls and run.triggered_by:
        return _("Enqueued by a run of “%(who)s”, which waits for its outcome.") % who
    if run.trigger == Run.Trigger.BACKFILL:
        return _("Part of backfill %(id)d, started by %(who)s.") % (who | {"id": run.backfill_id})
    if run.trigger == Run.Trigger.MANUAL and run.nominal_at is not None:
        return _("Triggered manually by %(who)s for this scheduled time.") % who
    if run.trigger == Run.Trigger.MANUAL:
        return _("Triggered manually by %(who)s.") % who
    return ""


def _explain_skipped(run: Run) -> Explanation:
    if run.reason == Run.Reason.OVERLAP:
        return _explain_overlap(run, _details(run))
    why, advice = _describe_skip(run)
    return Explanation(why=why, advice=advice, stretch=coalesced_range(run))


def _describe_skip(run: Run) -> tuple[str, str]:
    """Return the reason and the advice."""
    too_old = _("Missed: no node picked up the run within the default catch-up window.")
    match run.reason:
        case Run.Reason.COALESCED:
            return _("Skipped: coalesced into a later run that was also due."), ""
        case Run.Reason.MERGED:
            why = _("Merged into run %d, an equal call. This call's result has that run's outcome.")
            return why % (run.served_by_id or 0), ""
        case _ if run.needs_backfill:
            return too_old, _(
                "Backfill these times if the work is still needed. To catch up after longer "
                "outages, increase the catch-up window (catchup_window_seconds)."
            )
        case _ if run.is_missed:
            return too_old, _(
                "Run the schedule manually if the work is still needed. To catch up after longer "
                "outages, increase its catch-up window (catchup_window_seconds)."
            )
        case Run.Reason.MISFIRE:
            why = _("Missed: no node picked up the run within the misfire grace period.")
            return why, _(
                "This usually means that no node was running at the time. Check the Nodes page."
            )
        case Run.Reason.EXPIRED:
            why = _("Skipped: the run could not start before its start deadline.")
            return why, _("All slots were busy, or an earlier run took too long.")
        case Run.Reason.CALENDAR:
            why = _("Skipped: the date is excluded by the holiday calendar.")
            if (holiday := _details(run).get("why")) and isinstance(holiday, str):
                why = _("Skipped: %s.") % escape_control_characters(holiday)
            return why, _("The schedule's holiday calendar excludes this date.")
        case Run.Reason.INVALID:
            why = _("Skipped: the schedule is invalid.")
            return why, _("Fix and save the schedule to resume it.")
        case Run.Reason.ENVIRONMENT:
            why = _("Skipped: the schedule is limited to other environments.")
            return why, _("Run the schedule manually if the work is still needed.")
        case Run.Reason.CHAIN_DEPTH:
            why = _("Skipped: the maximum chain depth was exceeded.")
            return why, _("The chain has a cycle or is too long. Remove one of its links.")
        case Run.Reason.PAUSED:
            return _("Skipped: the schedule was paused when the run was due."), _(
                "Run the schedule manually if the work is still needed. To catch up "
                "automatically, change how it handles runs missed while paused."
            )
    return _("Skipped: %s.") % run.get_reason_display(), ""


def _explain_overlap(run: Run, details: dict[str, Any]) -> Explanation:
    advice = _(
        "If this keeps happening, check the blocking run. It may take longer than the interval, "
        "or be waiting for a retry or for a node that has its job."
    )
    if details.get(Run.CATCHING_UP):
        advice = _(
            "A catch-up or backfill ran several periods back to back. To run every one, give the "
            'schedule overlap="queue_all" and a large enough max_queued.'
        )
    elif run.trigger == Run.Trigger.CHAIN:
        advice = str(DROPPED_ADVICE)
    if run.trigger == Run.Trigger.CHAIN and run.schedule:
        words = [run.schedule.key, "--at", run.scheduled_time.isoformat(), "--behind"]
        message = _("To make up for this run: python manage.py schedulerctl run %s")
        advice = f"{advice} {message % shlex.join(words)}"
    blocked_by = _as_int(details.get("blocked_by"))
    waiting = _as_int(details.get("waiting"))
    if details.get("replaced"):
        why = _("Skipped: replaced by a newer run while waiting.")
    elif waiting:
        why = ngettext(
            "Skipped: the previous run was still active, and %d run was already waiting.",
            "Skipped: the previous run was still active, and %d runs were already waiting.",
            waiting,
        ) % (waiting)
    else:
        why = _("Skipped: the previous run was still active.")
    return Explanation(why=why, advice=advice, blocked_by=blocked_by)


def _explain_lost(run: Run) -> Explanation:
    late = _("If the node is still alive, its late result will update this run.")
    work = _("It is unknown whether the job completed its work.")
    if run.reason == Run.Reason.RELEASED:
        cause = _("The lock was released manually while the job was running on node %(node)s.")
        late = _("A late result from the node is rejected, but shown with the attempt.")
    elif was_killed(run):
        cause = _("Node %(node)s was stopped, and killed the job.")
        work, late = _("Its work may be half done."), shutdown_advice(run)
    elif run.reason == Run.Reason.SHUTDOWN or run.error == KILLED_IN_DRAIN:
        cause = _("Node %(node)s was stopped while the job was running.")
    elif run.reason == Run.Reason.WORKER_DIED:
        cause = _("The worker process on node %(node)s exited while the job was running.")
    else:
        cause = _("Node %(node)s stopped sending heartbeats while the job was running.")
    if run.delivery == Schedule.Delivery.TRANSACTIONAL:
        work = _(
            "The job is transactional, so none of its writes to the scheduler's database "
            "were or will be committed."
        )
        advice = _(
            "Retry the run if the work is still needed. Side effects outside the database "
            "may already have happened."
        )
    elif run.workload.has_calls:
        advice = _("Check whether the work was done. If not, retry the run.")
    else:
        advice = _("Check whether the work was done. If not, run the schedule manually.")
    cause %= {"node": node_name(run) or _("unknown")}
    return Explanation(why=f"{cause} {work} {_why_not_recovered(run)}", advice=f"{advice} {late}")


def _why_not_recovered(run: Run) -> str:
    if cancellation := describe_cancellation(run):
        return f"{cancellation} " + _("The run will not be restarted.")
    if run.delivery not in Schedule.REPEATING_DELIVERIES:
        return _("With “at most once” delivery, the run is not restarted.")
    if run.recoveries:
        return _("The run was not restarted because it had already been recovered after a crash.")
    return _("The schedule does not allow recovery after a crash.")


def has_silent_node(run: Run, now: datetime) -> bool:
    """Return whether the node of an active run has let its lease expire, or is gone."""
    node = run.node
    return node is None or node.state not in Node.MEMBER_STATES or node.expires_at <= now


def _explain_active(run: Run, now: datetime) -> Explanation:
    if run.is_dispatched:
        return Explanation(
            why=_("Sent to Celery, and waiting for a worker on the queue “%s”.") % run.queue,
            advice=_("If this persists, start a worker: celery -A PROJECT worker -Q %s")
            % run.queue,
        )
    params = {"node": node_name(run) or _("unknown")}
    if has_silent_node(run, now):
        return Explanation(
            why=_("Node %(node)s is not responding. Another node will recover this run shortly.")
            % params,
            advice=_("If this persists, no node is running."),
        )
    if run.state == Run.State.CLAIMED:
        return Explanation(why=_("Claimed by node %(node)s and about to start.") % params)
    why = _("The job is running on node %(node)s.") % params
    if run.over_limit_at is not None:
        why += " " + _("It exceeded its timeout and was asked to stop.")
    elif run.cancel_requested_at is None:
        return Explanation(why=why, advice=describe_edited_limits(run))
    if cancellation := describe_cancellation(run):
        why += f" {cancellation}"
    return Explanation(why=why, advice=describe_stopping(run, now))


def _explain_obstacle(run: Run, obstacle: Obstacle) -> Explanation | None:
    """Put the obstacle into words, or return None if the run's own reason says enough."""
    is_call = run.workload.has_calls
    match obstacle:
        case Obstacle.PAUSE:
            return Explanation(
                why=_("Waiting for the task to be resumed.")
                if is_call
                else _("Waiting for the schedule to be resumed."),
                advice=_("Cancel the run if it should not start after the pause."),
            )
        case Obstacle.UNKNOWN_TASK:
            return Explanation(
                why=_("Waiting: no node has this task."),
                advice=_("Restart the nodes with code that has the task, or cancel the run."),
            )
        case Obstacle.NOT_DUE if is_call and run.reason == Run.Reason.DEFERRED:
            if run.arguments.get(CALL, {}).get("run_after", True):
                return Explanation(why=_("Deferred by run_after until it is due."))
            return Explanation(why=_("Waiting for its caller to commit on another database."))
        case Obstacle.LIMIT if run.schedule:
            why = _("Waiting: the task is at its limit of concurrent runs (%d).")
            if run.concurrency_key == equal_calls_key(digest_of(run.arguments)):
                return Explanation(why=_("Waiting for an equal call to finish."))
            if run.concurrency_key:
                why = _("Waiting: its concurrency key is at the limit of concurrent runs (%d).")
            return Explanation(why=why % run.schedule.active_limit)
        case Obstacle.FULL_SLOTS | Obstacle.NONE if is_call:
            why = _(
                "Waiting for a free slot, behind any tasks that are older or have a higher "
                "priority."
            )
            return Explanation(why=why)
    return None


def _describe_wait(run: Run, now: datetime, attempts: Sequence[Attempt]) -> str:
    """Say why a run is queued."""
    match run.reason:
        case Run.Reason.RECOVERY if run.delivery == Schedule.Delivery.TRANSACTIONAL:
            return _(
                "The run was interrupted, and its writes to the scheduler's database were "
                "rolled back. Waiting to run again."
            )
        case Run.Reason.RECOVERY if attempts and attempts[-1].reason == Run.Reason.RELEASED:
            return _(
                "The lock was released manually during the run. Waiting to run again (“at "
                "least once” delivery)."
            )
        case Run.Reason.RECOVERY:
            return _(
                "The node died during the run. Waiting to run again (“at least once” delivery)."
            )
        case Run.Reason.AGAIN:
            return _("Retried manually. Waiting for a node.")
        case Run.Reason.RETRY:
            params = {"number": run.attempt, "error": escape_control_characters(run.shown_error)}
            return _("Attempt %(number)d failed: %(error)s Waiting to retry.") % params
        case Run.Reason.CATCH_UP:
            return _("Waiting in line with other missed runs to catch up.")
        case Run.Reason.OVERLAP:
            return _("Waiting for an earlier run of this schedule to finish.")
    if run.waits_in_backfill:
        return _("Waiting in line in backfill %d.") % (run.backfill_id or 0)
    if run.is_jitter_pending and run.due_at > now:
        return _("Waiting: the start is delayed by start jitter.")
    return _("Waiting for a node.")


def _explain_finished(run: Run) -> Explanation:
    if run.state == Run.State.SUCCEEDED:
        if run.logged_error_count or _describe_caveats(run) or _lock_warning(run):
            return Explanation(why=_("The job ended without raising an exception."))
        return Explanation(why=_("The job completed successfully."))
    ended = _explain_cancelled(run) if run.state == Run.State.CANCELLED else _explain_failed(run)
    if run.delivery == Schedule.Delivery.TRANSACTIONAL and run.started_at:
        rollback = _("Its writes to the scheduler's database were rolled back.")
        return dataclasses.replace(ended, why=f"{ended.why} {rollback}")
    return ended


def _explain_failed(run: Run) -> Explanation:
    match run.reason:
        case Run.Reason.SHUTDOWN:
            advice = shutdown_advice(run)
        case _ if run.logged_error_count and run.error.startswith("LoggedError: "):
            return Explanation(why=_("The job logged an error."))
        case Run.Reason.JOB_NOT_FOUND if run.schedule and run.schedule.job != run.job:
            advice = _("Run the schedule manually if the work is still needed.")
        case Run.Reason.JOB_NOT_FOUND:
            advice = _("Deploy the code that registers the job on every node.")
        case Run.Reason.INVALID_ARGUMENTS:
            advice = _("Fix the schedule's arguments.")
        case Run.Reason.TIMEOUT:
            advice = _("Find out why the job was slow, or increase its timeout.")
        case Run.Reason.WORKER_DIED:
            advice = _("A common cause is running out of memory. Check the host's system log.")
        case _:
            advice = ""
    return Explanation(why=_("Failed: %s.") % run.get_reason_display(), advice=advice)


def _explain_cancelled(run: Run) -> Explanation:
    if run.reason != Run.Reason.CANCELLED:
        advice = ""
        if run.reason == Run.Reason.LEASE_LOST and run.workload.allows("run"):
            advice = _("Run the schedule manually if the work is still needed.")
        elif run.reason == Run.Reason.SHUTDOWN:
            advice = shutdown_advice(run)
        return Explanation(why=_("Cancelled: %s.") % run.get_reason_display(), advice=advice)
    # If the job had not started, ``error`` holds the cause. Otherwise it says how the job stopped.
    cancellation = _CANCELLED_BY.fullmatch(run.error) or _CANCELLED_BY.fullmatch(run.cancel_cause)
    if cancellation:
        why = _("Cancelled by %(who)s: “%(why)s”.") % _escaped_groups(cancellation)
    else:
        cause = _translate_cause(run.cancel_cause or run.shown_error)
        why = _("Cancelled: %s.") % (cause or run.get_reason_display())
    started = _("The job had already started.") if run.started_at else _("The job had not started.")
    return Explanation(why=f"{why} {started}")


def _escaped_groups(match: re.Match[str]) -> dict[str, str]:
    return {name: escape_control_characters(text) for name, text in match.groupdict().items()}


def _translate_cause(cause: str) -> str:
    return _("replaced by a newer run") if cause == _REPLACED else escape_control_characters(cause)


def coalesced_range(run: Run) -> CoalescedRange | None:
    """Return the times that a skipped run stands for, if there are several."""
    details = _details(run)
    first, last = (_as_datetime(details.get(name)) for name in ("first_at", "last_at"))
    count = _as_int(details.get("count"))
    if first is None or last is None or count is None or count < 2:
        return None
    return CoalescedRange(first=first, last=last, count=count)


def _details(run: Run) -> dict[str, Any]:
    return run.details if isinstance(run.details, dict) else {}


def _as_datetime(value: Any) -> datetime | None:
    try:
        parsed = parse_datetime(value) if isinstance(value, str) else None
    except ValueError:
        return None
    return parsed if parsed is not None and parsed.tzinfo is not None else None


def _as_int(value: Any) -> int | None:
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def _describe_caveats(run: Run) -> str:
    """Describe what went wrong in the last attempt without changing its outcome, or return ""."""
    sentences = {
        caveats.LOCK_LOST: _(
            "A lock that the job had taken with lock() was lost, so other code may have run at the "
            "same time."
        ),
        caveats.LOCK_SKIPPED: _(
            "This attempt skipped a function because its lock() was taken. If an earlier attempt "
            "was killed, it keeps that lock until the TTL ends, and the work may not be done."
        ),
        caveats.RESULT_CUT: _(
            "The result was too large or not JSON serializable, so only a part of it was stored."
        ),
    }
    if run.workload.has_calls:
        sentences[caveats.RESULT_CUT] = _("The result is cut here. get_result() returns all of it.")
    stored = _details(run).get(CAVEATS, ())
    return " ".join(text for code, text in sentences.items() if code in stored)
