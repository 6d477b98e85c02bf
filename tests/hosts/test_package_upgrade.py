"""The package is replaced in place, as pip does it, under a running node of the other release."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

import distcron_app
from tests.hosts.hot_releases import Releases
from tests.receivers import webhook_server

ROOT = Path(distcron_app.__file__).parents[1]
RELEASED, CURRENT = "0.8.0", distcron_app.__version__
JOBS = """
    import logging, os
    from django.contrib.auth.models import Group
    import distcron_app
    from distcron_app.locks import lock

    @job
    def version(ctx):
        return [distcron_app.__version__, ctx.parent and ctx.parent.schedule_key]

    @job
    def logs():
        logging.getLogger("shop").error("the bank refused")

    @job
    def commits():
        Group.objects.create(name="committed")

    @job
    def dies():
        with lock("export"):
            os._exit(7)
"""
SCRIPT = """
    import os, django
    from django.core.management import call_command
    os.environ["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
    django.setup()
    call_command("runscheduler", "--fresh", "--log=json")
"""
LINK = """
    from distcron_app.models import ChainLink, Schedule
    rows = {each.key: each for each in Schedule.objects.all()}
    ChainLink.objects.create(schedule=rows["leader"], follower=rows["follower"], event="succeeded")
"""


@pytest.fixture
def webhook():
    with webhook_server() as server:
        yield server


@pytest.fixture
def releases(make_host, webhook):
    settings = f"""
        DISTCRON["NOTIFY_CHANNELS"] = {{"hook": {{"webhook": "{webhook.url}"}}}}
        DISTCRON.update(NOTIFY=["hook"], NOTIFY_GATHER_SECONDS=1)
    """
    releases = Releases(make_host(database="postgresql", settings=settings))
    releases.host.append("shop/jobs.py", JOBS)
    return releases


@pytest.fixture
def install(releases, tmp_path):
    """A function that replaces the host's copy of the package with a version."""
    archive = subprocess.run(["git", "archive", "f8fde8d0"], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip("The release is not in this checkout's history.")
    sources = {RELEASED: tmp_path / "released", CURRENT: ROOT}
    sources[RELEASED].mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=sources[RELEASED], check=True)
    target = tmp_path / "site-packages/distcron_app"
    target.mkdir(parents=True)
    releases.host.env["PYTHONPATH"] = str(target.parent)

    def install(version):
        # Swap complete copies, because a process may start at any moment.
        staged, ignore = tmp_path / "staged", shutil.ignore_patterns("__pycache__")
        shutil.copytree(sources[version] / "distcron_app", staged, ignore=ignore)
        target.rename(tmp_path / "replaced")
        staged.rename(target)
        shutil.rmtree(tmp_path / "replaced")

    return install


def alerts(webhook):
    return [event["event"] for post in webhook.posts for event in post["events"]]


def version_of_a_run(host, key):
    host.create_schedules(**{key: "shop.version"})
    (run,) = host.wait_for_runs(key)
    return run["result"][0]


@pytest.mark.parametrize(
    ("before", "after", "command"),
    [
        (RELEASED, CURRENT, ("manage.py", "runscheduler", "--fresh", "--log=json")),
        (RELEASED, CURRENT, ("start.py",)),
        (CURRENT, RELEASED, ("manage.py", "runscheduler", "--fresh", "--log=json")),
    ],
    ids=["upgrade", "call_command", "rollback"],
)
def test_a_fresh_node_serves_workers_of_the_other_release(
    releases, install, webhook, before, after, command
):
    host = releases.host
    install(before)
    host.write("start.py", SCRIPT)
    node = host.spawn(host.python, *command)
    assert version_of_a_run(host, "first") == before

    install(after)
    idle = {"job": "shop.version", "kind": "manual"}
    host.create_schedules(leader=idle, follower=idle)
    host.shell(LINK)
    host.manage("schedulerctl", "run", "leader")
    host.create_schedules(
        strict={"job": "shop.logs", "fail_on_logged_error": True},
        lenient="shop.logs",
        commits={"job": "shop.commits", "delivery": "transactional"},
        dies={"job": "shop.dies", "kind": "interval", "interval_seconds": 1, "max_runs": 1},
        slow={"job": "shop.hold", "run_timeout_seconds": 1},
    )
    ended = {}
    for key in ("follower", "strict", "lenient", "commits", "dies", "slow"):
        (ended[key],) = host.wait_for_runs(key)
    assert {key for key, run in ended.items() if run["state"] == "succeeded"} == {
        *("follower", "lenient", "commits")
    }
    assert ended["follower"]["result"] == [after, "leader"]
    assert ended["strict"]["error"].startswith("LoggedError")
    assert ended["slow"]["reason"] == "timeout"
    shown = host.manage("schedulerctl", "show", str(ended["lenient"]["id"]), "--json")
    assert json.loads(shown.stdout)["run"]["logged_error_count"] == 1
    assert host.query("SELECT id FROM auth_group WHERE name = 'committed'")
    assert host.wait_for(lambda: alerts(webhook), "the alert for the scheduled run")
    assert node.stop() == 0
    assert "No module named" not in node.output


@pytest.mark.parametrize("flags", [(), ("--fresh",), ("--sleep",)], ids=str)
def test_a_released_parent_upgrades_and_rolls_back_its_node(releases, install, webhook, flags):
    host = releases.host
    install(RELEASED)
    releases.deploy()
    parent = releases.start(*flags)
    releases.begin("old")

    install(CURRENT)
    releases.deploy("import sys; assert 'schedulerctl' in sys.argv")
    releases.restart(code=1)
    assert host.wait_for(lambda: alerts(webhook), "the alert") == ["restart_failed"]
    releases.deploy()
    releases.restart()
    assert version_of_a_run(host, "upgraded") == CURRENT
    assert releases.finish("old")["release"] == 1
    releases.begin("new")

    install(RELEASED)
    releases.restart()
    assert version_of_a_run(host, "rolled-back") == RELEASED
    assert releases.finish("new")["release"] == 3
    assert parent.stop() == 0
    assert "No module named" not in parent.output
