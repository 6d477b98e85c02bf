"""Distributed cron as a reusable Django app.

Register a function with ``@job``, and optionally schedule it with ``cron()``, ``every()``,
``once()`` or ``after()``: ``@job(schedule=cron("0 2 * * *"))``. A running job gets its
``JobContext`` as a parameter or from ``current_context()``. It can raise ``RetryLater`` to request
a retry, or ``GiveUp`` to prevent one.
"""

from distcron_app.errors import GiveUp, RetryLater
from distcron_app.jobs.context import JobContext, ParentRun, current_context
from distcron_app.jobs.definitions import after, cron, every, once
from distcron_app.jobs.middleware import AttemptResult, JobAttempt
from distcron_app.jobs.registry import job

__all__ = [
    "AttemptResult",
    "GiveUp",
    "JobAttempt",
    "JobContext",
    "ParentRun",
    "RetryLater",
    "__version__",
    "after",
    "cron",
    "current_context",
    "every",
    "job",
    "once",
]

__version__ = "0.11.0"
