"""Jobs that end in every possible way, and report which of their local objects still exist."""

import asyncio
import contextlib
import dataclasses
import gc
import logging
import socket
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import requests
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import IntegrityError, transaction

from distcron_app import JobContext, job
from distcron_app.errors import RetryLater

PREFIX = "tests.ending_"
logger = logging.getLogger("shop")
_alive = weakref.WeakSet()


class Local:
    """An object that only a job's local variable refers to."""

    def __init__(self, ending):
        gc.disable()
        self.ending = ending
        _alive.add(self)


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    code: int


def register():
    job(name=PREFIX + "sync")(end)
    job(name=PREFIX + "async")(end_async)
    job(name=PREFIX + "loop", shared_loop=True)(end_async)
    job(name=PREFIX + "survivors", shared_loop=True)(survivors)


def passing_middleware(get_result):
    def middleware(attempt):
        result = get_result(attempt)
        if result.exception is not None:
            raise result.exception

    return middleware


def end(context: JobContext, ending: str):
    local = Local(ending)
    SYNC_ENDINGS[ending](context, local)


async def end_async(context: JobContext, ending: str):
    local = Local(ending)
    await ASYNC_ENDINGS[ending](context, local)


async def survivors():
    return sorted(each.ending for each in _alive)


def success(context, local):
    pass


def error(context, local):
    raise ValueError("bad row")


def _caught(local):
    """Return an exception that one of its own frames refers to."""
    try:
        error(None, local)
    except ValueError as caught:
        kept = caught
    return kept


def saved_error(context, local):
    last_error = _caught(local)
    raise last_error


def cause(context, local):
    raise OSError from _caught(local)


def hidden_context(context, local):
    try:
        saved_error(context, local)
    except ValueError:
        raise OSError from None


def group(context, local):
    raise ExceptionGroup("rows", [ExceptionGroup("nested", [_caught(local)])])


def payload(context, local):
    raise ValueError(local)


def invalid_model(context, local):
    Group(name="x" * 200).full_clean()


def unrelated_error(context, local):
    errors = []
    try:
        error(context, local)
    except ValueError as caught:
        errors.append(caught)
    raise ValueError(f"{len(errors)} rows failed")


def integrity_error(context, local):
    with transaction.atomic():
        for _ in range(2):
            Group.objects.create(name="twice")


def caught_integrity_error(context, local):
    with contextlib.suppress(IntegrityError):
        integrity_error(context, local)


def open_transaction(context, local):
    transaction.atomic().__enter__()
    error_after_caught_one(context, local)


def error_after_caught_one(context, local):
    caught_integrity_error(context, local)
    raise ValueError("1 row failed")


def frozen(context, local):
    raise FrozenError(1)


def future(context, local):
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(error, context, local)
    result.result()


def refused_request(context, local):
    with socket.socket() as closed, requests.Session() as session:
        closed.bind(("127.0.0.1", 0))
        session.trust_env = False
        session.get(f"http://127.0.0.1:{closed.getsockname()[1]}/", timeout=30)


def retry(context, local):
    raise RetryLater(60)


def exit_code(context, local):
    sys.exit(3)


def exit_zero(context, local):
    sys.exit(0)


def logged_error(context, local):
    try:
        error(context, local)
    except ValueError:
        logger.exception("A row failed")


def on_commit(context, local):
    transaction.on_commit(lambda: error(context, local))


def _stop(context, reason):
    threading.Thread(target=context.cancel, args=["it was stopped"], kwargs=reason).start()


def timeout(context, local):
    _stop(context, {"reason": "timeout"})
    context.wait(60)


def cancelled(context, local):
    _stop(context, {"reason": "cancelled"})
    context.wait(60)


def error_after_timeout(context, local):
    with contextlib.suppress(Exception):
        timeout(context, local)
    saved_error(context, local)


def _directly(function):
    async def ending(context, local):
        function(context, local)

    return ending


async def awaited_timeout(context, local):
    _stop(context, {"reason": "timeout"})
    await asyncio.sleep(60)


async def awaited_cancellation(context, local):
    _stop(context, {"reason": "cancelled"})
    await asyncio.sleep(60)


async def ignored_cancellation(context, local):
    with contextlib.suppress(asyncio.CancelledError):
        await awaited_cancellation(context, local)


async def task_group(context, local):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(asyncio.sleep(60, local))
        tasks.create_task(_directly(error)(context, local))


async def gathered(context, local):
    await asyncio.gather(*(_directly(error)(context, local) for _ in range(2)))


async def own_timeout(context, local):
    await asyncio.wait_for(asyncio.sleep(60, local), 0.001)


async def in_thread(context, local):
    await asyncio.to_thread(error, context, local)


SYNC_ENDINGS = {
    each.__name__: each
    for each in (
        *(error, saved_error, cause, hidden_context, group, frozen, future, refused_request),
        *(retry, exit_code, exit_zero, logged_error, on_commit),
        *(success, payload, invalid_model, unrelated_error, caught_integrity_error),
        *(integrity_error, open_transaction),
        *(error_after_caught_one, timeout, cancelled, error_after_timeout),
    )
}
ASYNC_ENDINGS = {
    **{
        each.__name__: _directly(each)
        for each in (
            *(error, saved_error, cause, group, payload, unrelated_error),
            *(success, retry, exit_code, exit_zero, logged_error),
        )
    },
    **{f"sync_{each.__name__}": sync_to_async(each) for each in (error, timeout, cancelled)},
    **{
        each.__name__: each
        for each in (
            *(awaited_timeout, awaited_cancellation, ignored_cancellation),
            *(task_group, gathered, own_timeout, in_thread),
        )
    },
}
