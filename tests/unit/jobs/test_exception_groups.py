"""An exception inside a group counts as itself."""

import asyncio
import dataclasses
import signal
import subprocess
import threading
from asyncio import CancelledError

import pytest

from distcron_app import GiveUp, RetryLater, job
from distcron_app.errors import LeaseLost, RunStopped
from distcron_app.testing import run_job
from distcron_app.workers.attempts import connections, stop_signal
from distcron_app.workers.attempts.runner import execute
from tests.unit.jobs.assignments import assignment, raising, run
from tests.unit.lifecycle.retry_decisions import NOW, POLICY, retry_decision

pytestmark = pytest.mark.usefixtures("own_registry")

STOP = RunStopped("Run 7", "drain")
KILLED = subprocess.CalledProcessError(-signal.SIGTERM, "tool")


class RowErrors(ExceptionGroup):
    pass


def group(*errors):
    return BaseExceptionGroup("several", errors)


def attempt(function, stop=""):
    job(name="test.job")(function)
    given = assignment()
    context = given.context()
    if stop:
        context.cancel("a test", reason=stop)
    return execute(given, context=context, output_limit_bytes=1000)


@pytest.mark.parametrize(
    ("error", "retry_on", "give_up_on", "seconds"),
    [
        (group(GiveUp()), "", "", None),
        (group(OSError(), group(RetryLater(5), GiveUp())), "", "", None),
        (group(RetryLater(5), group(RetryLater(3600)), RetryLater(0)), "", "", 3600),
        (group(ValueError(), RetryLater(0)), "builtins.OSError", "", 0),
        (group(ValueError(), RetryLater(5)), "", "builtins.ValueError", None),
        (group(ValueError(), group(ConnectionError())), "builtins.OSError", "", 10),
        (group(OSError(), ValueError()), "builtins.OSError", "builtins.ValueError", None),
        (group(ValueError()), "builtins.OSError", "", None),
        (group(ValueError()), "builtins.ExceptionGroup", "", 10),
        (group(ValueError()), "", "builtins.ExceptionGroup", None),
        (group(RowErrors("rows", [KeyError()])), f"{__name__}.RowErrors", "", 10),
        (group(*(type(f"E{n}", (Exception,), {})() for n in range(30)), GiveUp()), "", "", None),
    ],
)
def test_the_retry_policy_matches_every_member(error, retry_on, give_up_on, seconds):
    outcome = run(raising(error))
    policy = dataclasses.replace(
        POLICY,
        retry_on=frozenset(retry_on.split()),
        give_up_on=POLICY.give_up_on | set(give_up_on.split()),
    )
    due_at = retry_decision(
        policy=policy, exceptions=outcome.exceptions, wanted_delay=outcome.retry_seconds
    )
    assert (due_at and (due_at - NOW).total_seconds()) == seconds


@pytest.mark.parametrize(
    ("errors", "stop", "state", "reason", "line"),
    [
        ([OSError("a")], "", "failed", "error", "OSError: a"),
        ([OSError("a"), KeyError()], "", "failed", "error", "OSError: a (and 1 more)"),
        ([OSError(), GiveUp("a")], "", "failed", "error", "GiveUp: a (and 1 more)"),
        ([RetryLater(1), OSError()], "", "failed", "error", "OSError (and 1 more)"),
        ([OSError("a" * 600)] * 3, "", "failed", "error", f"OSError: {'a' * 477}… (and 2 more)"),
        ([SystemExit(0)], "", "succeeded", "", ""),
        ([SystemExit(0), SystemExit(3)], "", "failed", "exit_code", "SystemExit: exit code 3"),
        ([SystemExit(0), CancelledError()], "", "failed", "error", "CancelledError"),
        ([LeaseLost("Lock", "gone")], "", "failed", "error", None),
        ([CancelledError(), STOP, STOP], "shutdown", "cancelled", "shutdown", None),
        ([SystemExit(0), STOP], "timeout", "failed", "timeout", f"RunStopped: {STOP}"),
        ([STOP, OSError("a")], "shutdown", "failed", "error", "OSError: a"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_one_member_decides_the_outcome(errors, stop, state, reason, line):
    outcome = attempt(raising(group(group(*errors))), stop)
    assert (outcome.state, outcome.reason) == (state, reason)
    assert line in (outcome.error, None)


@pytest.mark.parametrize(("other", "reason"), [(STOP, "shutdown"), (OSError(), "exit_code")])
def test_a_program_that_the_nodes_stop_signal_ended_hides_no_error(monkeypatch, other, reason):
    monkeypatch.setattr(stop_signal, "_is_worker", True)
    monkeypatch.setattr(stop_signal, "_node_signalled", threading.Event())
    stop_signal.announce()
    assert attempt(raising(group(KILLED, other))).reason == reason


def test_a_member_that_met_a_read_only_server_retires_the_connections(monkeypatch):
    retired = []
    monkeypatch.setattr(connections, "retire_connections", lambda: retired.append(True))
    monkeypatch.setattr(connections, "is_read_only", bool)
    run(raising(group(OSError(), connections.Error())))
    assert retired


def test_a_member_has_the_fingerprint_that_it_has_alone():
    async def fetch(kind):
        raise {"os": OSError, "key": KeyError}[kind]

    async def fetch_all(kinds):
        if not kinds:
            await fetch("os")
        async with asyncio.TaskGroup() as tasks:
            for kind in kinds:
                tasks.create_task(fetch(kind))

    cases = [[], ["os"], ["os", "os"], ["os", "key"], ["key", "os"]]
    alone, one, equal, mixed, reordered = (run(fetch_all, kinds=each).fingerprint for each in cases)
    assert alone == one == equal != mixed == reordered


def test_a_member_without_project_frames_is_located_at_its_group():
    assert run(raising(group(OSError()))).fingerprint == run(raising(OSError())).fingerprint


def test_the_traceback_has_every_member_without_its_secrets():
    def sign(password):
        raise group(*map(KeyError, range(20)), GiveUp(f"refused {password}"))

    outcome = run(sign, password="first-line\nsecond-line")
    assert outcome.error == "GiveUp: refused •••• (and 20 more)"
    assert "KeyError: 19" in outcome.traceback
    assert "GiveUp: refused ••••\n" in outcome.traceback


def test_run_job_raises_the_whole_group():
    with pytest.RaisesGroup(GiveUp):
        run_job(job(name="test.job")(raising(group(GiveUp()))))
