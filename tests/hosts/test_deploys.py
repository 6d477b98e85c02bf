"""Deploy during running jobs, with the guide's Supervisor programs and scripts."""

import os
import re
import shutil

import pytest

from tests.docs import code_blocks, example
from tests.hosts.releases import FAULTS, GUIDE, JOBS, Releases, localize, program, start_supervisor
from tests.hosts.web import is_listening
from tests.hosts.with_server import get, nodes
from tests.services import HOST
from tests.services.postgres import postgres_cluster

RESTART = ("python", "manage.py", "schedulerctl", "restart")
# With the default policies, a gap in scheduling loses an occurrence.
PLAIN_JOB = """
    @job(schedule=every(5, key="plain"))
    def plain():
        count("plain")
"""
ALERTS = """
    mailer = "django.core.mail.backends.filebased.EmailBackend"
    MAILERS = {"default": {"BACKEND": mailer, "OPTIONS": {"file_path": f"{RECORDS}/mail"}}}
    DISTCRON["NOTIFY"] = ["ops@example.com"]
"""
OLD_JOBS = """
    @job(schedule=every(1, key="removed"))
    def removed():
        count("removed")

    @job(schedule=every(1, key="renamed", **PATIENT))
    def old_name():
        count("renamed")
        count("old_name")
"""
NEW_JOBS = OLD_JOBS.replace("removed", "added").replace("old_name", "new_name")
RELEASE_URL = """
    from django.http import HttpResponse
    from shop.jobs import RELEASE

    urlpatterns += [path("release", lambda request: HttpResponse(RELEASE))]
"""


@pytest.fixture(scope="module")
def postgresql():
    """Provide a durable server, because the deploy script's ``doctor`` refuses any other."""
    with postgres_cluster("max_connections = 200\nfsync = on") as server:
        yield server


@pytest.fixture
def host(make_host, redis):
    settings = example(GUIDE, "settings.py, with django-redis").replace("DISTCRON =", "DISTCRON |=")
    settings = settings.replace("redis://redis.internal:6379/1", redis.url)
    host = make_host(database="postgresql", settings=settings, migrate=False)
    yield host
    (host.path / "finish").touch()


@pytest.fixture
def releases(host):
    return Releases(host)


def start_nodes(host, releases, count):
    host.manage("migrate")
    releases.install()
    text = program("mysite-scheduler")
    if count > 1:  # Each copy stands for another host.
        copies = f" --name node-%(process_num)d\nnumprocs={count}\nprocess_name=%(process_num)d"
        text = text.replace("--log json", f"--log json{copies}")
        text = text.replace("scheduler.log", "scheduler-%(process_num)d.log")
    supervisor = start_supervisor(host, text)
    nodes(host, count=count)
    return supervisor


@pytest.mark.tier("ci")
def test_one_node_keeps_its_jobs_through_good_and_broken_deploys(host, releases):
    supervisor = start_nodes(host, releases, 1)
    for fault in (None, "import", None):
        releases.deploy(RESTART, fault)
    releases.assert_stops_without_loss(supervisor.stop)


def test_three_nodes_lose_nothing_in_twenty_deploys(host, releases):
    host.append("shop/jobs.py", PLAIN_JOB)
    host.add_settings(ALERTS)
    supervisor = start_nodes(host, releases, 3)
    faults = dict(zip((2, 5, 6, 11, 13, 15, 19), FAULTS, strict=True))
    for number in range(1, 21):
        releases.deploy(RESTART, faults.get(number))
        if number < min(faults):
            assert not subjects(host)
        assert len(nodes(host)) == 3
        if number == 9:
            releases.finish_long_job()
            for old in range(number):
                shutil.rmtree(host.path / f"releases/{old}")
    releases.assert_stops_without_loss(supervisor.stop)
    releases.assert_each_occurrence_ran_once("plain", seconds=5)
    assert supervisor.output.count("spawned:") == supervisor.output.count("(exit status 0)") == 3
    # Only a broken release alerts, once for each node, and the next good one closes that alert.
    assert [row["facts"] for row in host.query("SELECT facts FROM distcron_notification")] == []
    alerts = [each for each in subjects(host) if not each.endswith("recovered")]
    assert all(each.endswith("was not restarted") for each in alerts)
    assert 0 < len(alerts) <= 3 * len(faults)


