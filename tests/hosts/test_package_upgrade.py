"""The upgrade from 0.10.0 without downtime, as docs/how-to/upgrading.md describes it.

Two hosts share a database and a Redis. Each has its own copy of the package, which is replaced in
place, as pip does it. The jobs record their runs in a file.
"""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

import distcron_app
from tests.hosts.environments import CELERY
from tests.hosts.hot_releases import Releases
from tests.services.redis import redis_server

ROOT = Path(distcron_app.__file__).parents[1]
RELEASED_COMMIT = "ea5d2976"
RELEASED, CURRENT = "0.10.0", distcron_app.__version__
INTERVAL_SECONDS = 3
# Both nodes serve "default". Only the first sends the runs of "first-celery" to Celery, and only
# the second those of "second-celery".
COUNTED_QUEUES = ("default", "first-celery", "second-celery")
CELERY_APP = """
    import os
    from celery import Celery

    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
    app = Celery("mysite")
    app.config_from_object("django.conf:settings", namespace="CELERY")
    app.autodiscover_tasks()
"""
JOBS = """
    import logging
    from django.contrib.auth.models import Group
    import distcron_app

    @job
    def count(ctx):
        record("count", ctx, version=distcron_app.__version__)

    @job
    def logs(ctx):
        count(ctx)
        logging.getLogger("shop").error("the bank refused")

    @job
    def commits():
        Group.objects.create(name="committed")
"""


class Package:
    """One host's copy of distcron. ``env`` makes a process import it."""

    def __init__(self, directory, source):
        self._directory = directory
        self.env = {"PYTHONPATH": str(directory)}
        (directory / "distcron_app").mkdir(parents=True)
        self.install(source)

    def install(self, source):
        # Swap complete copies, because a process may start at any moment.
        names = ("distcron_app", "staged", "replaced")
        target, staged, replaced = (self._directory / name for name in names)
        ignore = shutil.ignore_patterns("__pycache__")
        shutil.copytree(source / "distcron_app", staged, ignore=ignore)
        target.rename(replaced)
        staged.rename(target)
        shutil.rmtree(replaced)


@pytest.fixture
def released(tmp_path):
    command = ["git", "archive", RELEASED_COMMIT, "distcron_app"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip("The release is not in this checkout's history.")
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=tmp_path, check=True)
    return tmp_path


@pytest.fixture
def releases(make_host, webhook):
    with redis_server() as broker:
        settings = f"""
            CELERY_BROKER_URL = {broker.url!r}
            MAILERS = {{"default": {{"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}}}
            DISTCRON["CELERY_QUEUES"] = ["first-celery", "second-celery"]
            DISTCRON["NOTIFY_CHANNELS"] = {{"hook": {{"webhook": "{webhook.url}"}}}}
            DISTCRON.update(NOTIFY=["hook"], NOTIFY_GATHER_SECONDS=1)
        """
        files = {"mysite/celery.py": CELERY_APP, "mysite/__init__.py": "from .celery import app"}
        host = make_host(
            CELERY, database="postgresql", redis=True, migrate=False, settings=settings, files=files
        )
        releases = Releases(host)
        host.append("shop/jobs.py", JOBS)
        yield releases
        host.close()


def start_celery(host, queue, package):
    name = f"celery-{len(host.processes)}"
    command = f"celery -A mysite worker -c 1 -l INFO --without-mingle -Q {queue} -n {name}"
    worker = host.spawn(*command.split(), env=package.env)
    host.wait_for(lambda: " ready." in worker.output, "the Celery worker")
    return worker


def wait_for_runs_on(releases, key, version):
    """Wait until this version has executed two further runs of the schedule."""
    before = len(releases.effects("count", key))

    def count():
        return [each["version"] for each in releases.effects("count", key)[before:]].count(version)

    releases.host.wait_for(lambda: count() >= 2, f"runs of {key} on {version}")


def version_findings(host):
    findings = json.loads(host.manage("schedulerctl", "doctor", "--json", check=False).stdout)
    return [each["text"] for each in findings["findings"] if each["code"] == "nodes.versions"]


def alerts(webhook):
    return [event["event"] for post in webhook.posts for event in post["events"]]


