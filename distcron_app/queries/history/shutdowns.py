"""Explain the runs that a node has ended because it was stopping."""

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from distcron_app.models import Run
from distcron_app.models.nodes import KILLED_IN_DRAIN

# These errors are stored in runs. They are always in English and must not change.
_AFTER_DRAIN = gettext_noop("killed at the end of the drain period")
_KILLED = (_AFTER_DRAIN, gettext_noop("killed after a second stop signal"))
_CELERY_STOPPED = gettext_noop("Celery stopped")


def was_killed(run: Run) -> bool:
    """Return whether the run's node has killed the job, which therefore cannot still be running."""
    return run.reason == Run.Reason.SHUTDOWN and run.error in _KILLED


def translate_error(error: str) -> str:
    """Return the translation of an error that a stopping node has stored in English.

    Return any other error unchanged.
    """
    return _(error) if error in (*_KILLED, _CELERY_STOPPED, KILLED_IN_DRAIN) else error


def shutdown_advice(run: Run) -> str:
    """Return advice on how to keep a node's shutdown from ending the job again."""
    if run.node is not None and run.node.is_celery:
        return ""
    if was_killed(run) and run.error != _AFTER_DRAIN:
        return _(
            "To prevent this, send only one stop signal, and wait for the node to exit. If the "
            "service's stop timeout has killed the node's parent process, increase that timeout."
        )
    return _(
        "To prevent this, deploy with runscheduler --hot-restart and schedulerctl restart, "
        "without a time limit for old jobs. Before you stop a node, pause it and let its jobs "
        "finish, or increase DRAIN_SECONDS."
    )
