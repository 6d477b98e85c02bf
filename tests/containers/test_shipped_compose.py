"""Run deploy/docker with the commands at the top of its Compose file.

The sample project gets jobs that count their runs. An override file adds their volume, and this
machine's resource limits.
"""

import re
import shutil

import pytest
import yaml

from project.demo.site import make_certificate
from tests.containers.counts import JOBS
from tests.containers.engine import TIMEOUT, ULIMITS
from tests.containers.project import add_broken_migration
from tests.docs import ROOT
from tests.services import wait_for

SITE = "distcron.example.org"
KEYS = [f"tick-{number}" for number in range(6)]
TICK = f"""
@job(schedule=[ticks(key) for key in {KEYS}])
def tick(ctx: JobContext):
    count_tick(ctx, socket.gethostname())
"""
PASSWORD = "a-password-for-tests"


class Stack:
    def __init__(self, engine, root, counts):
        self.engine, self.root, self.directory = engine, root, root / "deploy/docker"
        included = re.findall(r"(?m)^!(.*)", read("deploy/docker/Dockerfile.dockerignore"))
        root.mkdir()
        for name in (*included, "deploy", "nginx"):
            if (ROOT / name).is_dir():
                shutil.copytree(ROOT / name, root / name, ignore=lambda *_: ["__pycache__", "tls"])
            else:
                shutil.copy(ROOT / name, root / name)
        (root / "project/demo/jobs.py").write_text(read("project/demo/jobs.py") + JOBS + TICK)
        services = {name: {"ulimits": ULIMITS} for name in ("migrate", "scheduler", "web", "nginx")}
        services["scheduler"]["volumes"] = [f"{counts.path}:/data"]
        (self.directory / "compose.override.yaml").write_text(
            yaml.safe_dump({"services": services})
        )
        shutil.copy(self.directory / ".env.example", self.directory / ".env")
        make_certificate(self.directory, f"DNS:{SITE}")

    def deploy(self, **options):
        (line,) = re.findall(r"(?m)^#   (docker compose .*)", read("deploy/docker/compose.yaml"))
        return self.engine.run("sh", "-c", line, cwd=self.directory, **options)

    def compose(self, *arguments):
        return self.engine.docker("compose", *arguments, cwd=self.directory)

    def query(self, sql):
        return self.compose("exec", "-T", "postgres", "psql", "-Udistcron", "-Atc", sql).split()

    def curl(self, path, *arguments, scheme="https"):
        options = ["--cacert", "tls/fullchain.pem", "--cookie", "jar", "--cookie-jar", "jar"]
        options += ["--resolve", f"{SITE}:443:127.0.0.1", "--resolve", f"{SITE}:80:127.0.0.1"]
        url = f"{scheme}://{SITE}{path}"
        return self.engine.curl("--fail", *options, *arguments, url, cwd=self.directory)

    def log_in(self):
        """Create a superuser, and return the page that follows the login."""
        command = (
            "python manage.py createsuperuser --noinput --username=admin --email=a@example.org"
        )
        variable = f"--env=DJANGO_SUPERUSER_PASSWORD={PASSWORD}"
        self.compose("exec", "-T", variable, "web", *command.split())
        token = re.search(r'csrfmiddlewaretoken" value="(\w+)"', self.curl("/admin/login/"))[1]
        form = f"csrfmiddlewaretoken={token}&username=admin&password={PASSWORD}"
        return self.curl("/admin/login/", "--location", "--data", form, "-e", f"https://{SITE}/")


def read(name):
    return (ROOT / name).read_text()


@pytest.fixture
def stack(engine, tmp_path, counts):
    return Stack(engine, tmp_path / "checkout", counts)


def test_the_stack_serves_and_schedules_through_a_broken_release_and_a_kill(stack, counts):
    engine = stack.engine
    stack.deploy()
    schedulers = {each[:12] for each in stack.compose("ps", "--quiet", "scheduler").split()}
    assert len(schedulers) == 3

    def hosts():
        return {label for key in KEYS for label in counts.labels(key)}

    wait_for(lambda: hosts() == schedulers, TIMEOUT, "a run on each scheduler")
    health = ("inspect", "--format={{.State.Health.Status}}", *schedulers)
    wait_for(
        lambda: set(engine.docker(*health).split()) == {"healthy"},
        TIMEOUT,
        "the schedulers to be healthy",
    )
    compiled = stack.compose("exec", "-T", "scheduler", "ls", "distcron_app/__pycache__")
    assert "apps.cpython-313.pyc" in compiled

    assert f"Location: https://{SITE}/" in stack.curl("/", "--head", scheme="http")
    stylesheet = re.search(r'"(/static/\S+/distcron\.\w+\.css)"', stack.log_in())[1]
    headers = stack.curl(stylesheet, "--head")
    assert "text/css" in headers and "immutable" in headers

    # Under Podman, each `up` also recreates the unchanged services that it starts.
    serving = ("ps", "--quiet", "scheduler", "web", "nginx")
    running = set(stack.compose(*serving).split())
    add_broken_migration(stack.root / "project/demo")
    failed = stack.deploy(check=False)
    assert failed.returncode != 0 and "a broken migration" in failed.stdout + failed.stderr
    assert set(stack.compose(*serving).split()) == running
    assert stack.query("SELECT 1") == ["1"]

    killed = counts.labels(KEYS[0])[-1]
    engine.docker("kill", killed)
    dead = "SELECT host FROM distcron_node WHERE state = 'dead'"
    assert wait_for(lambda: stack.query(dead), TIMEOUT, "the dead node") == [killed]
    before = {key: len(counts.read(key)) for key in KEYS}
    wait_for(lambda: all(len(counts.read(key)) > before[key] for key in KEYS), TIMEOUT, "more runs")
    for key in KEYS:
        # The kill may have cut off a run before its job wrote anything.
        lost = stack.query(
            "SELECT extract(epoch FROM r.scheduled_at)::bigint FROM distcron_run r"
            " JOIN distcron_schedule s ON s.id = r.schedule_id"
            " JOIN distcron_node n ON n.id = r.node_id"
            f" WHERE s.key = '{key}' AND n.host = '{killed}' AND r.state IN ('lost', 'running')"
        )
        counts.assert_each_time_ran_once(key, map(int, lost))
    assert KEYS[0] in stack.curl("/cron/schedules/")
