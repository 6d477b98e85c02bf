"""Jobs that the benchmarks schedule."""

import asyncio
import math
import os
import threading
import time
import weakref

from asgiref.sync import sync_to_async

from benchmarks.counting import count_one, count_schedule
from benchmarks.query import run_query
from distcron_app import JobContext, job

HELD_BYTES = 2_000_000
# The time that a node may take to log a job's failure, after which its objects must be freed.
FREED_SECONDS = 2.0


@job
def trace(context: JobContext) -> None:
    """Append the scheduled time to a file, to detect duplicates independently of the database."""
    line = f"{context.scheduled_at.isoformat()}\n".encode()
    # One write to a file opened with O_APPEND: lines of several processes never mix.
    file = os.open(os.environ["DISTCRON_BENCH_TRACE"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    try:
        os.write(file, line)
    finally:
        os.close(file)


@job
def noop() -> None:
    """Count the execution and return."""
    count_one(os.environ["DISTCRON_BENCH_TRACE"])


@job
def timed_noop(context: JobContext) -> float:
    """Like ``noop``, but return the seconds from the scheduled time to the job's first line."""
    delay = time.time() - context.scheduled_at.timestamp()
    count_one(os.environ["DISTCRON_BENCH_TRACE"])
    return delay


@job
def hold(seconds: float) -> None:
    """Occupy a worker slot for ``seconds``."""
    time.sleep(seconds)


@job
def count(context: JobContext) -> None:
    """Like ``noop``, but count per schedule, so that a duplicate cannot hide a loss."""
    count_schedule(context.schedule_id)


@job
def query(context: JobContext) -> None:
    """Run one ORM query."""
    run_query()
    count_schedule(context.schedule_id)


@job
def query_and_wait(context: JobContext) -> None:
    """Like ``query``, but wait for 2 ms, as for a database on another host."""
    time.sleep(0.002)
    query(context)


@job
def timed_query(context: JobContext) -> float:
    """Like ``query``, but return the seconds from the scheduled time to the job's first line."""
    delay = time.time() - context.scheduled_at.timestamp()
    query(context)
    return delay


@job
def timed_sleep(context: JobContext) -> float:
    """Like ``timed_query``, but sleep for 0.2 s instead of the query."""
    delay = time.time() - context.scheduled_at.timestamp()
    time.sleep(0.2)
    count_schedule(context.schedule_id)
    return delay


@job(shared_loop=True)
async def wait(context: JobContext, seconds: float) -> None:
    """Wait as for an HTTP response."""
    count_schedule(context.schedule_id)
    await asyncio.sleep(seconds)


@job
def fail_once(context: JobContext) -> None:
    """Fail in the first attempt."""
    count_schedule(context.schedule_id)
    if context.attempt == 1:
        raise ConnectionError("The service is unavailable.")


@job
def report_progress(context: JobContext) -> None:
    """Report progress once."""
    context.progress(50, "Halfway")
    count_schedule(context.schedule_id)


class _Download:
    """Memory and an open file. It counts the downloads of ended runs that were not freed."""

    def __init__(self) -> None:
        self.content, self.file = os.urandom(HELD_BYTES), open(os.devnull)  # noqa: SIM115
        self.left_at = math.inf
        with _downloads_lock:
            for other in list(_downloads):
                if time.monotonic() - other.left_at > FREED_SECONDS:
                    _downloads.remove(other)
                    count_one(os.environ["DISTCRON_BENCH_TRACE"])
            _downloads.add(self)

    def __enter__(self) -> _Download:
        return self

    def __exit__(self, *_: object) -> None:
        self.left_at = time.monotonic()


_downloads, _downloads_lock = weakref.WeakSet[_Download](), threading.Lock()


@job
def hold_and_fail(context: JobContext, seconds: float) -> None:
    """Hold memory, a file and a connection for ``seconds``, and then raise."""
    with _Download() as download:
        run_query()
        context.wait(seconds)
        raise ValueError(len(download.content))


@job(shared_loop=True)
async def hold_and_fail_on_loop(seconds: float) -> None:
    """Like ``hold_and_fail``, but on the shared event loop."""
    with _Download() as download:
        await sync_to_async(run_query)()
        await asyncio.sleep(seconds)
        raise ValueError(len(download.content))