def subjects(host):
    texts = [path.read_text() for path in host.path.glob("mail/*")]
    return [each.strip() for text in texts for each in re.findall(r"^Subject:(.*)", text, re.M)]


def commit(host, releases, tag, jobs):
    releases.stamp(tag)
    (host.path / f"finish-{tag}").touch()  # Otherwise, doctor would report that "relay" hangs.
    host.write("shop/jobs.py", JOBS + jobs)
    host.run("git", "add", "manage.py", "mysite", "shop", "requirements.txt")
    host.run("git", "-c", "user.name=Test", "-c", "user.email=test@example.org", "commit", "-m.")
    host.run("git", "tag", tag)


def run_script(host, name, argument, **options):
    """Run the guide's script. Its ``sudo`` only selects this test's Supervisor."""
    (text,) = code_blocks(GUIDE, "sh", f"#!/bin/sh\n# {name} ")
    text = text.replace("https://git.example.org/mysite.git", host.path.as_uri())
    host.write(name, localize(host, text))
    host.write("bin/sudo", f'#!/bin/sh\nexec "$1" -c {host.path}/supervisord.conf "$2" "$3"\n')
    (host.path / "bin/sudo").chmod(0o755)
    env = {key: value for key, value in os.environ.items() if key.startswith("PIP_")}
    env["PATH"] = f"{host.path}/bin:{host.env['PATH']}"
    env.update(PIP_COMPILE="false", PIP_QUIET="2")
    return host.run("sh", name, argument, env=env, **options)


def assert_runs_release(host, releases, port, tag, *, running, stopped):
    host.wait_for(lambda: is_listening(port), "the site")
    assert get(port, "/release") == tag
    before = list(map(releases.read, stopped))
    for name in running * 2:
        releases.wait_for_more(name)
    assert list(map(releases.read, stopped)) == before


def test_the_scripts_deploy_and_roll_back_an_added_a_renamed_and_a_removed_job(
    host, releases, installer, port
):
    old, new = ("removed", "old_name"), ("added", "new_name")
    host.append("mysite/urls.py", RELEASE_URL)
    host.write("requirements.txt", f"distcron[postgres,server] @ {installer.wheel().as_uri()}")
    host.run("git", "init")
    commit(host, releases, "0", OLD_JOBS)
    commit(host, releases, "1", NEW_JOBS)
    commit(host, releases, "broken", "    import not_installed")

    first = run_script(host, "deploy.sh", "0", check=False)
    assert first.returncode == 1 and (host.path / "current").exists(), first.stderr
    directory = (host.path / "current").resolve()
    web = program("mysite-web").replace("127.0.0.1:8000", f"{HOST}:{port}")
    supervisor = start_supervisor(host, program("mysite-scheduler") + web)
    nodes(host, count=1)
    releases.wait_for("long-started", ["0"])

    assert "not_installed" in run_script(host, "deploy.sh", "broken", check=False).stderr
    assert (host.path / "current").resolve() == directory
    assert_runs_release(host, releases, port, "0", running=old, stopped=new)

    run_script(host, "deploy.sh", "1")
    assert_runs_release(host, releases, port, "1", running=new, stopped=old)

    run_script(host, "rollback.sh", directory.name)
    assert_runs_release(host, releases, port, "0", running=old, stopped=new)
    host.run("current/.venv/bin/python", "current/manage.py", "schedulerctl", "doctor")

    assert not releases.read("long-finished")
    releases.assert_stops_without_loss(supervisor.stop)
    releases.assert_each_occurrence_ran_once("renamed")
