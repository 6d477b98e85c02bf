"""``runscheduler --sleep`` in a project. Some tests wait for a real minute."""

import os
import shlex
import signal
from datetime import UTC, datetime, timedelta

import pytest

from distcron_app.workers.processes import process_children
from tests.docs import code_blocks
from tests.hosts.databases import create_database
from tests.hosts.web import Browser, create_admin
from tests.hosts.with_server import ADDRESSES, assert_exits, get, start, wait_for_sleep
from tests.receivers import webhook_server
from tests.services import HOST
from tests.services.faketime import faketime
from tests.services.proxy import tcp_proxy

FAILING_JOB = """
    @job
    def fail():
        raise OSError("the bank is closed")
"""
SLEEP = ("python", "manage.py", "runscheduler", "--sleep", "--log=json")


def start_asleep(host, *options, env=None):
    parent = host.spawn(*SLEEP, *options, env=env)
    wait_for_sleep(host, parent)
    return parent


def create_one_off(host, seconds, **fields):
    at = datetime.now(UTC) + timedelta(seconds=seconds)
    host.create_schedules(later={"job": "shop.tick", "kind": "once", "run_at": at, **fields})


def states(host):
    return [row["state"] for row in host.query("SELECT state FROM distcron_node")]


def test_the_guides_line_sleeps_between_a_schedule_a_manual_run_a_retry_and_an_alert(
    make_site, port
):
    line = code_blocks("docs/how-to/with-server.md", "sh")[0]
    *words, server = shlex.split(line)
    host = make_site()
    host.append("shop/jobs.py", FAILING_JOB)
    create_admin(host)
    with webhook_server() as webhook:
        host.add_settings(f"""
            DISTCRON["NOTIFY_CHANNELS"] = {{"hook": {{"webhook": "{webhook.url}"}}}}
            DISTCRON["NOTIFY"] = ["hook"]
        """)
        parent = start(host, port, *words, f"{server} {ADDRESSES['gunicorn'] % port}", "--log=json")
        assert wait_for_sleep(host, parent)["reason"] == "hourly"
        worker, admin = get(port), Browser(f"http://{HOST}:{port}")
        admin.log_in()
        assert "sleeping" in admin.get("cron/nodes/")

        admin.add_schedule("tick", "shop.tick", 1800)
        assert wait_for_sleep(host, parent, after=1)["reason"] == "schedule"

        count = len(parent.events("sleeping"))
        (schedule,) = host.query("SELECT id FROM distcron_schedule")
        admin.submit(f"cron/schedules/{schedule['id']}/run/", reason="test")
        assert host.wait_for_runs("tick")[0]["state"] == "succeeded"
        wait_for_sleep(host, parent, after=count)

        retry = {"max_attempts": 2, "backoff_delays": "60", "backoff_jitter": "none"}
        create_one_off(host, 5, job="shop.fail", **retry)
        host.wait_for(lambda: parent.events("retry_planned"), "the first attempt")
        host.wait_for(lambda: parent.events("sleeping")[-1]["reason"] == "queued_run", "a sleep")
        assert not webhook.posts
        (run,) = host.wait_for_runs("later")
        assert (run["state"], run["attempt"]) == ("failed", 2)
        host.wait_for(lambda: webhook.posts, "the alert")
        wait_for_sleep(host, parent, after=len(parent.events("sleeping")) - 1)

    assert [post["events"][0]["event"] for post in webhook.posts] == ["failed"]
    assert (len(states(host)), len(parent.events("ready")), get(port)) == (1, 1, worker)
    assert host.manage("schedulerctl", "status", "--scheduler-only", check=False).returncode == 0
    parent.popen.terminate()
    assert_exits(host, parent.popen, 0)
    assert not host.query("SELECT id FROM distcron_node WHERE wakes_at IS NOT NULL")


def test_it_waits_alone_wakes_for_a_run_and_stops_on_a_drain(make_host):
    host = make_host(jobs="from distcron_app import job\n@job\ndef nothing(): pass")
    host.env["TMPDIR"] = str(host.path)
    alive = host.path / "alive"
    parent = start_asleep(host, "--name=small", env={"DISTCRON_ALIVE_FILE": str(alive)})
    assert not process_children(parent.pid)
    alive.unlink()
    host.wait_for(alive.exists, "the parent to touch the file")

    host.create_schedules(now="shop.nothing")
    assert host.wait_for_runs("now")[0]["state"] == "succeeded"
    wait_for_sleep(host, parent, after=1)
    host.manage("schedulerctl", "drain", "small", "--reason=test", "--yes", "--wait")
    assert_exits(host, parent.popen, 0)
    assert states(host) == ["left"]


