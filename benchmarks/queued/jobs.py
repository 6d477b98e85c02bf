"""The jobs for distcron, which discovers this module."""

import time
from datetime import timedelta

from django.conf import settings

from benchmarks.query import run_counted_query
from distcron_app import every, job


def tick() -> float:
    """Return the time at which the job began."""
    return time.time()


job(name="query")(run_counted_query)
if settings.HAS_SCHEDULE:  # type: ignore[misc]
    job(schedule=every(timedelta(seconds=1)))(tick)
