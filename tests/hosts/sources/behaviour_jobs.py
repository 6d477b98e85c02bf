"""The ``jobs.py`` of the host project in ``test_job_behaviour``."""

import asyncio
import contextvars
import ctypes
import decimal
import importlib
import logging
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db import connection
from django.utils import timezone, translation

from distcron_app import current_context, job

tenant = contextvars.ContextVar("tenant", default="none")
logger = logging.getLogger("shop")


def backend_pid(_=None):
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


@job
async def coroutine():
    await asyncio.to_thread(print, "from a thread")
    return await Group.objects.filter(name="Cron viewer").acount()


@job
def threads():
    keys = []
    thread = threading.Thread(target=lambda: keys.append(current_context().schedule_key))
    thread.start()
    thread.join()
    with ThreadPoolExecutor(2) as pool:
        pool.submit(print, "from a pool").result()
    return [*keys, thread.daemon]


@job
def process_pools():
    parent = backend_pid()
    for _ in range(5):
        with multiprocessing.get_context("fork").Pool(2) as pool:
            pool.apply_async(signal.pause)  # busy when the block ends
            assert pool.apply(backend_pid) != parent
    assert backend_pid() == parent
    with ProcessPoolExecutor(1) as pool:
        pool.submit(print, "from a child").result()
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.map(abs, [-1, -2])


@job
def bare_fork():
    if not (pid := os.fork()):
        sys.exit(7)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


@job
def descriptors():
    print("one")
    subprocess.run(["echo", "two"], stdout=sys.stdout, check=True)
    logger.warning("three")
    subprocess.run("echo four >&2", shell=True, check=True)
    os.write(sys.stdout.fileno(), b"five\n")
    return sys.stdin.read()


@job
def alarm(ctx):
    def interrupt(signum, frame):
        raise InterruptedError

    signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        while True:
            ctx.wait(1)
    except InterruptedError:
        return "interrupted"


@job
def wrapped_command():
    call_command("report")


@job
def hidden_signal():
    importlib.import_module("signal").signal(signal.SIGUSR2, signal.SIG_IGN)


def start_daemons(module):
    script = "setsid sleep 600 >/dev/null 2>&1 & echo $!"
    orphan = int(module.check_output(script, shell=True))
    return [orphan, module.Popen(["/bin/sleep", "600"], env={}, start_new_session=True).pid]


@job
def daemons():
    subprocess.run(["true"], check=True)
    return start_daemons(subprocess)


@job
def hidden_daemons():
    return start_daemons(importlib.import_module("subprocess"))


@job
def change_state():
    state = [
        translation.get_language(),
        timezone.get_current_timezone_name(),
        decimal.getcontext().prec,
        tenant.get(),
    ]
    translation.activate("id")
    timezone.activate("Asia/Tokyo")
    decimal.getcontext().prec = 2
    tenant.set("other")
    return state


@job
def echo(ctx, number: int):
    """Query repeatedly once all six runs hold a connection."""
    pid = backend_pid()
    Path(f"echo-{number}").touch()
    while len(list(Path().glob("echo-*"))) < 6:
        ctx.wait(0.05)
    with connection.cursor() as cursor:
        for _ in range(40):
            cursor.execute("SELECT %s", [number])
            assert cursor.fetchone() == (number,)
    return pid


@job
def failing(password: str):
    logger.warning("using %s", password)
    raise KeyError(password)


@job
def segfault():
    ctypes.string_at(0)


@job
def blocked():
    threading.Event().wait()


@job
def traced(ctx):
    from opentelemetry import trace

    with trace.get_tracer("shop").start_as_current_span(ctx.schedule_key):
        logger.warning("buffered by %s", ctx.schedule_key)


@job(shared_loop=True)
async def traced_on_loop(ctx):
    await Group.objects.acount()
    traced(ctx)
    raise LookupError
