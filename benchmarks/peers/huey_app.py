"""A no-op Huey task that stores its results in Redis."""

import os

from huey import RedisHuey

huey = RedisHuey("peers", url=os.environ["REDIS_URL"], store_none=True)
noop = huey.task(name="noop")(lambda: None)


def enqueue(jobs: int) -> None:
    for _ in range(jobs):
        noop()
