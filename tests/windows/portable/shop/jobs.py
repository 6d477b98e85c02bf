import asyncio
import atexit
import logging
import os
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from django.contrib.auth.models import User

from distcron_app import job
from distcron_app.locks import lock

from . import family


@job
def function(text: str):
    print(text)
    os.write(1, f"descriptor {text}\n".encode())
    subprocess.run([sys.executable, "-c", f"print('child', {text!r})"], check=True)
    logging.getLogger("shop").warning(text)
    atexit.register(print, "exit handler")
    with lock("export"):
        return sys.prefix


@job
async def coroutine():
    await asyncio.sleep(0)
    print(await User.objects.acount())


@job
def flaky(ctx):
    if ctx.attempt == 1:
        raise ValueError("not yet")


@job
def crash():
    os._exit(7)


@job
def chatty():
    subprocess.run([sys.executable, "-c", "print('line\\n' * 600_000, 'end')"], check=True)


@job
def pooled():
    with ProcessPoolExecutor(1) as pool:
        return pool.submit(abs, -3).result()


@job
def leave_children(ctx):
    family.start(ctx.schedule_key)


@job
def cooperative(ctx):
    family.start(ctx.schedule_key)
    try:
        while not Path("release").exists():
            ctx.check()
            time.sleep(0.05)
    finally:
        print("cleaned up")


@job
def sleeper():
    try:
        time.sleep(900)
    finally:
        print("cleaned up")


@job
def stubborn(ctx):
    family.start(ctx.schedule_key)
    while True:
        try:
            time.sleep(900)
        except BaseException:
            print("ignored")
