"""Jobs that log errors before and after a gate, so that their runs can overlap."""

import asyncio
import logging
import os
from pathlib import Path

from asgiref.sync import sync_to_async

from distcron_app import JobContext, job

logger = logging.getLogger("shop")


@job(name="tests.system.app.log_errors")
def log_errors(ctx: JobContext, count: int, gate: str = "/") -> None:
    for _ in range(count):
        logger.error("from %s", ctx.schedule_key)
    while not Path(gate).exists():
        ctx.wait(0.02)
    for _ in range(count):
        logger.error("later")


async def loop_log_errors(ctx: JobContext, count: int, gate: str = "/") -> None:
    for _ in range(count):
        await sync_to_async(logger.error)("from %s", ctx.schedule_key)
    while not await asyncio.to_thread(Path(gate).exists):
        await asyncio.sleep(0.02)
    for _ in range(count):
        logger.error("later")


if os.environ.get("LOOP_JOBS"):
    job(name="tests.system.app.loop_log_errors", shared_loop=True)(loop_log_errors)
