"""Jobs that leave a trace outside the database and Redis.

Each appends a line when it begins and a line when it has had its effect, by one write to
a file opened with O_APPEND, so that lines of many processes never mix.
"""

import asyncio
import contextlib
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from django.contrib.auth.models import Group
from django.db import connection, transaction

from distcron_app import GiveUp, JobContext, RetryLater, job
from distcron_app.errors import RunStopped
from distcron_app.locks import lock
from tests.system.app import (
    evidence_jobs,  # noqa: F401
    failpoints,
    logging_jobs,  # noqa: F401
)

LOOK_SECONDS = 0.02
# The first word in the name of a group that a transactional job wrote.
LEDGER = "ledger"


@contextlib.contextmanager
def traced(context: JobContext) -> Iterator[None]:
    """Write the begin before the block and the effect after it, unless it raises."""
    began = time.monotonic()
    _append("begin", context, began, began)
    failpoints.reach("in_job")
    yield
    _append("effect", context, began, time.monotonic())
    failpoints.reach("after_effect")


def _append(kind: str, context: JobContext, began: float, ended: float) -> None:
    at = context.scheduled_at.isoformat()
    facts = [kind, context.schedule_id, at, context.attempt, context.fencing_token]
    line = " ".join(map(str, [*facts, failpoints.NODE_PID, os.getpid(), began, ended]))
    file = os.open(
        os.environ["DISTCRON_SYSTEM_EFFECTS"], os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644
    )
    try:
        os.write(file, line.encode() + b"\n")
    finally:
        os.close(file)


def _wait_for(gate: str, attempt: int) -> None:
    """Wait for the shared gate file or this attempt's own."""
    never = threading.Event()
    while not (Path(gate).exists() or Path(f"{gate}-{attempt}").exists()):
        never.wait(LOOK_SECONDS)


@job
def touch(context: JobContext) -> str:
    """Record a trace and return."""
    with traced(context):
        return "touched"


@job
def last_success(context: JobContext) -> str | None:
    """Return the time of the previous success."""
    return context.last_success_at and context.last_success_at.isoformat()


@job
async def await_last_success(context: JobContext) -> str | None:
    """Return the time of the previous success, from async code."""
    at = await context.alast_success_at()
    return at and at.isoformat()


@job
def fail(context: JobContext) -> None:
    """Raise an error."""
    with traced(context):
        raise OSError("no route")


@job
def hold(context: JobContext, gate: str) -> str:
    """Run until the file ``gate`` or ``gate-<attempt>`` exists, ignoring cancellation."""
    with traced(context):
        _wait_for(gate, context.attempt)
        return "held"


@job
def hold_named_lock(context: JobContext, gate: str) -> None:
    """Hold a ``lock()`` until the file ``gate`` exists, and fail if it was lost."""
    with lock(f"job-{context.schedule_id}") as held, traced(context):
        _wait_for(gate, context.attempt)
    held.check()


@job
def nap(context: JobContext, seconds: float) -> str:
    """Sleep, ignoring cancellation."""
    with traced(context):
        threading.Event().wait(seconds)
        return "slept"


@job(validate=lambda: threading.Event().wait(1.5) or None)
def slowly_validated() -> None:
    """Have a validator that takes longer than a node's loop normally waits."""


@job
def slow_query() -> None:
    connection.cursor().execute("SELECT pg_sleep(600)")


@job
def hog_the_gil(context: JobContext, seconds: float) -> float:
    """Hold the GIL until a single call takes ``seconds``, and return its duration."""
    with traced(context):
        letters, took = 20, 0.0
        while took < seconds:
            # Each letter doubles the time of the call.
            letters += 1
            began = time.monotonic()
            re.match(r"(a+)+$", "a" * letters + "b")
            took = time.monotonic() - began
        return took


@job
def wait_for_cancel(context: JobContext) -> None:
    """Wait until cancelled."""
    with traced(context):
        while True:
            context.wait(60)


