"""The ``jobs.py`` of the storm's project. Each job records its effects in a file.

Overlaps are detected by the kernel: an attempt and its children hold a ``flock`` while they live.
"""

import asyncio
import contextlib
import fcntl
import json
import os
import subprocess
import threading
import time
import uuid
from pathlib import Path

from django.contrib.auth.models import Group

from distcron_app import job


def record(kind, ctx, **details):
    effect = {
        "kind": kind,
        "key": ctx.schedule_key,
        "at": ctx.scheduled_at.timestamp(),
        "attempt": ctx.attempt,
        "member": os.environ["STORM_MEMBER"],
        "time": time.time(),
        **details,
    }
    with open("effects.jsonl", "a") as file:
        file.write(json.dumps(effect) + "\n")
    return effect


@contextlib.contextmanager
def traced(ctx):
    path = Path(f"held-{ctx.schedule_key}")
    with path.open("a") as lock:
        begin = record("begin", ctx)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            path.write_text(json.dumps(begin))
        except BlockingIOError:
            record("overlap", ctx, holder=json.loads(path.read_text() or "null") or begin)
        yield lock
        record("end", ctx)


@job
def work(ctx, seconds: float = 0):
    with traced(ctx):
        threading.Event().wait(seconds)  # ignores requests to stop
    return "rejected" if os.path.exists("return-result") else None


@job
async def coroutine(ctx):
    with traced(ctx):
        await asyncio.sleep(0.3)


job(name="shop.shared_coroutine", shared_loop=True)(coroutine)


@job
def write(ctx):
    with traced(ctx):
        at = ctx.scheduled_at.timestamp()
        Group.objects.create(name=f"ledger {ctx.schedule_key} {at} {uuid.uuid4()}")


@job
def program(ctx, seconds: float):
    with traced(ctx) as lock:
        subprocess.run(["sleep", str(seconds)], stdin=lock, check=True, start_new_session=True)


@job
def crash_on_request(ctx):
    with traced(ctx), contextlib.suppress(FileNotFoundError):
        os.unlink("crash")
        os._exit(3)


def added_later(ctx):
    with traced(ctx):
        pass


if os.environ.get("STORM_RELEASE", "new") == "new":
    job(added_later)
