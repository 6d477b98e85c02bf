"""Jobs that the tests run."""

import asyncio
import contextlib
import ctypes
import io
import logging
import os
import re
import signal
import subprocess
import sys
import threading
import time
import warnings
from datetime import date
from pathlib import Path

from django.db import DatabaseError, connection, transaction

from distcron_app import JobContext, current_context, job
from distcron_app.errors import LeaseLost


@job(name="tests.echo")
def echo(text: str) -> str:
    """Print and return the text."""
    print(text)
    return text


@job(name="tests.fail")
def fail() -> None:
    """Raise an error."""
    raise ValueError("as asked")


@job(name="tests.log_error")
def log_error() -> None:
    """Log an error and return."""
    logging.getLogger("shop").error("as asked")


@job(name="tests.own_pid")
def own_pid() -> int:
    """Return the worker's pid."""
    return os.getpid()


@job(name="tests.kill_own_process")
def kill_own_process() -> None:
    """End the worker as the kernel does when memory runs out."""
    os.kill(os.getpid(), signal.SIGKILL)


@job(name="tests.exit_process")
def exit_process() -> None:
    """Exit the worker process."""
    os._exit(42)


@job(name="tests.wait_for_cancel")
def wait_for_cancel(ctx: JobContext) -> str:
    """Run until cancelled."""
    ctx.progress(50, "half")
    try:
        ctx.wait(3600)
    except LeaseLost as error:
        return f"stopped: {error.cause}"
    return "was not stopped"


@job(name="tests.cooperative")
def cooperative(ctx: JobContext) -> None:
    """Run until cancelled, then raise RunStopped."""
    ctx.progress(1, "waits")
    ctx.wait(3600)


@job(name="tests.hold_gil_until")
def hold_gil_until(pipe: str) -> None:
    """Hold the GIL from when the named pipe is opened for writing, until it is closed."""
    with open(pipe, "rb") as file:
        ctypes.PyDLL(None).read(file.fileno(), ctypes.create_string_buffer(1), 1)


@job(name="tests.stubborn")
def stubborn_job(ctx: JobContext, gate: str) -> str:
    """Run until the file ``gate`` exists, ignoring cancellation."""
    ctx.progress(1, "waits")
    while not Path(gate).exists():
        threading.Event().wait(0.01)
    return "through"


@job(name="tests.await")
async def await_for_ever(stubborn: bool = False) -> str:
    """Await for an hour; if ``stubborn``, ignore cancellation."""
    context = current_context()
    assert context is not None
    context.progress(1, "waits")
    try:
        await asyncio.sleep(3600)
    except asyncio.CancelledError:
        if not stubborn:
            raise
    return "ignored it"


@job(name="tests.leave_trace")
def leave_trace(ctx: JobContext, path: str) -> None:
    """Wait for an hour, ignoring cancellation, and write to a file if interrupted."""
    try:
        ctx.progress(1, "waits")
        threading.Event().wait(3600)
    finally:
        Path(path).write_text("cleaned up")


@job(name="tests.ignore_sigterm")
def ignore_sigterm(ctx: JobContext) -> None:
    """Ignore SIGTERM here and in a child process, and record both pids."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    child = subprocess.Popen(["sleep", "3600"])
    ctx.progress(1, f"{os.getpid()} {child.pid}")
    while True:
        time.sleep(60)


@job(name="tests.parent")
def parent_of(ctx: JobContext) -> int | None:
    """Return the id of the run that triggered this one."""
    return ctx.parent and ctx.parent.run_id


@job(name="tests.leave_pid")
def leave_pid(ctx: JobContext) -> None:
    """Record this process's pid and wait, ignoring cancellation."""
    ctx.progress(1, str(os.getpid()))
    threading.Event().wait(3600)


@job(name="tests.leave_child")
def leave_child() -> list[int]:
    """Return while a child process is still running."""
    return [os.getpid(), subprocess.Popen(["sleep", "3600"]).pid]


@job(name="tests.group_child")
def group_child(ctx: JobContext) -> None:
    """Start a child in its own process group and wait."""
    child = subprocess.Popen(["sleep", "3600"], process_group=0)
    ctx.progress(1, f"{os.getpid()} {child.pid}")
    child.wait()


@job(name="tests.allocate")
def allocate(megabytes: int) -> int:
    """Allocate the given amount of memory."""
    return len(bytearray(megabytes * 1024 * 1024))


@job(name="tests.hold_the_gil")
def hold_the_gil(letters: int) -> None:
    """Hold the GIL. Each additional letter doubles the duration."""
    re.match(r"(a+)+$", "a" * letters + "b")


@job(name="tests.database_session")
def database_session() -> int:
    """Return the database session id."""
    with connection.cursor() as cursor:
        is_postgres = connection.vendor == "postgresql"
        cursor.execute("SELECT pg_backend_pid()" if is_postgres else "SELECT connection_id()")
        (number,) = cursor.fetchone()
    return int(number)


@job(name="tests.slow_statement")
def slow_statement(alias: str, in_thread: bool) -> None:
    """Wait for a slow statement, and print a line when stopped."""

    def execute() -> None:
        call = "pg_sleep(100)" if connection.vendor == "postgresql" else "SLEEP(100)"
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(f"SELECT {call} AS {alias}")

    try:
        if in_thread:
            threading.excepthook = lambda args: None
            threading.Thread(target=execute, daemon=True).start()
            threading.Event().wait()
        execute()
    finally:
        print("cleaned up")


@job(name="tests.repeat_slow_statement")
def repeat_slow_statement(alias: str) -> None:
    while True:
        with contextlib.suppress(DatabaseError):
            slow_statement(alias, in_thread=False)


@job(name="tests.repeat_slow_statement_on_loop")
async def repeat_slow_statement_on_loop(alias: str) -> None:
    threading.Thread(target=repeat_slow_statement, args=[alias], daemon=True).start()
    while True:
        with contextlib.suppress(BaseException):
            await asyncio.Event().wait()


@job(name="tests.rewrap_stdout")
def rewrap_stdout() -> None:
    """Print through a new, buffered wrapper of standard output."""
    assert sys.stdout.line_buffering
    sys.stdout = io.TextIOWrapper(sys.stdout.detach(), encoding="utf-8")
    print("rewrapped")


@job(name="tests.use_default_loop")
def use_default_loop(unset: bool) -> int:
    """Run the default event loop, and leave it closed or unset."""
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        loop = asyncio.get_event_loop()
    pid = loop.run_until_complete(asyncio.sleep(0, os.getpid()))
    loop.close()
    if unset:
        asyncio.run(asyncio.sleep(0))
    return pid


@job(name="tests.report")
def report(ctx: JobContext, text: str) -> None:
    """Report ``text`` as progress, with characters that databases reject."""
    ctx.progress(100, text + "\x00\ud83d")


@job(name="tests.ledger")
def ledger(region: str = "", since: date | None = None, batch: int = 1, full: bool = False) -> str:
    return f"{region} {since} {batch} {full}"
