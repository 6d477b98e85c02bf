"""``runscheduler --hot-restart`` and ``schedulerctl restart``, without a process manager."""

import os
import shutil
import signal
from pathlib import Path

import pytest
from uv import find_uv_bin

from distcron_app.workers.processes import process_children
from tests.hosts.hot_releases import Releases
from tests.hosts.web import is_listening
from tests.hosts.with_server import assert_exits, get, nodes, wait_for_sleep
from tests.processes import is_running
from tests.services import HOST

SECRET = "kq7Zp2VwX9mB4tRc"
BROKEN = "raise RuntimeError(f'the bank refused {BANK_PASSWORD}')"
FAILS_IN_THE_LOOP = """
    import time, traceback
    from django.db.backends.signals import connection_created

    def guard(execute, *arguments):
        if any(frame.name == "sweep" for frame in traceback.extract_stack()):
            time.sleep(2)  # longer than the parent's poll
            raise RuntimeError("no tenant is set")
        return execute(*arguments)

    def install(connection, **_):
        connection.execute_wrappers.insert(0, guard)

    connection_created.connect(install)
"""
URLS = """
    from django.http import HttpResponse
    from django.conf import settings
    urlpatterns += [path("release", lambda request: HttpResponse(settings.BASE_DIR.name))]
"""


@pytest.fixture
def releases(make_host, webhook):
    settings = f"""
        BANK_PASSWORD = "{SECRET}"
        DISTCRON["NOTIFY_CHANNELS"] = {{"hook": {{"webhook": "{webhook.url}"}}}}
        DISTCRON.update(NOTIFY=["hook"], MAX_RETIRED_NODES=2, DRAIN_SECONDS=1)
    """
    releases = Releases(make_host(database="postgresql", settings=settings, urls=URLS))
    releases.deploy()
    return releases


@pytest.fixture
def host(releases):
    return releases.host


def alerts(webhook):
    return [event["event"] for post in webhook.posts for event in post["events"]]


@pytest.mark.parametrize("flags", [(), ("--fresh",), ("--sleep",)], ids=str)
def test_a_job_outlasts_a_broken_and_a_good_release(releases, host, webhook, flags):
    parent = releases.start(*flags)
    releases.begin("invoices")
    releases.deploy(BROKEN)
    (node,) = releases.restart(code=1)
    assert node["error"].startswith("RuntimeError: the bank refused ")
    assert releases.running_release() == 1
    host.wait_for(lambda: webhook.posts, "the alert")
    shown = host.manage("schedulerctl", "nodes", "--json").stdout
    for text in (node["error"], shown, str(webhook.posts)):
        assert ("the bank refused" in text, SECRET in text) == (True, False)

    releases.deploy()
    (node,) = releases.restart()
    assert [run["schedule"] for run in node["finishing"]] == ["invoices"]
    assert releases.running_release() == 3
    assert releases.finish("invoices")["lazy"] == 1
    host.wait_for(lambda: webhook.posts[1:], "the recovery")
    assert alerts(webhook) == ["restart_failed", "restart_recovered"]
    parent.popen.terminate()
    assert_exits(host, parent.popen, 0)


def test_a_sleeper_wakes_on_the_last_good_release_until_a_restart_works(releases, host):
    parent = releases.start("--sleep")
    wait_for_sleep(host, parent)
    releases.deploy(BROKEN)
    assert "the bank refused" in releases.restart(code=1)[0]["error"]
    wait_for_sleep(host, parent, after=1)
    assert releases.running_release() == 1
    wait_for_sleep(host, parent)
    releases.deploy()
    parent.popen.send_signal(signal.SIGHUP)
    host.wait_for(lambda: parent.events("retired"), "the restart")
    wait_for_sleep(host, parent)
    assert releases.running_release() == 3


def test_a_retired_node_keeps_only_busy_workers_and_still_controls_its_jobs(releases, host):
    releases.start("--processes=3", "--threads=2")
    (old,) = nodes(host)
    jobs = [releases.begin("cancelled"), releases.begin("crashed", delivery="at_least_once")]
    jobs.append(releases.begin("slow", run_timeout_seconds=45))
    releases.deploy()
    assert len(releases.restart()[0]["finishing"]) == 3

    def workers():
        return {pid for child in process_children(old) for pid in process_children(child)}

    host.wait_for(lambda: workers() == {job["pid"] for job in jobs}, "idle workers to exit")
    host.manage(
        "schedulerctl", "cancel", str(host.runs("cancelled")[0]["id"]), "--reason=x", "--yes"
    )
    assert host.wait_for_runs("cancelled")[0]["state"] == "cancelled"
    os.kill(jobs[1]["pid"], signal.SIGKILL)
    assert releases.finish("crashed")["release"] == 2
    assert host.wait_for_runs("slow")[0]["reason"] == "timeout"
    host.wait_for(lambda: not is_running(old), "the retired node to exit")


