"""The ``tasks.py`` of the limit storm's project, and the program that enqueues its tasks.

A task takes one of its scope's places with flock(), which a killed process gives up at once.
"""

import contextlib
import fcntl
import json
import os
import random
import threading
import time
import uuid

from django.contrib.auth.models import Group
from django.db import Error, connection, transaction
from django.tasks import task
from django.tasks.signals import task_finished


def record(kind, **details):
    with open("effects.jsonl", "a") as file:
        file.write(json.dumps({"kind": kind, "time": time.time(), **details}) + "\n")


def work(name, value, scope, places):
    record("task_begin", task=name, value=value, member=os.environ["STORM_MEMBER"])
    for place in range(places):
        with open(f"place-{scope}-{place}", "w") as file, contextlib.suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            time.sleep(random.choice([0.002] * 200 + [1.5]))
            return value
    record("limit_exceeded", task=name, value=value)
    return value


@task
def serial(value):
    return work("serial", value, "serial", 1)


@task
def three(value):
    return work("three", value, "three", 3)


@task
def keyed(value, account):
    return work("keyed", value, f"keyed-{account}", 1)


@task
def unique(value):
    return work("unique", value, f"unique-{value}", 1)


@task
def unique_serial(value):
    return work("unique_serial", value, "unique_serial", 1)


@task
def transactional(value):
    return work("transactional", value, "transactional", 3)


CHOICES = [serial, three, keyed, unique, unique_serial, transactional]
if os.environ.get("STORM_MEMBER", "").startswith("node0"):
    # With a receiver, the worker stores each outcome before the node hears of it.
    task_finished.connect(lambda **_: time.sleep(random.choice([0] * 20 + [0.3])), weak=False)


def enqueue_until_asked_to_stop():
    print("The caller is ready.")
    while not os.path.exists("stop-enqueuing"):
        time.sleep(0.25)
        try:
            enqueue_burst(random.choice(CHOICES))
        except Error:
            connection.close()
    record("caller_stopped")
    threading.Event().wait()


@transaction.atomic
def enqueue_burst(chosen):
    """Enqueue calls in one transaction. A group shows whether its commit has lasted."""
    burst, calls = uuid.uuid4().hex, []
    Group.objects.create(name=burst)
    for _ in range(40):
        value = random.randrange(8) if "unique" in chosen.name else random.getrandbits(52)
        keywords = {"account": value % 3} if chosen is keyed else {}
        calls.append([chosen.enqueue(value, **keywords).id, value])
    # Give the nodes time to start equal calls, which must not count for these.
    time.sleep(random.choice((0, 0.1)))
    record("burst", burst=burst, task=chosen.name, calls=calls)
    transaction.set_rollback(random.random() < 0.1)
