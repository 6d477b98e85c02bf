"""A fresh node's pool, with programs in the place of the project."""

import contextlib
import os
import sys

import pytest
from django.db import OperationalError

from distcron_app import lifecycle
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import Run
from distcron_app.platforms.origin import Invocation
from distcron_app.workers.ipc import encode
from distcron_app.workers.node_side.fresh_pool import FreshPool
from distcron_app.workers.node_side.pool import MAX_FALSE_STARTS
from tests.integration.scheduler.loops import Loop
from tests.integration.scheduler.pools import assignment, collect, sized

pytestmark = pytest.mark.tier("ci")

READY = f"""
import json, os, signal
os.write(json.loads(os.environ["DISTCRON_SPAWNED_WORKER"])[1], {encode([["ready"]])!r})
signal.pause()
"""


@pytest.fixture
def start(request):
    def start_run(code, *, reserves=True):
        pool = FreshPool(**sized(1, 1), output_limit_bytes=1000)
        pool.start_spawned(Invocation([sys.executable, "-I", "-c", code], dict(os.environ)))
        request.addfinalizer(pool.kill)
        pool.reserve([assignment(1, password="hunter2-secret")] if reserves else [])
        return pool

    return start_run


def end_of(pool):
    assert collect(pool, lambda _events: pool.ready_runs) == []
    (event,) = pool.begin([assignment(1)])
    return event


def test_a_failure_to_load_has_its_masked_traceback(start):
    noise = "import atexit, os; atexit.register(os.write, 2, b'bye')"
    outcome = end_of(start(f"{noise}; raise KeyError('hunter2-secret')")).outcome
    assert (outcome.state, outcome.reason) == ("failed", "error")
    assert "KeyError" in outcome.error and outcome.traceback.startswith("Traceback")
    assert "hunter2" not in outcome.error + outcome.traceback


@pytest.mark.parametrize(
    ("code", "cause"),
    [
        ("raise OSError('postgres://app:letmein@db/shop')", "postgres://app:••••@db/shop"),
        ("raise SystemExit('raw output of postgres://app:letmein@db/shop')", "exit code 1"),
        ("raise ExceptionGroup('token=letmein', [KeyError()])", "ExceptionGroup: token=••••"),
    ],
)
def test_a_failure_to_load_shows_no_credentials_and_no_raw_output(start, code, cause):
    outcome = end_of(start(code)).outcome
    assert cause in outcome.error and "raw output" not in outcome.error
    assert "••••" in outcome.traceback and "letmein" not in outcome.error + outcome.traceback


def test_a_project_that_always_crashes_fails_the_run_after_a_few_loads(start, tmp_path):
    loads = tmp_path / "loads"
    count = f"open({str(loads)!r}, 'ab', 0).write(b'x')"
    death = end_of(start(f"import os; {count}; os.kill(os.getpid(), 9)"))
    assert death.run_ids == (1,)
    assert len(loads.read_text()) == MAX_FALSE_STARTS


def test_a_project_that_hangs_fails_the_run(start, monkeypatch):
    monkeypatch.setattr("distcron_app.workers.node_side.group.START_SECONDS", 0.0)
    monkeypatch.setattr("distcron_app.workers.node_side.group.CHECK_SECONDS", 0.05)
    assert "took too long" in end_of(start("import signal; signal.pause()")).cause


def test_cancelling_does_not_wait_for_the_project_to_load(start, monkeypatch):
    monkeypatch.setattr("distcron_app.workers.node_side.group.CHECK_SECONDS", 0.05)
    pool = start("import signal; signal.pause()")
    pool.cancel({1: "enough"}, reason="cancelled")
    assert "not started" in end_of(pool).outcome.error
    assert collect(pool, lambda _events: pool.room(SCHEDULES) == 1) == []


def test_the_fork_server_does_not_import_django(start, monkeypatch, tmp_path):
    (tmp_path / "django.py").write_text("raise SystemExit")
    monkeypatch.syspath_prepend(tmp_path)
    assert end_of(start("pass")).outcome.state == "failed"


@pytest.mark.django_db
@pytest.mark.parametrize("fault", ["", "drain", "lost_lock", "lost_reply", "late_reply"])
def test_a_run_is_running_only_while_it_has_a_ready_worker(start, monkeypatch, fault):
    loop = Loop(1, start(READY, reserves=False))
    supervisor, run = loop.scheduler._supervisor, Run.objects.values_list("state", "attempt")
    (run_id,) = loop.accept(0)
    assert run.get() == ("claimed", 0)
    collect(loop.pool, lambda _events: loop.pool.ready_runs)

    def commit_start(*args, real=lifecycle.finish_and_start):
        started = real(*args)
        loop.set_heartbeat(is_late=fault == "late_reply")
        if fault == "lost_reply":
            raise OperationalError
        return started

    monkeypatch.setattr(lifecycle, "finish_and_start", commit_start)
    if fault == "drain":
        loop.scheduler._shutdown.begin_drain()
    elif fault == "lost_lock":
        loop.scheduler._heartbeat.add_lost({run_id: "expired"})
        loop.scheduler._session.cancel_lost_leases()
    with contextlib.suppress(OperationalError):
        supervisor.start_ready()
    loop.set_heartbeat(is_late=False)
    supervisor.reconcile_starts()
    supervisor.start_ready()
    assert run.get() == (("queued", 0) if fault else ("running", 1))
    assert (loop.pool.in_flight, supervisor.waiting) == (0 if fault else 1, [])
