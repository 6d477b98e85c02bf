"""The ``jobs.py`` of the storm's project. Each job records its effects in a file.

Overlaps are detected by the kernel: an attempt and its children lock one byte of a file while they
live. The byte's offset identifies the attempt, so a holder is known wherever it was frozen.
"""

import asyncio
import contextlib
import fcntl
import json
import os
import secrets
import struct
import subprocess
import sys
import threading
import time
import uuid

from django.contrib.auth.models import Group

from distcron_app import job

# Linux's ``struct flock``: type, whence, start, length and pid.
FLOCK = struct.Struct("hhqqi4x")

# A fresh worker loads for much longer than the window in which a run may be lost before it begins.
if "--fresh" in sys.argv and "DISTCRON_SPAWNED_WORKER" in os.environ:
    time.sleep(4)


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


@contextlib.contextmanager
def traced(ctx):
    offset = secrets.randbits(62)
    with open(f"held-{ctx.schedule_key}", "a") as lock:
        record("begin", ctx, offset=offset)
        fcntl.fcntl(lock, fcntl.F_OFD_SETLK, FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, offset, 1, 0))
        whole_file = FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        kind, _, holder, _, _ = FLOCK.unpack(fcntl.fcntl(lock, fcntl.F_OFD_GETLK, whole_file))
        if kind != fcntl.F_UNLCK:
            record("overlap", ctx, holder=holder)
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
