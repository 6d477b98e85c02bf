"""A running job's access to its schedule's history.

This package cannot import the models, so the app supplies the query at start-up.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime

from distcron_app.jobs.context import JobContext

_query: Callable[[JobContext], datetime | None]


def use_query(query: Callable[[JobContext], datetime | None]) -> None:
    """Register the function that ``find_last_success()`` calls."""
    global _query
    _query = query


def find_last_success(context: JobContext) -> datetime | None:
    """Read the value of ``context.last_success_at`` from the database."""
    return _query(context)
