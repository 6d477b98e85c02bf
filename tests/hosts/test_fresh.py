"""``runscheduler --fresh``: a new interpreter for each attempt."""

import os
import signal
import time
from pathlib import Path

import pytest

from distcron_app.jobs.secrets.masking import MASK
from distcron_app.workers.node_side.group import MAX_STARTING
from distcron_app.workers.processes import process_children

JOBS = (Path(__file__).parent / "sources/fresh_jobs.py").read_text()
LOADING_LIMIT = min(MAX_STARTING, os.process_cpu_count())
ALERTS = """
    mailer = "django.core.mail.backends.filebased.EmailBackend"
    MAILERS["default"] = dict(BACKEND=mailer, OPTIONS=dict(file_path=BASE_DIR / "mail"))
    DISTCRON.update(NOTIFY=["ops@example.com"], NOTIFY_GATHER_SECONDS=1)
"""
OTHER_VERSION = "from distcron_app.workers import wire as o; o._PROTOCOL = 'other'"


@pytest.fixture
def host(make_host):
    host = make_host(database="postgresql", jobs=JOBS)
    del host.env["PYTHONUNBUFFERED"]
    return host


def workers(node):
    (server,) = process_children(node.pid)
    return process_children(server)


def wait_for_loading(host, count=1):
    host.wait_for(lambda: len(list(host.path.glob("loading-*"))) >= count, "workers to load")


def make_due(host, count):
    yearly = {"job": "shop.release", "cron": "0 0 1 1 *", "misfire": "skip"}
    host.create_schedules(**{f"nightly{number}": yearly for number in range(count)})
    host.query("UPDATE distcron_schedule SET next_run_at = now()")


def test_all_output_is_stored_once_and_masked(make_host):
    host = make_host(jobs=JOBS)
    del host.env["PYTHONUNBUFFERED"]
    secret = {"password": "hunter2-secret"}
    host.create_schedules(
        good={"job": "shop.noisy", "arguments": secret},
        bad={"job": "shop.noisy", "arguments": secret | {"fails": True}},
    )
    node = host.manage("runscheduler", "--fresh", "--once")
    assert [run["state"] for run in host.runs()] == ["succeeded", "failed"]
    for run in host.runs():
        assert run["output"].replace(MASK, "*").splitlines() == [
            "bound *",
            "bytes",
            "WARNING console: console *",
            "WARNING queued: queued *",
            "forwarded *",
            "WARNING unhandled: unhandled *",
            "thread *",
            "exit *",
        ]
    log = node.stdout + node.stderr
    assert "hunter2" not in log
    assert [log.count(f"{name} {MASK}") for name in ("console", "queued", "unhandled")] == [2] * 3


def test_each_kind_of_run_has_a_new_process_with_the_code_on_disk(host):
    host.add_settings(
        'DISTCRON.update(WORKER_START_METHOD="fresh", JOB_MIDDLEWARE=["shop.jobs.middleware"])'
    )
    node = host.start_node()
    assert not workers(node)
    host.append("shop/jobs.py", "RELEASE = 2")
    host.create_schedules(
        plain="shop.release",
        repeated={"job": "shop.release", "delivery": "at_least_once"},
        on_loop="shop.on_loop",
        committed={"job": "shop.write", "delivery": "transactional"},
    )
    host.wait_for(lambda: len(node.events("run_finished")) == 4)
    releases, pids = zip(*(run["result"] for run in host.runs()), strict=True)
    assert (set(releases), len(set(pids))) == ({2}, 4)
    assert [run["output"] for run in host.runs()] == ["around\n"] * 3 + ["around\nat exit\n"]
    assert host.query("SELECT id FROM auth_group WHERE name = 'committed'")
    assert not workers(node)


def test_a_queue_sends_runs_to_a_fresh_node_beside_a_default_one(host):
    host.start_node("--queues=default")
    host.start_node("--queues=nightly", "--fresh")
    host.append("shop/jobs.py", "RELEASE = 2")
    host.create_schedules(often="shop.release", nightly={"job": "shop.release", "queue": "nightly"})
    assert [run["result"][0] for run in host.wait_for_runs(count=2)] == [1, 2]


def test_running_jobs_report_and_can_be_stopped_or_drained(host):
    host.write("busy", "")
    node = host.start_node("--fresh", "--drain-seconds=120")
    hung = {"job": "shop.wait", "kill_grace_seconds": 1}
    host.create_schedules(cancelled=hung, drained=hung, late=hung | {"run_timeout_seconds": 1})
    host.wait_for(lambda: all(run["output"] == "waiting\n" for run in host.runs()), "live output")
    host.wait_for(lambda: "half way" in str(host.runs("drained")), "progress")
    host.manage("schedulerctl", "cancel", "--reason=test", str(host.runs("cancelled")[0]["id"]))
    assert [run["reason"] for run in host.wait_for_runs(count=2)] == ["cancelled", "timeout"]
    node.popen.terminate()
    host.wait_for(lambda: node.events("draining"))
    (host.path / "busy").unlink()
    assert node.popen.wait(120) == 0
    assert host.runs("drained")[0]["state"] == "succeeded"


