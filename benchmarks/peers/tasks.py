"""The query job as a task of Huey's Django integration, which discovers this module."""

from huey.contrib.djhuey import db_task

from benchmarks.query import run_counted_query

query = db_task(name="query")(run_counted_query)


def enqueue(jobs: int) -> None:
    for _ in range(jobs):
        query()