def test_retired_nodes_are_bounded_limited_and_drained_by_a_stop(releases, host):
    parent = releases.start()
    for key in ("first", "second"):
        releases.begin(key)
        releases.restart()
    assert "first #1; second #2" in releases.restart(code=1)[0]["error"]
    releases.finish("first")
    releases.restart("--drain-seconds=1")
    assert host.wait_for_runs("second")[0]["reason"] == "shutdown"

    releases.begin("third", arguments={"obeys": False})
    releases.restart()
    parent.popen.terminate()
    assert_exits(host, parent.popen, 3)
    (run,) = host.runs("third")
    assert (run["state"], run["reason"]) == ("failed", "shutdown")


def test_a_release_that_loads_but_cannot_sweep_does_not_retire_the_node(releases, host):
    releases.start()
    host.append(releases.deploy() / "shop/jobs.py", FAILS_IN_THE_LOOP)
    assert releases.restart(code=1)[0]["error"] == "RuntimeError: no tenant is set"
    assert releases.running_release() == 1


def test_an_update_in_place_is_loaded(releases, host):
    releases.start(script=host.path / "manage.py")
    host.write("shop/eager.py", "NUMBER = 1000")
    releases.restart()
    assert releases.running_release() == 1000


@pytest.mark.parametrize("has_link", [True, False])
def test_a_command_that_pins_its_release_is_reported(releases, has_link):
    if not has_link:
        releases.current.unlink()
        releases.current.mkdir()
    releases.start(script="manage.py" if has_link else releases.path(1) / "manage.py")
    if not has_link:
        releases.current.rmdir()
    (node,) = releases.restart(code=1, script=releases.deploy() / "manage.py")
    assert str(releases.path(1)) in node["error"]
    assert releases.running_release() == 1


def test_it_follows_virtualenvs_and_upgrades_after_the_first_release_is_deleted(
    releases, host, webhook, installer, port
):
    def install(path):
        uv = {name: os.environ[name] for name in os.environ.keys() - {"PATH"}}
        host.run(find_uv_bin(), "venv", "--python", host.python, path / "venv", env=uv)
        wheel = f"distcron[postgres,server] @ {installer.wheel().as_uri()}"
        options = ("--link-mode=copy", "--python", path / "venv")
        host.run(find_uv_bin(), "pip", "install", *options, wheel, env=uv)

    install(releases.path(1))
    python = releases.current / "venv/bin/python"
    server = f"{python} manage.py runserver --noreload {HOST}:{port}"
    parent = releases.start("--with", server, python=python)
    install(releases.deploy())
    releases.restart()
    shutil.rmtree(releases.path(1))

    (package,) = releases.path(2).glob("venv/lib/*/site-packages/distcron_app/__init__.py")
    host.append(package, "__version__ = '99.0'")
    parent.popen.send_signal(signal.SIGHUP)
    host.wait_for(lambda: parent.events("retired")[1:], "the restart")
    (row,) = host.query("SELECT pid, version FROM distcron_node WHERE state = 'active'")
    assert row["version"] == "99.0"
    assert Path(f"/proc/{row['pid']}/cwd").resolve() == releases.path(2)
    host.wait_for(lambda: is_listening(port), "the server")
    assert (get(port, "/release"), releases.running_release()) == ("2", 2)

    releases.deploy()  # without a virtualenv
    assert "No such file" in releases.restart(code=1)[0]["error"]
    assert host.wait_for(lambda: alerts(webhook), "the alert") == ["restart_failed"]


def test_a_hangup_moves_gunicorn_and_the_node_to_the_new_release(releases, host, port):
    parent = releases.start("--with", f"gunicorn mysite.wsgi --bind {HOST}:{port}")
    host.wait_for(lambda: is_listening(port), "the server")
    assert get(port, "/release") == "1"
    releases.deploy()
    parent.popen.send_signal(signal.SIGHUP)
    host.wait_for(lambda: parent.events("retired"), "the restart")
    host.wait_for(lambda: get(port, "/release") == "2", "a new web worker")
    assert releases.running_release() == 2