def test_a_bad_deploy_fails_runs_until_it_is_fixed(host):
    host.add_settings(ALERTS)
    yearly = {"job": "shop.release", "cron": "0 0 1 1 *"}
    host.create_schedules(nightly=yearly)
    node = host.start_node("--fresh")

    def run_again():
        count = len(host.runs())
        host.query("UPDATE distcron_schedule SET next_run_at = now()")
        return host.wait_for_runs(count=count + 1)[-1]

    for name, code, cause in [
        ("shop/jobs.py", "import missing", "ModuleNotFoundError: No module named 'missing'"),
        ("mysite/settings.py", "import missing", "ModuleNotFoundError"),
        ("mysite/urls.py", "1 / 0", "ZeroDivisionError"),
        ("manage.py", "def (", "SyntaxError"),
        ("shop/jobs.py", "print('x' * 2**21, file=sys.stderr); 1 / 0", "ZeroDivisionError"),
        ("shop/jobs.py", "sys.exit()", "exit code 0"),
        ("shop/jobs.py", OTHER_VERSION, "Restart the node"),
    ]:
        original = (host.path / name).read_text()
        host.append(name, code)
        run = run_again()
        host.write(name, original)
        assert (run["state"], run["reason"]) == ("failed", "error")
        assert cause in run["error"]
        assert "Error" not in cause or name in run["traceback"]
    host.wait_for(
        lambda: any("could not load" in mail.read_text() for mail in host.path.glob("mail/*"))
    )
    assert run_again()["state"] == "succeeded"
    assert not workers(node)


def test_a_retry_bridges_a_bad_deploy(host):
    host.start_node("--fresh")
    host.append(
        "shop/jobs.py",
        """
        if "runscheduler" in sys.argv and not os.path.exists("failed"):
            Path("failed").touch()
            import missing
    """,
    )
    host.create_schedules(
        nightly={"job": "shop.release", "max_attempts": 2, "backoff_delays": "1s"}
    )
    (run,) = host.wait_for_runs()
    assert (run["state"], run["attempt"]) == ("succeeded", 2)


def test_fifty_runs_wait_for_loading_beyond_the_misfire_grace_period(host):
    host.add_settings('DISTCRON["MISFIRE_GRACE_SECONDS"] = 5')
    node = host.start_node("--fresh")
    host.write("hold", "")
    make_due(host, 50)
    wait_for_loading(host, LOADING_LIMIT)
    missed_at = host.runs()[0]["scheduled_at"].timestamp() + 6
    host.wait_for(lambda: time.time() > missed_at)
    assert len(workers(node)) == LOADING_LIMIT
    (host.path / "hold").unlink()
    runs = host.wait_for_runs(count=50)
    assert [(run["state"], run["attempt"]) for run in runs] == [("succeeded", 1)] * 50
    assert min(run["started_at"] for run in runs).timestamp() > missed_at


def test_an_overloaded_node_queues_one_run_per_schedule(host):
    host.start_node("--fresh")
    host.write("hold", "")
    make_due(host, LOADING_LIMIT)
    wait_for_loading(host, LOADING_LIMIT)
    host.create_schedules(often={"job": "shop.release", "kind": "interval", "interval_seconds": 1})
    due_at = host.wait_for(lambda: host.runs("often"))[0]["scheduled_at"].timestamp()
    host.wait_for(lambda: time.time() > due_at + 5)
    assert [run["state"] for run in host.runs("often")] == ["queued"]
    (host.path / "hold").unlink()
    host.wait_for(lambda: sum(run["state"] == "succeeded" for run in host.runs("often")) > 1)


def test_a_stop_signal_to_all_processes_costs_no_run_that_waits_or_loads(host):
    node = host.start_node("--fresh", "--drain-seconds=120")
    host.write("hold", "")
    make_due(host, 6)
    wait_for_loading(host, LOADING_LIMIT)
    host.wait_for(lambda: len(host.runs()) == 6)
    for pid in [*workers(node), *process_children(node.pid), node.pid]:
        os.kill(pid, signal.SIGTERM)
    host.wait_for(lambda: node.events("draining"))
    (host.path / "hold").unlink()
    assert node.popen.wait(120) == 0
    host.manage("runscheduler", "--fresh", "--once")
    assert [(run["state"], run["attempt"]) for run in host.runs()] == [("succeeded", 1)] * 6


def test_a_run_that_is_cancelled_while_loading_never_starts(host):
    node = host.start_node("--fresh")
    host.write("hold", "")
    host.create_schedules(nightly="shop.write")
    wait_for_loading(host)
    host.manage("schedulerctl", "cancel", "--reason=test", str(host.runs()[0]["id"]))
    (run,) = host.wait_for_runs()
    assert run["state"] == "cancelled"
    host.wait_for(lambda: not workers(node), "the worker to be killed")
    assert not node.events("run_started")
