"""Failpoints that kill a node once, without changes to the code under test.

With DISTCRON_SYSTEM_FAILPOINT=<name>, a node sends itself SIGKILL when it first reaches that point,
and creates the file DISTCRON_SYSTEM_FLAG.
"""

import functools
import importlib
import os
import signal
import threading
from collections.abc import Callable
from typing import Any

NAMES = (
    "before_lock",
    "after_lock",
    "in_claim_transaction",
    "after_claim_commit",
    "after_start",
    "in_job",
    "after_effect",
    "in_finish",
    "after_finish",
)
# In the worker, around the commit of a transactional job's writes with their outcome.
COMMIT_NAMES = ("in_effects_commit", "after_effects_commit")
# Reached only if a run triggers another schedule: after its outcome, before the new run.
IN_CHAIN = "in_chain"
# Set before the workers are forked, so that a job knows its node.
NODE_PID = os.getpid()


def install() -> None:
    """Wrap the functions around the selected failpoint."""
    from distcron_app import lifecycle
    from distcron_app.locks.redis import RedisLockBackend
    from distcron_app.scheduler import transactional

    claim = importlib.import_module("distcron_app.lifecycle.claims.claim")
    outcome = importlib.import_module("distcron_app.lifecycle.attempts.outcome")
    _wrap(RedisLockBackend, "acquire", before="before_lock", after="after_lock")
    _wrap(claim, "_write", after="in_claim_transaction")
    _wrap(lifecycle, "claim", after="after_claim_commit")
    _wrap(lifecycle, "finish_and_start", after="after_start")
    _wrap(outcome, "_finish_postgres", after="in_finish")
    chains = importlib.import_module("distcron_app.lifecycle.chains")
    _wrap(chains, "_insert", before=IN_CHAIN)
    _wrap(lifecycle, "finish", after="after_finish")
    _wrap(lifecycle, "finish_in_transaction", after="in_effects_commit")
    _wrap(transactional, "run_in_transaction", after="after_effects_commit")


def reach(name: str) -> None:
    """Kill this process if the failpoint is selected and has not fired yet."""
    if os.environ.get("DISTCRON_SYSTEM_FAILPOINT") != name:
        return
    try:
        os.close(os.open(os.environ["DISTCRON_SYSTEM_FLAG"], os.O_CREAT | os.O_EXCL))
    except FileExistsError:
        return
    os.kill(NODE_PID, signal.SIGKILL)
    # In a worker: its node is gone, and it is about to be killed as well.
    threading.Event().wait()


def _wrap(owner: Any, name: str, *, before: str = "", after: str = "") -> None:
    inner: Callable[..., Any] = getattr(owner, name)

    @functools.wraps(inner)
    def wrapped(*args: Any, **options: Any) -> Any:
        if before:
            reach(before)
        answer = inner(*args, **options)
        if after and _did_something(answer):
            reach(after)
        return answer

    setattr(owner, name, wrapped)


def _did_something(answer: Any) -> bool:
    """Return False for a claim or a call that won nothing."""
    return bool(getattr(answer, "runs", getattr(answer, "accepted", answer)))
