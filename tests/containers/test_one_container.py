"""Run the one-container recipe, and the guides' advice for short stop timeouts and probes."""

import json
import re

import pytest

from tests.containers.engine import TIMEOUT
from tests.docs import ROOT, code_blocks
from tests.services import wait_for

(RECIPE,) = code_blocks("docs/how-to/with-server.md", "dockerfile")
(SHORT_DRAIN,) = re.findall(
    r"\| 10 s.* \| `(--drain-seconds \d+)` \|", (ROOT / "docs/how-to/cloud.md").read_text()
)
SLOW_MIGRATE = """
from django.db.models.signals import pre_migrate

def wait(**_arguments):
    count("migrating", "")
    while not os.path.exists("/data/finish"):
        time.sleep(0.05)

pre_migrate.connect(wait)
"""


@pytest.fixture
def project(project):
    project.end_dockerfile_with(RECIPE)
    project.add_settings('DEBUG = False\nALLOWED_HOSTS = ["127.0.0.1"]\n')
    return project


def start(project, *options, command=()):
    project.docker("build", "--tag=mysite", ".")
    volume = f"--volume={project.counts.path}:/data"
    return project.docker("run", "--detach", volume, *options, "mysite", *command)


def stop(project, container):
    project.docker("stop", container)
    return int(project.docker("wait", container))


def wait_for_site(project):
    def page():
        return project.engine.curl("http://127.0.0.1:8000/admin/login/", check=False)

    wait_for(lambda: "csrfmiddlewaretoken" in page(), TIMEOUT, "the site")


def test_the_recipe_runs_a_schedule_that_a_new_image_adds(project, counts):
    for release, keys in {"1": ["tick"], "2": ["tick", "added"]}.items():
        project.write_release(release, *keys)
        container = start(project, "--stop-timeout=60", "--publish=8000:8000")
        counts.wait_for_tick(keys[-1], release)
        wait_for_site(project)
        counts.assert_each_time_ran_once("tick")
        assert stop(project, container) == 0


def test_a_stop_during_the_migration_lets_it_finish_and_starts_no_node(project, counts):
    project.write_release("1")
    project.write("billing/models.py", "from billing.jobs import count, os, time\n" + SLOW_MIGRATE)
    container = start(project)
    counts.wait_for("migrating")
    project.docker("kill", "--signal=TERM", container)
    (counts.path / "finish").touch()
    project.docker("wait", container)
    assert project.query("SELECT key FROM distcron_schedule") == [("long",)]
    assert project.query("SELECT id FROM distcron_node") == []


@pytest.mark.parametrize("has_server", [False, True], ids=["alone", "with"])
def test_the_short_drain_ends_a_stubborn_job_within_a_stop_timeout_of_10_seconds(
    project, counts, has_server
):
    project.write_release("1")
    *shell, line = json.loads(RECIPE.partition("CMD")[2])
    line = line if has_server else line.partition(" --sleep")[0]
    command = [*shell, f"{line} {SHORT_DRAIN}"]
    container = start(project, "--stop-timeout=10", "--publish=8000:8000", command=command)
    wait_for(lambda: "is active" in project.docker("logs", container), TIMEOUT, "the node")
    if has_server:
        wait_for_site(project)
    project.docker("exec", container, "python", "manage.py", "schedulerctl", "run", "long")
    counts.wait_for("long-started")

    assert stop(project, container) == 3  # The engine's SIGKILL would give 137.
    assert project.long_runs() == [("lost", "shutdown")]
    assert project.query("SELECT state FROM distcron_node") == [("left",)]


def test_a_container_that_is_killed_during_its_drain_names_the_stop_timeout(project, counts):
    project.write_release("1")
    container = start(project, "--stop-timeout=10")
    wait_for(lambda: "is active" in project.docker("logs", container), TIMEOUT, "the node")
    project.docker("exec", container, "python", "manage.py", "schedulerctl", "run", "long")
    counts.wait_for("long-started")

    assert stop(project, container) == 137
    start(project)

    lost = "SELECT error FROM distcron_run WHERE state = 'lost'"
    ((error,),) = wait_for(lambda: project.query(lost), TIMEOUT, "the recovery")
    assert "stop timeout" in error


def test_a_node_on_a_read_only_root_says_once_that_its_probe_will_fail(project, counts):
    project.write_release("1", "tick")
    # Unlike Docker, Podman gives a read-only container a writable /tmp.
    container = start(project, "--read-only", "--env=DISTCRON_ALIVE_FILE=/home/mysite/alive")
    for _tick in range(3):
        counts.wait_for_tick("tick", "1")
    message = "/home/mysite/alive, so the liveness probe will fail: Read-only file system"
    assert project.docker("logs", container).count(message) == 1