def test_it_holds_no_connection_and_outlasts_an_outage_at_its_time(make_site, postgresql):
    url = create_database(postgresql)
    with tcp_proxy(postgresql.port) as proxy:
        host = make_site(database=url)
        create_one_off(host, 80)
        host.add_settings(f'DATABASES["default"]["PORT"] = {proxy.port}')
        parent = start_asleep(host)
        others = "SELECT pid FROM pg_stat_activity WHERE datname = current_database()"
        host.wait_for(lambda: len(host.query(others)) == 1, "the connections to close")

        proxy.refuse()
        host.wait_for(lambda: parent.events("database_away"), "the woken node")
        proxy.accept()
        assert host.wait_for_runs("later")[0]["state"] == "succeeded"
        wait_for_sleep(host, parent, after=1)
        assert (len(states(host)), parent.events("node_restarting")) == (1, [])
        assert parent.stop() == 0


def test_a_broken_deploy_delays_a_run_until_it_is_fixed(make_site):
    host = make_site()
    host.create_schedules(tick={"job": "shop.tick", "cron": "0 0 1 1 *"})
    parent, jobs = start_asleep(host), (host.path / "shop/jobs.py").read_text()
    breaks_node = "import sys\nif 'runscheduler' in sys.argv: raise ImportError('a bad deploy')"
    host.append("shop/jobs.py", breaks_node)

    host.manage("schedulerctl", "run", "tick")
    host.wait_for(lambda: parent.events("node_restarting"), "a failed start")
    host.write("shop/jobs.py", jobs)
    assert [run["state"] for run in host.wait_for_runs("tick")] == ["succeeded"]


def test_a_clock_step_to_just_before_a_run_wakes_it(make_site):
    """To its processes, a suspend of the host looks the same."""
    host = make_site()
    clock = host.path / "clock"
    clock.write_text("+0")
    create_one_off(host, 1800)
    parent = start_asleep(host, env=faketime(clock))

    (host.path / "new-clock").write_text(f"+{1800 - 30}")
    (host.path / "new-clock").replace(clock)
    assert [run["state"] for run in host.wait_for_runs("later")] == ["succeeded"]
    assert not parent.events("node_restarting")


def test_no_run_is_left_waiting_whenever_it_is_queued_around_the_exit(make_site):
    host = make_site()
    host.create_schedules(tick={"job": "shop.tick", "cron": "0 0 1 1 *"})
    parent = start_asleep(host)
    host.shell("""
        import time
        from distcron_app import schedules
        from distcron_app.models import Node, Run

        def wait_for(condition):
            deadline = time.monotonic() + 90
            while not condition():
                assert time.monotonic() < deadline
                time.sleep(0.005)

        # Before, during and after the steps that lead to a sleep.
        for delay in (0, 0.1, 0.2, 0.4, 0.8, None, None):
            run = schedules.run_now("tick")
            wait_for(Run.objects.filter(pk=run.pk, state="succeeded").exists)
            if delay is None:
                wait_for(Node.objects.filter(wakes_at__isnull=False).exists)
            else:
                time.sleep(delay)
    """)
    assert len(host.runs("tick")) == 7
    assert parent.stop() == 0


def test_a_killed_parent_is_dead_and_its_successor_replaces_it(make_site):
    host = make_site()
    parent = start_asleep(host)
    os.kill(parent.pid, signal.SIGKILL)
    parent.popen.wait()
    assert (
        "No scheduler is running."
        in host.manage("schedulerctl", "add", "new", "shop.tick", "0 0 1 1 *").stderr
    )

    host.wait_for(host.spawn(*SLEEP).events, "the new node")
    host.wait_for(lambda: sorted(states(host)) == ["dead", "left"], "one sleeping node")


def test_a_node_that_has_never_started_ends_the_command_with_its_code(make_site):
    host = make_site(migrate=False)
    assert_exits(host, host.spawn(*SLEEP).popen, 6)


@pytest.mark.parametrize("reason", ["reload", "no_pipe", "script"])
def test_where_it_cannot_sleep_it_stays_awake_and_says_so(make_site, reason):
    host = make_site()
    command = [*SLEEP, *["--reload"] * (reason == "reload")]
    if reason == "no_pipe":
        host.add_settings('DISTCRON.update(LOCK_BACKEND="none", LOCK_DIRECTORY="/dev/null/locks")')
    if reason == "script":
        code = "from django.core.management import call_command as c; c('runscheduler', *%r)"
        command = ["python", "manage.py", "shell", "-c", code % (SLEEP[3:],)]
    node = host.spawn(*command)

    (event,) = host.wait_for(lambda: node.events("stays_awake"), "the warning")
    assert event["reason"] == reason
    host.create_schedules(now="shop.tick")
    assert host.wait_for_runs("now")[0]["state"] == "succeeded"
    assert node.events("ready")[0]["fresh"]
    assert (states(host), node.events("sleeping")) == (["active"], [])
