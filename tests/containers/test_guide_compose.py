"""Run the Compose file and the script of the deployment guide.

An override file adds the volume of the database, and this machine's resource limits.
"""

import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.containers.engine import TIMEOUT, ULIMITS
from tests.docs import code_blocks, example
from tests.services import wait_for

GUIDE = "docs/how-to/deployment.md"
(COMPOSE,) = code_blocks(GUIDE, "yaml", "# compose.yaml")
(SCRIPT,) = code_blocks(GUIDE, "sh", "#!/bin/sh\n# deploy-container.sh")
# The script would otherwise wait for an hour.
IMPATIENT_SCRIPT = SCRIPT.replace("--timeout 1h", "--timeout 3s")
HOLD_LOCK = """
import time
from distcron_app.locks import lock

with lock("stock"):
    open("/data/held", "w").write("held")
    while True:
        time.sleep(0.05)
"""
TAKE_LOCK = """
from distcron_app.locks import lock

with lock("stock"):
    pass
"""


@pytest.fixture
def project(project, counts):
    """Return the project after its first deploy."""
    project.write("compose.yaml", COMPOSE)
    services = yaml.safe_load(COMPOSE)["services"]
    override = {
        name: {"volumes": [f"{counts.path}:/data"], "ulimits": ULIMITS} for name in services
    }
    project.write("compose.override.yaml", yaml.safe_dump({"services": override}))
    project.write(".env", "")
    project.add_settings(example(GUIDE, "settings.py, with Compose"))
    project.write_release("1", "tick")
    deploy(project)
    counts.wait_for_tick("tick", "1")
    return project


def deploy(project, script=SCRIPT, **options):
    (project.path.parent / "deploy-container.sh").write_text(script)
    return project.engine.run("sh", "../deploy-container.sh", cwd=project.path, **options)


def interrupt_the_wait(project):
    """Start the script, press Ctrl-C once it has begun to wait, and return its exit code."""
    options = {"cwd": project.path, "env": project.engine.env, "stdin": subprocess.DEVNULL}
    starts = "SELECT 1 FROM distcron_auditentry WHERE verb = 'maintenance_on'"
    # The second ``maintenance on`` of the script is the one that waits.
    expected = len(project.query(starts)) + 2
    with subprocess.Popen(["sh", "-c", SCRIPT], start_new_session=True, **options) as script:
        try:
            wait_for(lambda: len(project.query(starts)) == expected, TIMEOUT, "the wait")
        finally:
            os.killpg(script.pid, signal.SIGINT)
    return script.returncode


def manage(project, service, *arguments, **options):
    command = ("docker", "compose", "exec", "-T", service, "python", "manage.py", *arguments)
    return project.engine.run(*command, cwd=project.path, **options)


def running(project):
    return set(project.docker("compose", "ps", "--quiet").split())


def start_long_job(project):
    manage(project, "scheduler", "schedulerctl", "run", "long")
    project.counts.wait_for("long-started")


def is_in_maintenance(project):
    return project.query("SELECT 1 FROM distcron_maintenance WHERE is_on") != []


def test_a_good_release_waits_for_a_long_job_and_a_failed_wait_changes_nothing(project, counts):
    start_long_job(project)
    containers = running(project)
    project.write_release("2", "tick", "added")

    assert deploy(project, IMPATIENT_SCRIPT, check=False).returncode == 7
    assert not is_in_maintenance(project)
    assert interrupt_the_wait(project) == 1
    assert not is_in_maintenance(project)
    assert running(project) == containers
    counts.wait_for_tick("tick", "1")

    with ThreadPoolExecutor() as pool:
        script = pool.submit(deploy, project)
        try:
            wait_for(
                lambda: is_in_maintenance(project) or script.done(), TIMEOUT, "maintenance mode"
            )
            assert running(project) == containers
        finally:
            (counts.path / "finish").touch()
        script.result()
    assert not is_in_maintenance(project)
    assert counts.read("long-finished") == ["1"]
    assert project.long_runs() == [("succeeded", "")]
    counts.wait_for_tick("added", "2")
    counts.wait_for_tick("tick", "2")
    counts.assert_each_time_ran_once("tick")


def test_a_broken_release_leaves_the_old_one_running_and_its_correction_deploys(project, counts):
    containers = running(project)
    project.write_release("broken", "tick", is_broken=True)

    failed = deploy(project, check=False)
    assert failed.returncode != 0 and "a broken migration" in failed.stdout + failed.stderr
    assert not is_in_maintenance(project)
    assert running(project) == containers
    counts.wait_for_tick("tick", "1")

    project.write_release("2", "tick")
    deploy(project)
    counts.wait_for_tick("tick", "2")

    # An operator's maintenance outlasts a deploy, even one that finds no scheduler.
    manage(project, "scheduler", "schedulerctl", "maintenance", "on", "--reason=disks")
    project.docker("compose", "stop", "scheduler")
    deploy(project)
    assert is_in_maintenance(project)
    manage(project, "scheduler", "schedulerctl", "maintenance", "off")
    counts.wait_for_tick("tick", "2")
    counts.assert_each_time_ran_once("tick")
    assert set(counts.labels("tick")) == {"1", "2"}


def test_the_script_fails_if_the_new_node_cannot_start(project, counts):
    settings = (project.path / "mysite/settings.py").read_text()
    project.add_settings('import sys\nassert "runscheduler" not in sys.argv\n')

    assert deploy(project, check=False).returncode != 0
    assert not is_in_maintenance(project)

    project.write("mysite/settings.py", settings)
    project.write_release("2", "tick")
    deploy(project)
    counts.wait_for_tick("tick", "2")


def test_the_containers_share_their_locks_and_count_as_one_machine(project, counts):
    hold = ("exec", "--detach", "web", "python", "manage.py", "shell", "-c", HOLD_LOCK)
    project.docker("compose", *hold)
    counts.wait_for("held")
    refused = manage(project, "scheduler", "shell", "-c", TAKE_LOCK, check=False)
    assert "LockNotAcquired" in refused.stderr

    project.docker("compose", "up", "-d", "--no-recreate", "--scale", "scheduler=2")
    hosts = "SELECT DISTINCT host FROM distcron_node WHERE state = 'active'"
    wait_for(lambda: len(project.query(hosts)) == 2, TIMEOUT, "two host names")

    def counts_as_one_machine():
        report = manage(project, "web", "schedulerctl", "doctor", "--json", check=False).stdout
        return "nodes.one_machine" not in {each["code"] for each in json.loads(report)["findings"]}

    # A node opens its pipe a moment after it has registered.
    wait_for(counts_as_one_machine, 120, "a report without the finding")
