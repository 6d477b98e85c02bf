"""A run starts when its spawned worker has loaded the project, and loses nothing until then."""

import os
import signal
from pathlib import Path

import pytest

from distcron_app.workers.processes import process_children

JOBS = (Path(__file__).parent / "sources/fresh_jobs.py").read_text()
# Unlike its workers, the node is never held up while it loads.
JOBS = JOBS.replace('"runscheduler" in sys.argv', '"DISTCRON_SPAWNED_WORKER" in os.environ')
SETTINGS = """
    mailer = "django.core.mail.backends.filebased.EmailBackend"
    MAILERS["default"] = dict(BACKEND=mailer, OPTIONS=dict(file_path=BASE_DIR / "mail"))
    DISTCRON.update(NOTIFY=["ops@example.com"], NOTIFY_GATHER_SECONDS=1, PROCESSES=8)
    DISTCRON.update(NODE_LEASE_SECONDS=6, HEARTBEAT_SECONDS=1.5, WORKER_START_METHOD={method!r})
"""
# The start method, and the fields of a schedule that needs a new worker.
WORKERS = {
    "fresh": ("fresh", {"job": "shop.release"}),
    "own": ("spawn", {"job": "shop.release", "isolation": "own", "delivery": "at_least_once"}),
    "dedicated": ("spawn", {"job": "shop.release"}),
    "loop": ("spawn", {"job": "shop.on_loop"}),
    "shared": ("spawn", {"job": "shop.release"}),
}


@pytest.fixture
def load(make_host):
    """Return a function that starts a node, and leaves a run waiting for its worker."""

    def start(kind, *arguments, **fields):
        method, job = WORKERS[kind]
        host = make_host(database="postgresql", jobs=JOBS)
        host.add_settings(SETTINGS.format(method=method))
        node = host.start_node(*arguments, *["--threads=2"] * (kind == "shared"))
        host.write("hold", "")
        if kind in ("dedicated", "shared"):  # The spare worker would take the run at once.
            (server,) = process_children(node.pid)
            os.kill(*process_children(server), signal.SIGKILL)
        host.create_schedules(nightly=job | {"cron": "0 0 1 1 *"} | fields)
        host.query("UPDATE distcron_schedule SET next_run_at = now()")
        host.wait_for(lambda: host.runs() and loading(host), "a worker to load")
        return host, node

    return start


def loading(host):
    return [int(path.name.removeprefix("loading-")) for path in host.path.glob("loading-*")]


def kill_loading_workers(host):
    for pid in loading(host):
        (host.path / f"loading-{pid}").unlink()
        os.kill(pid, signal.SIGKILL)


def states(host):
    return [(run["state"], run["attempt"]) for run in host.runs()]


@pytest.mark.parametrize("kind", ["fresh", "own"])
def test_a_run_survives_the_crash_of_its_node(load, kind):
    host, node = load(kind)
    node.popen.kill()
    node.popen.wait()
    (host.path / "hold").unlink()
    host.start_node()
    host.wait_for_runs()
    assert states(host) == [("succeeded", 1)]


@pytest.mark.parametrize("kind", ["fresh", "dedicated", "loop", "shared"])
def test_a_run_survives_the_crash_of_its_worker(load, kind):
    host, _node = load(kind)
    kill_loading_workers(host)
    (host.path / "hold").unlink()
    host.wait_for_runs()
    assert states(host) == [("succeeded", 1)]


@pytest.mark.parametrize("kind", ["fresh", "dedicated", "loop", "shared"])
def test_a_drain_returns_the_run(load, kind):
    host, node = load(kind, "--drain-seconds=5")
    node.popen.terminate()
    assert node.popen.wait(120) == 0
    assert states(host) == [("queued", 0)]
    assert not node.events("run_started")


@pytest.mark.parametrize("kind", ["fresh", "shared"])
def test_a_project_that_always_crashes_fails_the_run_and_alerts(load, kind):
    host, _node = load(kind)
    host.wait_for(lambda: kill_loading_workers(host) or states(host) == [("failed", 1)])
    assert "failed to start" in host.runs()[0]["error"]
    host.wait_for(lambda: any("nightly" in mail.read_text() for mail in host.path.glob("mail/*")))


def test_maintenance_mode_returns_the_run(load):
    host, _node = load("fresh")
    host.manage("schedulerctl", "maintenance", "on", "--reason=test")
    host.wait_for(lambda: states(host) == [("queued", 0)])


def test_a_replaced_run_does_not_begin(load):
    host, _node = load("fresh", overlap="replace")
    host.query("UPDATE distcron_schedule SET next_run_at = now()")
    (run,) = host.wait_for_runs()
    assert run["state"] == "cancelled" and "not started" in run["error"]


@pytest.mark.parametrize(("drain", "state"), [(120, ("succeeded", 1)), (1, ("queued", 0))])
def test_a_time_limit_lets_a_loading_run_start_during_the_drain(make_host, drain, state):
    host = make_host(jobs=JOBS)
    host.create_schedules(nightly="shop.release")
    host.write("hold", "")
    options = "--fresh", "--once", "--time-limit=2s", f"--drain-seconds={drain}", "--log=json"
    node = host.spawn(host.python, "manage.py", "runscheduler", *options)
    host.wait_for(lambda: node.events("draining"))
    if drain > 1:
        (host.path / "hold").unlink()
    assert node.popen.wait(120) == 0
    assert states(host) == [state]
