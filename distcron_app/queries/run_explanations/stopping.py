"""Explain how a running job is stopped, and whether a user can force it to stop."""

from datetime import datetime, timedelta

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.lifecycle.attempts.execution import Limits, is_forced, limits_of, placement_of
from distcron_app.models import Node, Run
from distcron_app.queries.run_explanations.output import escape_control_characters


def kill_grace_seconds(run: Run) -> int | None:
    """Return the seconds from a cancellation until the job is killed, or None if it cannot be."""
    if placement := placement_of(run):
        is_killable = placement.kind == "process"
    else:
        is_killable = run.schedule is not None and run.schedule.is_killable
    return limits_of(run).kill_grace_seconds if is_killable else None


def may_force_stop(run: Run, now: datetime) -> bool:
    """Return whether to offer a forced stop."""
    return not is_forced(run) and not forced_stop_refusal(run, now)


def may_force_with_cancel(run: Run) -> bool:
    """Return whether a cancellation alone may not end the job, but a forced stop would."""
    if run.state != Run.State.RUNNING or run.node is None:
        return False
    return kill_grace_seconds(run) is None and not _restart_advice(run, run.node)


def forced_stop_refusal(run: Run, now: datetime, *, skips_grace: bool = False) -> str:
    """Return why the run cannot be forced to stop, or ""."""
    if run.is_final:
        return _("The run has already ended.")
    if run.state != Run.State.RUNNING or run.node is None:
        return _("No node is executing its job, so there is nothing to force.")
    if run.cancel_requested_at is None:
        return _("Cancel the run first, so that its job can stop cleanly.")
    if not (skips_grace or _has_outlasted_grace(run, now)):
        message = _("The job has %d s from the cancellation to stop cleanly. Try again after that.")
        return message % limits_of(run).kill_grace_seconds
    return _restart_advice(run, run.node)


def describe_stopping(run: Run, now: datetime) -> str:
    """Describe what happens to a running job that was asked to stop."""
    placement = placement_of(run)
    if placement and placement.waits_for:
        message = ngettext(
            "Its worker (process %(pid)d) takes no new runs, and is killed when run %(runs)s has "
            "ended. If that run hangs too, cancel it and force it to stop.",
            "Its worker (process %(pid)d) takes no new runs, and is killed when its other runs "
            "have ended, including %(runs)s. If they hang too, cancel them and force them to stop.",
            len(placement.waits_for),
        )
        runs = ", ".join(f"#{pk}" for pk in placement.waits_for)
        return message % {"pid": placement.pid, "runs": runs}
    if is_forced(run):
        return _("A forced stop was requested. Waiting for the node to kill the job's process.")
    if _has_outlasted_grace(run, now):
        message = _(
            "The job has not stopped within its grace period. To end it, select “Force stop”, or "
            "run: python manage.py schedulerctl cancel %d --force --reason TEXT"
        )
        return forced_stop_refusal(run, now) or message % run.pk
    if (seconds := kill_grace_seconds(run)) is not None:
        message = _(
            "The grace period is %d s. The process receives SIGTERM halfway through, and "
            "is killed with its child processes at the end."
        )
        return message % seconds
    message = _(
        "A job that shares its process stops only if it checks for cancellation. If it is still "
        "running %d s after you cancel it, you can force it to stop."
    )
    return message % limits_of(run).kill_grace_seconds


def describe_edited_limits(run: Run) -> str:
    """Describe the timeouts of a running attempt if its schedule now has other limits."""
    limits = limits_of(run)
    if run.schedule is None or limits == Limits.of(run.schedule):
        return ""
    sentences = [_("The schedule's limits have changed, which affects only later attempts.")]
    if seconds := limits.run_timeout_seconds:
        sentences.append(_("This attempt started with a timeout of %d s.") % seconds)
    if seconds := limits.total_timeout_seconds:
        sentences.append(_("This attempt started with a total timeout of %d s.") % seconds)
    if len(sentences) == 1:
        sentences.append(_("This attempt started without a timeout. To end it, cancel the run."))
    return " ".join(sentences)


def _has_outlasted_grace(run: Run, now: datetime) -> bool:
    grace = timedelta(seconds=limits_of(run).kill_grace_seconds)
    return run.cancel_requested_at is not None and now >= run.cancel_requested_at + grace


def _restart_advice(run: Run, node: Node) -> str:
    placement = placement_of(run)
    if not node.is_celery or (placement and placement.kind == "celery_process"):
        return ""
    message = _(
        "This Celery worker cannot force a job to stop. To end the job, kill process %(pid)d "
        "on %(host)s, and make sure that the worker is restarted."
    )
    return message % {"pid": node.pid, "host": escape_control_characters(node.host)}