def test_the_upgrade_from_the_last_release_loses_and_doubles_no_run(
    releases, released, webhook, tmp_path
):
    host = releases.host
    first, second = (Package(tmp_path / name, released) for name in ("first", "second"))
    host.env.update(first.env)
    host.manage("migrate")
    releases.deploy()
    parent = releases.start("--fresh", "--name=first", "--queues=default,first,first-celery")
    second_flags = ("--name=second", "--queues=default,second-celery")
    old_node = host.start_node(*second_flags, env=second.env)
    # Each host's Celery worker receives the messages of the other host's node.
    first_worker = start_celery(host, "second-celery", first)
    second_worker = start_celery(host, "first-celery", second)
    # With these policies, a slow machine delays runs instead of skipping them.
    counted = {"job": "shop.count", "kind": "interval", "interval_seconds": INTERVAL_SECONDS}
    counted |= {"overlap": "queue_all", "misfire": "run_all"}
    host.create_schedules(**{queue: counted | {"queue": queue} for queue in COUNTED_QUEUES})
    releases.begin("long", queue="first")
    for key in COUNTED_QUEUES:
        wait_for_runs_on(releases, key, RELEASED)

    # A worker that is loading while the files are replaced would get parts of both releases.
    host.manage("schedulerctl", "pause-node", "first", "--reason=upgrade", "--yes")
    host.wait_for(lambda: parent.events("node_paused"), "the pause")
    host.wait_for_runs("default", count=len(host.runs("default")))
    first.install(ROOT)
    host.manage("schedulerctl", "resume-node", "first")

    # The old node starts workers that load the new code.
    host.manage("migrate")
    host.create_schedules(
        strict={"job": "shop.logs", "queue": "first", "fail_on_logged_error": True},
        commits={"job": "shop.commits", "queue": "first", "delivery": "transactional"},
        slow={"job": "shop.hold", "queue": "first", "run_timeout_seconds": 1},
    )
    assert host.wait_for_runs("strict")[0]["error"].startswith("LoggedError")
    assert [each["version"] for each in releases.effects("count", "strict")] == [CURRENT]
    assert host.wait_for_runs("commits")[0]["state"] == "succeeded"
    assert host.query("SELECT id FROM auth_group WHERE name = 'committed'")
    assert host.wait_for_runs("slow")[0]["reason"] == "timeout"

    # The old parent starts the new alert sender after a failed restart, and then a new node.
    releases.deploy("import sys; assert 'schedulerctl' in sys.argv")
    releases.restart("first", code=1)
    host.wait_for(lambda: "restart_failed" in alerts(webhook), "the alert")
    releases.deploy()
    releases.restart("first")
    assert releases.finish("long")["release"] == 1

    # Both versions work side by side, and each Celery worker serves a node of the other one.
    assert first_worker.stop() == 0
    start_celery(host, "second-celery", first)
    wait_for_runs_on(releases, "second-celery", CURRENT)
    wait_for_runs_on(releases, "first-celery", RELEASED)
    # Without the pauses, one node could claim every run of the shared queue.
    for paused, version in (("first", RELEASED), ("second", CURRENT)):
        host.manage("schedulerctl", "pause-node", paused, "--reason=upgrade", "--yes")
        wait_for_runs_on(releases, "default", version)
        host.manage("schedulerctl", "resume-node", paused)
    (listed,) = version_findings(host)
    assert f"{RELEASED} (" in listed
    assert f"{CURRENT} (" in listed

    assert old_node.stop() == second_worker.stop() == 0
    second.install(ROOT)
    host.start_node(*second_flags, env=second.env)
    start_celery(host, "first-celery", second)
    for key in COUNTED_QUEUES:
        wait_for_runs_on(releases, key, CURRENT)
    assert version_findings(host) == []

    broken = {run["key"]: run["error"] for run in host.runs() if run["state"] in ("failed", "lost")}
    assert broken.keys() == {"strict", "slow"}, broken
    for key in COUNTED_QUEUES:
        times = sorted(each["at"] for each in releases.effects("count", key))
        assert times == list(range(times[0], times[-1] + 1, INTERVAL_SECONDS)), key
    assert parent.stop() == 0
    assert "No module named" not in parent.output
