"""The jobs of a fresh node's project. While the file "hold" exists, loading does not end."""

import asyncio
import atexit
import logging.handlers
import os
import queue
import sys
import threading
import time
from pathlib import Path

from django.contrib.auth.models import Group

from distcron_app import job

RELEASE = 1
STDOUT, STDERR = sys.stdout, sys.stderr


def wait_while(name):
    while os.path.exists(name):
        time.sleep(0.02)


if "runscheduler" in sys.argv and os.path.exists("hold"):
    Path(f"loading-{os.getpid()}").touch()
    wait_while("hold")


class Forward(logging.Handler):
    def emit(self, record):
        print(record.getMessage(), file=STDERR)


listener = logging.handlers.QueueListener(queue.Queue(), logging.StreamHandler())
listener.start()
atexit.register(listener.stop)
logging.getLogger("queued").addHandler(logging.handlers.QueueHandler(listener.queue))
logging.getLogger("console").addHandler(logging.StreamHandler())
logging.getLogger("forwarded").addHandler(Forward())


def middleware(get_result):
    return lambda attempt: print("around") or get_result(attempt)


@job
def release():
    return [RELEASE, os.getpid()]


@job(shared_loop=True)
async def on_loop():
    await asyncio.sleep(0)
    return [RELEASE, os.getpid()]


@job
def write(ctx):
    Group.objects.create(name=ctx.schedule_key)
    atexit.register(print, "at exit")
    return [RELEASE, os.getpid()]


@job
def noisy(password: str, fails: bool = False):
    def print_late():
        threading.main_thread().join()
        print("thread", password)

    print("bound", password, file=STDOUT)
    STDERR.buffer.write(b"bytes\n")
    for name in ("console", "queued", "forwarded", "unhandled"):
        logging.getLogger(name).warning("%s %s", name, password)
    threading.Thread(target=print_late).start()
    atexit.register(print, "exit", password, end="", file=STDOUT)
    assert not fails


@job
def wait(ctx):
    print("waiting", file=STDOUT)
    ctx.progress(40, "half way")
    wait_while("busy")
