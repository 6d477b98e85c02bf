"""A no-op Procrastinate task."""

import os

from procrastinate import App, PsycopgConnector

BATCH = 500

app = App(connector=PsycopgConnector(conninfo=os.environ["DATABASE_URL"]))


async def _noop() -> None:
    pass


noop = app.task(name="noop")(_noop)


def enqueue(jobs: int) -> None:
    """Create the tables and enqueue the jobs."""
    with app.open():
        app.schema_manager.apply_schema()
        for _ in range(jobs // BATCH):
            noop.batch_defer(*[{}] * BATCH)
