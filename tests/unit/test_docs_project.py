"""Follow the README, the quickstart and the testing guide in a new Django project."""

import os
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest
from django.http import HttpResponse
from django.urls import re_path, resolve

from tests.docs import ROOT, code_blocks, example, schedulerctl_calls
from tests.services import HOST, free_port

QUICKSTART = "docs/quickstart.md"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    python(tmp_path, "-m", "django", "startproject", "shop", ".")
    (tmp_path / "billing").mkdir()
    (tmp_path / "billing/__init__.py").touch()
    return tmp_path


def append(file: Path, page: str, comment: str) -> None:
    with file.open("a") as stream:
        stream.write("\n" + example(page, comment))


def environment(project: Path) -> dict[str, str]:
    # TMPDIR keeps the default lock files apart from those of other tests.
    variables = {**os.environ, "PYTHONPATH": str(ROOT), "TMPDIR": str(project)}
    variables.pop("DJANGO_SETTINGS_MODULE", None)
    return variables


def python(project: Path, *arguments: str) -> str:
    command = [sys.executable, *arguments]
    done = subprocess.run(
        command, cwd=project, env=environment(project), capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.tier("ci")
def test_quickstart_runs_its_job(project: Path) -> None:
    append(project / "shop/settings.py", "README.md", "settings.py")
    append(project / "billing/jobs.py", "README.md", "billing/jobs.py")
    append(project / "shop/settings.py", "docs/reference/databases.md", "settings.py, for SQLite")
    append(project / "shop/urls.py", QUICKSTART, "urls.py")
    add, _next, _pause, run, tail = schedulerctl_calls(QUICKSTART)
    assert "distcron.W" not in python(project, "manage.py", "migrate")
    # A scheduled run at 18:00 would block the manual one.
    python(project, "manage.py", "schedulerctl", *add, "--set", "starts_at=2099-01-01T00:00Z")
    with subprocess.Popen(
        [sys.executable, "manage.py", "runscheduler"],
        cwd=project,
        env=environment(project),
        stdout=subprocess.DEVNULL,
    ) as node:
        try:
            python(project, "manage.py", "schedulerctl", *run)
        finally:
            node.terminate()
    assert node.returncode == 0
    assert "Sending 50 invoices" in python(project, "manage.py", "schedulerctl", *tail)


def test_readme_creates_a_user_before_it_opens_the_admin() -> None:
    text = (ROOT / "README.md").read_text()
    assert text.index("manage.py createsuperuser") < text.index("manage.py runserver")


def test_deployment_guide_names_both_ways_to_configure_redis() -> None:
    text = (ROOT / "docs/how-to/deployment.md").read_text()
    assert "`REDIS_URL`" in text
    assert '"REDIS_ALIAS"' in text


def test_readme_and_deployment_guide_have_the_same_redis_settings() -> None:
    name = "settings.py, with django-redis"
    assert example("README.md", name) == example("docs/how-to/deployment.md", name)


@pytest.mark.tier("ci")
def test_readme_settings_raise_no_warning(project: Path) -> None:
    settings = project / "shop/settings.py"
    append(settings, "README.md", "settings.py")
    append(settings, "README.md", "settings.py, with django-redis")
    settings.write_text(
        settings.read_text().replace("redis.internal:6379", f"{HOST}:{free_port()}")
    )
    assert "no issues" in python(project, "manage.py", "check", "--fail-level=WARNING")


def test_catch_all_route_does_not_hide_the_dashboard() -> None:
    module = ModuleType("urls")
    module.urlpatterns = [re_path("", HttpResponse)]
    exec(example(QUICKSTART, "urls.py"), vars(module))
    assert resolve("/cron/", module).app_name == "distcron"


@pytest.mark.tier("ci")
def test_example_unit_tests_pass(project: Path) -> None:
    append(project / "shop/settings.py", "README.md", "settings.py")
    append(project / "shop/settings.py", "docs/how-to/logging.md", "settings.py")
    # The tests must leave out this schedule in code.
    append(project / "billing/jobs.py", "README.md", "billing/jobs.py, with a schedule in code")
    append(project / "billing/jobs.py", "docs/how-to/jobs.md", "billing/jobs.py, with progress")
    append(project / "billing/tests.py", "docs/how-to/testing.md", "billing/tests.py")
    # The Python API can be imported while the apps are still loading.
    (project / "billing/models.py").write_text("from distcron_app import schedules")
    assert "Ran 4 tests" in python(project, "manage.py", "test")


def test_readme_has_the_guides_supervisor_program() -> None:
    (program,) = code_blocks("README.md", "ini")
    assert program in code_blocks("docs/how-to/deployment.md", "ini")
