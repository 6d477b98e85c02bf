"""A no-op PgQueuer entrypoint, set up as its "Performance Tuning" guide advises.

That is asyncpg, one connection per worker, a pool for producers and its autovacuum settings. The
tables are durable, which is its default and matches distcron.
"""

import asyncio
import os
import sys
import time

import asyncpg
import uvloop
from pgqueuer import AsyncpgPoolDriver, Job, PgQueuer, Queries

# The same as distcron's BATCH_SIZE, and one producer for each of its nodes.
BATCH = 1_000
PRODUCERS = 2


async def _noop(job: Job) -> None:
    pass


async def work(batch_size: int) -> None:
    """Run a worker."""
    app = PgQueuer.from_asyncpg_connection(await asyncpg.connect(os.environ["DATABASE_URL"]))
    app.entrypoint("noop")(_noop)
    await app.run(batch_size=batch_size)


def enqueue(jobs: int) -> float:
    """Create the tables, enqueue the jobs and return the seconds that enqueueing took."""
    return float(uvloop.run(_enqueue(jobs)))


async def _enqueue(jobs: int) -> float:
    url = os.environ["DATABASE_URL"]
    sizes = [min(BATCH, jobs - first) for first in range(0, jobs, BATCH)]
    async with asyncpg.create_pool(url, min_size=PRODUCERS, max_size=PRODUCERS) as pool:
        queries = Queries(AsyncpgPoolDriver(pool))
        await queries.install()
        await queries.optimize_autovacuum()
        started = time.perf_counter()
        await asyncio.gather(*(_produce(queries, sizes[n::PRODUCERS]) for n in range(PRODUCERS)))
        return time.perf_counter() - started


async def _produce(queries: Queries, sizes: list[int]) -> None:
    for size in sizes:
        await queries.enqueue(["noop"] * size, [None] * size, [0] * size)


if __name__ == "__main__":
    uvloop.run(work(int(sys.argv[1])))
