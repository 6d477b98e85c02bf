"""The body of the query job, shared by distcron and its peers."""

import os

from django.contrib.auth import get_user_model

from benchmarks.counting import count_one, count_schedule

# The runs before a burst of the ``schedulers`` benchmark, which have the lowest numbers.
WARM_UP_RUNS = 100


def run_query() -> None:
    """Look up a primary key through the ORM."""
    get_user_model().objects.filter(pk=1).exists()


def run_counted_query() -> None:
    """Run the query and count it, for peers that store no outcome."""
    run_query()
    count_one(os.environ["DISTCRON_BENCH_TRACE"])


def run_numbered_query(number: int) -> int:
    """Run the query and count it for schedule ``number``. Return that, for the stored outcome."""
    run_query()
    count_schedule(number)
    return number