@job
def cooperative(context: JobContext, gate: str) -> str:
    """Run until the file ``gate`` exists. If cancelled first, record a "stop" mark."""
    with traced(context):
        try:
            while not Path(gate).exists():
                context.wait(LOOK_SECONDS)
        except RunStopped:
            now = time.monotonic()
            _append("stop", context, now, now)
            raise
        return "heeded"


@job
def flaky(context: JobContext, times: int, how: str = "error") -> int:
    """Fail the first attempts, then return the number of the successful one."""
    with traced(context):
        if context.attempt > times:
            return context.attempt
        if how == "later":
            raise RetryLater(1.5, "not yet")
        if how == "give up":
            raise GiveUp("useless")
        raise OSError("no route to the bank")


@job
def greet(context: JobContext, text: str, gate: str) -> str:
    """Write and return ``text`` once the file ``gate`` exists."""
    with traced(context):
        _wait_for(gate, context.attempt)
        print(text)
        return text


@job
def print_unicode() -> str:
    """Write and return text that only a database in UTF-8 can store."""
    print("done 🎉")
    return "café"


@job
def print_in_stages(context: JobContext, counts: list[int], gate: str) -> int:
    """Print lines up to each of the counts, and wait after each for the next file ``gate-N``."""
    printed = 0
    for stage, count in enumerate(counts, start=1):
        for number in range(printed + 1, count + 1):
            print(f"line {number} of {counts[-1]}")
        printed = count
        context.progress(100 * stage / len(counts), f"{printed} lines")
        _wait_for(gate, stage)
    return printed


@job
def write_ledger(context: JobContext, gate: str = "", dies: str = "") -> int:
    """Insert a ledger row and wait for the file ``gate``.

    With ``dies="after"``, the first attempt kills its worker after the commit.
    """
    with traced(context):
        at = context.scheduled_at.isoformat()
        entry = Group.objects.create(name=f"{LEDGER} {context.schedule_id} {at} {context.attempt}")
        if gate:
            _wait_for(gate, context.attempt)
        if dies == "after" and context.attempt == 1:
            transaction.on_commit(lambda: os.kill(os.getpid(), signal.SIGKILL))
        return int(entry.pk)


@job
def publish(context: JobContext, gate: str) -> list[object]:
    """Report progress, output and a checkpoint; after ``gate``, return the recovered state."""
    with traced(context):
        print(f"attempt {context.attempt} began")
        context.progress(30, "page 3")
        context.checkpoint({"page": 3, "attempt": context.attempt})
        _wait_for(gate, context.attempt)
        earlier = context.recovered_from
        facts = earlier and [earlier.number, earlier.node, earlier.reason, earlier.progress_message]
        return [context.last_checkpoint, facts]


@job
async def await_forever(context: JobContext) -> None:
    """Await for an hour without checking for cancellation."""
    with traced(context):
        await asyncio.sleep(3600)


@job
def ignore_sigterm(context: JobContext) -> None:
    """Ignore SIGTERM here and in a child process, and record both pids."""
    with traced(context):
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        with subprocess.Popen(["sleep", "600"]) as child:
            context.progress(1, f"{os.getpid()} {child.pid}")


@job
def whoami(context: JobContext, gate: str) -> int:
    """Record this process's pid, and return it once the file ``gate`` exists."""
    with traced(context):
        context.progress(1, str(os.getpid()))
        _wait_for(gate, context.attempt)
        return os.getpid()


@job
def allocate(context: JobContext, megabytes: int) -> int:
    """Allocate the given amount of memory."""
    with traced(context):
        return len(bytearray(megabytes * 1024 * 1024))


@job
def crash(gate: str) -> None:
    """End the worker process once the file ``gate`` exists."""
    _wait_for(gate, 0)
    os._exit(3)


@job
def interrupt() -> None:
    """Raise an exception that is not an ``Exception``."""
    raise KeyboardInterrupt


@job
def wait_for_program(context: JobContext) -> None:
    """Wait for a program, started in a way that inspection of the job's code cannot detect."""
    child = __import__("subprocess").Popen(["sleep", "600"], start_new_session=True)
    context.progress(1, f"{os.getpid()} {child.pid}")
    child.wait()
