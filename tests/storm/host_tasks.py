"""The ``tasks.py`` of the storm's project, and the program that enqueues its tasks.

Each call has a random number. The caller and the task record what they do with it in a file.
"""

import asyncio
import contextlib
import json
import os
import random
import threading
import time
import uuid
from datetime import UTC, datetime, timedelta

from django.contrib.auth.models import Group
from django.db import Error, connection, transaction
from django.tasks import task

CALLS_PER_SECOND = 8
# Most tasks may start at once, and some only long after the storm.
DELAYS = [None] * 14 + [1, 3, 5, 10, 20, 30 * 86_400]


def record(kind, number, **details):
    effect = {"kind": kind, "number": number, "time": time.time(), **details}
    with open("effects.jsonl", "a") as file:
        file.write(json.dumps(effect) + "\n")


@contextlib.contextmanager
def traced(context, number):
    record("task_begin", number, attempt=context.attempt, member=os.environ["STORM_MEMBER"])
    yield
    record("task_end", number)


@task(takes_context=True)
def work(context, number, seconds=0):
    with traced(context, number):
        threading.Event().wait(seconds)  # ignores requests to stop
    return number


@task(takes_context=True)
async def coroutine(context, number):
    with traced(context, number):
        await asyncio.sleep(0.3)
    return number


@task(takes_context=True)
def repeatable(context, number):
    with traced(context, number):
        threading.Event().wait(2)
    return number


@task(takes_context=True)
def retried(context, number):
    with traced(context, number):
        if context.attempt == 1:
            raise ConnectionError("The first attempt always fails.")
    return number


@task(takes_context=True)
def write(context, number):
    with traced(context, number):
        Group.objects.create(name=f"written {number} {uuid.uuid4()}")
    return number


CALLS = [
    *[(work, {})] * 5,
    (work, {"seconds": 3}),
    (work.using(queue_name="celery"), {}),
    *[(each, {}) for each in (coroutine, repeatable, retried, write)],
]

if os.environ.get("STORM_RELEASE", "new") == "new":

    @task(takes_context=True)
    def added_later(context, number):
        with traced(context, number):
            return number

    CALLS.append((added_later, {}))


def enqueue_until_asked_to_stop():
    print("The caller is ready.")
    while not os.path.exists("start-enqueuing"):
        time.sleep(0.25)
    while not os.path.exists("stop-enqueuing"):
        time.sleep(1 / CALLS_PER_SECOND)
        try:
            enqueue_one()
        except Error:
            connection.close()
    record("caller_stopped", None)
    threading.Event().wait()


def enqueue_one():
    """Enqueue a task in a transaction. A group shows its fate if the commit's reply is lost."""
    number, (chosen, keywords) = random.getrandbits(52), random.choice(CALLS)
    delay, rolls_back = random.choice(DELAYS), random.random() < 0.2
    run_after = delay and datetime.now(UTC) + timedelta(seconds=delay)
    chosen = chosen.using(run_after=run_after, priority=random.choice((-100, 0, 0, 100)))
    with transaction.atomic():
        Group.objects.create(name=f"enqueued {number}")
        result = chosen.enqueue(number, **keywords)
        after = run_after and run_after.timestamp()
        record("task_enqueued", number, id=result.id, task=chosen.name, run_after=after)
        # Give the nodes time to find a task that they must not see yet.
        time.sleep(random.choice((0, 0, 0.15)))
        transaction.set_rollback(rolls_back)
    if not rolls_back:
        record("task_committed", number)
