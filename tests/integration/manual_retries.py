"""Retry one run, without the permissions and the audit entry of the action."""

from distcron_app.errors import ScheduleBusy
from distcron_app.lifecycle.manual_runs import queue_retries


def queue_retry(run_id):
    """Return the queued run, or None if it cannot be retried. Raise ScheduleBusy at the limit."""
    result = queue_retries([run_id], by="ops", behind=False, ended_by=None).get(run_id)
    if isinstance(result, ScheduleBusy):
        raise result
    return result
