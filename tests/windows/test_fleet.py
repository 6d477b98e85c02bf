"""Windows beside Linux, on PostgreSQL and Redis."""

import os
import subprocess
from collections import Counter
from textwrap import dedent

import pytest

from tests.hosts.surveys import SURVEY, quorum_settings
from tests.windows.conftest import piped

JOBS = """
    import os, sys, time
    from pathlib import Path
    from django.contrib.auth.models import Group
    from django.db import connection
    from distcron_app import job

    @job
    def record(ctx):
        occurrence = f"{ctx.schedule_key}@{ctx.scheduled_at.timestamp():.0f}"
        Path(f"{occurrence}.{os.urandom(4).hex()}.{sys.platform}.ran").touch()
        if sys.platform == "win32" and Path("hang").exists():
            Path("hanging").touch()
            time.sleep(900)
        time.sleep(1.5)  # so that one node cannot keep up

    @job
    def write(ctx):
        Group.objects.create(name=ctx.schedule_key)

    @job
    def slow_query():
        connection.cursor().execute("SELECT pg_sleep(900)")
"""
NODE = ("manage.py", "runscheduler", "--processes=1", "--threads=2")


@pytest.fixture
def host(make_host, windows):
    host = make_host(database="postgresql", redis=True, jobs=JOBS)
    yield host
    for node in host.query("SELECT pid FROM distcron_node WHERE name = 'win' AND state = 'active'"):
        kill(host, windows, node["pid"])


def kill(host, windows, pid):
    host.run("wine", "taskkill", "/f", "/pid", str(pid), env=windows.env, check=False)


def start_windows_node(host, windows):
    node = host.spawn(*piped(*windows.python, *NODE, "--name=win"), env=windows.env)
    host.wait_for(lambda: "is active" in node.output)
    return node


def test_no_occurrence_is_doubled_or_unrecorded_when_a_node_is_killed(host, windows):
    first = start_windows_node(host, windows)
    host.start_node("--processes=1", "--threads=1")
    fields = {"job": "shop.record", "kind": "interval", "interval_seconds": 10, "max_runs": 10}
    fields |= {"overlap": "allow", "max_active": 10, "misfire": "run_all"}
    fields |= {"misfire_grace_seconds": 3600, "delivery": "at_most_once"}
    host.create_schedules(**{f"s{number}": fields for number in range(10)})
    host.wait_for(lambda: len(list(host.path.glob("*.win32.ran"))) >= 5)
    host.write("hang", "")
    host.wait_for((host.path / "hanging").exists)

    kill(host, windows, host.query("SELECT pid FROM distcron_node WHERE name = 'win'")[0]["pid"])
    (host.path / "hang").unlink()
    start_windows_node(host, windows)
    runs = host.wait_for_runs(count=100)

    states = {f"{run['key']}@{run['scheduled_at'].timestamp():.0f}": run["state"] for run in runs}
    assert len(states) == len(host.runs()) == 100
    for number in range(10):
        times = sorted(int(run["scheduled_at"].timestamp()) for run in host.runs(f"s{number}"))
        assert times == list(range(times[0], times[0] + 100, 10))
    executed = Counter(file.name.split(".")[0] for file in host.path.glob("*.ran"))
    succeeded = {key for key, state in states.items() if state == "succeeded"}
    assert set(executed.values()) == {1}
    assert succeeded <= executed.keys() <= states.keys()
    assert [state for state in states.values() if state != "succeeded"] in (["lost"], ["lost"] * 2)
    assert list(host.path.glob("*.linux.ran"))
    assert "locks: redis" in first.output
    assert "unavailable" not in first.output


def test_lock_levels_transactions_and_pages(host, windows):
    with quorum_settings() as settings:
        host.add_settings(settings)
        host.add_settings('DISTCRON.update(LOCK_TTL_SECONDS=10, WORKER_START_METHOD="fork")')
        host.create_schedules(
            quorum={"job": "shop.write", "lock_level": "quorum"},
            critical={"job": "shop.write", "lock_level": "critical"},
            transactional={"job": "shop.write", "delivery": "transactional"},
            slow={"job": "shop.slow_query", "run_timeout_seconds": 5, "kill_grace_seconds": 20},
        )
        start_windows_node(host, windows)

        runs = {run["key"]: run for run in host.wait_for_runs(count=4)}

        assert runs.pop("slow")["reason"] == "timeout"
        assert {run["state"] for run in runs.values()} == {"succeeded"}, runs
        assert {group["name"] for group in host.query("SELECT name FROM auth_group")} >= set(runs)
        assert not host.query("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        assert host.query("SELECT id FROM distcron_node WHERE memory_mb > 0")
        survey = piped(*windows.python, "manage.py", "shell", "--no-imports", "-c", dedent(SURVEY))
        output = host.run(*survey, env=windows.env).stdout
        # libpq prints this under Wine.
        assert output.replace("unrecognized win32 error code: 127", "").strip() == "[]"


def test_ctrl_c_typed_into_a_terminal_drains(host, windows):
    host.create_schedules(first="shop.write")
    keyboard, terminal = os.openpty()
    command = ["setsid", "--ctty", *windows.python, *NODE, "--name=win"]
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
    node = subprocess.Popen(command, cwd=host.path, env=windows.env, **streams)
    try:
        assert host.wait_for_runs()[0]["state"] == "succeeded"
        os.write(keyboard, b"\x03")
        assert node.wait(60) == 0
        assert "✔".encode() in os.read(keyboard, 65536)
    finally:
        node.kill()
        os.close(keyboard)
        os.close(terminal)


def test_a_celery_worker_warns(host, windows, redis):
    host.create_schedules(first="shop.write")
    host.add_settings('DISTCRON["CELERY_QUEUES"] = ["default"]')
    host.write(
        "mysite/__init__.py",
        f"""
        import os, celery
        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
        app = celery.Celery(broker="{redis.url}")
        app.autodiscover_tasks()
    """,
    )
    start_windows_node(host, windows)
    celery = ("-m", "celery", "-A", "mysite", "worker", "--pool=solo", "--queues=default")
    worker = host.spawn(*piped(*windows.python, *celery), env=windows.env)

    assert host.wait_for_runs()[0]["state"] == "succeeded"
    assert "Celery does not support Windows" in worker.output
