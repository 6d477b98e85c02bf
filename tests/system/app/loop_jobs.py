"""Jobs for the shared event loop. They are registered on request, because that adds a lane."""

import asyncio
import contextvars
import ctypes
import logging
import os
import signal
import threading
import time
from pathlib import Path
from typing import Any

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection
from django.utils import timezone, translation

from distcron_app import JobContext, job
from tests.system.app import harmful_jobs, jobs

PREFIX = "tests.system.app.loop_"
tenant = contextvars.ContextVar("tenant", default=0)
_barriers: dict[int, asyncio.Barrier] = {}


def register() -> None:
    for each in (
        hold,
        meet,
        throw,
        log_slowly,
        resist,
        abandon,
        query,
        iterate,
        crash,
        block,
        leak,
    ):
        job(name=PREFIX + each.__name__, shared_loop=True)(each)
    job(name=PREFIX + "last_success", shared_loop=True)(jobs.await_last_success)


def tenant_middleware(get_result: Any) -> Any:
    def middleware(attempt: Any) -> None:
        tenant.set(attempt.context.run_id)
        print(get_result(attempt).state)

    return middleware


def query_middleware(get_result: Any) -> Any:
    def middleware(attempt: Any) -> None:
        _execute("SELECT 1")
        get_result(attempt)

    return middleware


def session_middleware(get_result: Any) -> Any:
    def middleware(attempt: Any) -> None:
        _execute("SET search_path = tenant")
        get_result(attempt)

    return middleware


async def hold(context: JobContext, gate: str) -> int:
    context.progress(1)
    while not Path(gate).exists():
        await asyncio.sleep(0.02)
    return os.getpid()


async def meet(context: JobContext, parties: int) -> list[Any]:
    """Return the state that the run started with, once all parties are running."""
    state = [translation.get_language(), timezone.get_current_timezone_name(), tenant.get()]
    translation.activate("fr")
    timezone.activate("Europe/Riga")
    tenant.set(-1)
    print(context.run_id)
    await _meet(parties)
    await sync_to_async(logging.getLogger("shop").warning)("%s", context.run_id)
    return state


async def throw(kind: str, in_task: bool = False) -> None:
    if in_task:
        await asyncio.create_task(throw(kind))
    raise {
        "error": ValueError("as asked"),
        "exit": SystemExit(3),
        "exit_zero": SystemExit(0),
        "interrupt": KeyboardInterrupt(),
        "cancelled": asyncio.CancelledError(),
    }[kind]


async def log_slowly(context: JobContext, gate: str) -> None:
    """Fail, and block the logging of that failure until ``gate`` exists."""

    def wait(record: logging.LogRecord) -> bool:
        context.progress(1)
        while not Path(gate).exists():
            time.sleep(0.02)
        return True

    logging.getLogger("distcron.jobs").addFilter(wait)
    raise ValueError("as asked")


async def resist(context: JobContext, how: str) -> None:
    def block() -> None:
        context.progress(1)
        threading.Event().wait()

    if how == "block":
        block()
    if how == "block_thread":
        await sync_to_async(block)()
    if how == "block_forever":
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGURG})  # like a C library
        block()
    if how == "swallow_all":
        # Otherwise the signal could arrive outside the try block.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGURG})
    context.progress(1)
    swallowed = {"obey": (), "swallow": asyncio.CancelledError, "swallow_all": BaseException}[how]
    while True:
        try:
            await asyncio.Event().wait()
        except swallowed:
            continue


async def abandon() -> None:
    async def linger() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.to_thread(print, "cleaned up")

    asyncio.create_task(linger())  # noqa: RUF006
    await asyncio.sleep(0)


async def query(statements: list[str], parties: int = 1) -> Any:
    """Make one call per statement, each after all parties have made the previous one."""
    if parties > 1:
        await Group.objects.acount()
    for statement in statements:
        await _meet(parties)
        result = await sync_to_async(_execute)(statement)
    return result


async def iterate() -> list[str]:
    names = []
    async for group in Group.objects.order_by("name").aiterator(chunk_size=1):
        names.append(group.name)
        await asyncio.sleep(0.01)
    return names


async def crash() -> None:
    os._exit(7)


async def block(context: JobContext, gate: str, holds_gil: bool = False) -> None:
    context.progress(1)
    sleep = ctypes.PyDLL(None).sleep if holds_gil else time.sleep
    while not Path(gate).exists():
        sleep(600 if holds_gil else 0.02)


async def leak() -> None:
    harmful_jobs.leak()


async def _meet(parties: int) -> None:
    await _barriers.setdefault(parties, asyncio.Barrier(parties)).wait()


def _execute(statement: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0] if cursor.description else None
