"""A fresh node's pool, with programs in the place of a project that does not load."""

import sys

import pytest

from distcron_app.scheduler.workers.fresh_pool import FreshPool
from tests.integration.scheduler.pools import assignment, collect, outcome_of

pytestmark = pytest.mark.tier("ci")


@pytest.fixture
def start(request):
    def start_run(code):
        pool = FreshPool(processes=1, threads=1, output_limit_bytes=1000)
        pool.start_spawned([sys.executable, "-I", "-c", code])
        request.addfinalizer(pool.kill)
        pool.submit([assignment(1, password="hunter2-secret")])
        return pool

    return start_run


def test_a_failure_to_load_has_its_masked_traceback(start):
    noise = "import atexit, os; atexit.register(os.write, 2, b'bye')"
    outcome = outcome_of(start(f"{noise}; raise KeyError('hunter2-secret')"), 1)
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
    outcome = outcome_of(start(code), 1)
    assert cause in outcome.error and "raw output" not in outcome.error
    assert "••••" in outcome.traceback and "letmein" not in outcome.error + outcome.traceback


def test_a_kill_while_loading_does_not_make_the_schedule_a_suspect(start):
    (death,) = collect(start("import os; os.kill(os.getpid(), 9)"), bool)
    assert (death.run_ids, death.is_crash) == ((1,), False)


def test_cancelling_does_not_wait_for_the_project_to_load(start):
    pool = start("import signal; signal.pause()")
    pool.cancel({1: "enough"}, reason="cancelled")
    assert "not started" in outcome_of(pool, 1).error
    assert pool.room(0) == 1


def test_the_fork_server_does_not_import_django(start, monkeypatch, tmp_path):
    (tmp_path / "django.py").write_text("raise SystemExit")
    monkeypatch.syspath_prepend(tmp_path)
    assert outcome_of(start("pass"), 1).state == "failed"
