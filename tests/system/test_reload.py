"""``runscheduler --reload`` in a new project with default settings."""

import os
import signal
import subprocess
import sys

import pytest

from tests.docs import ROOT
from tests.processes import working_in
from tests.services import wait_for

JOBS = """
import os, time
from distcron_app import every, job

@job(schedule=every(1))
def tick():
    from shop import lazy
    open(lazy.NAME, "w").close()
    time.sleep(lazy.SECONDS)
"""


class Project:
    def __init__(self, path):
        self.path = path
        self.options = {"cwd": path, "env": {"PYTHONPATH": str(ROOT), "TMPDIR": str(path)}}
        self.python("-m", "django", "startproject", "shop", ".")
        with (path / "shop/settings.py").open("a") as settings:
            settings.write("INSTALLED_APPS += ['distcron_app', 'shop']\n")
        self.python("manage.py", "migrate")
        with (path / "log").open("w") as log:
            self.reloader = subprocess.Popen(
                [
                    sys.executable,
                    "manage.py",
                    "runscheduler",
                    "--reload",
                    "--processes=8",
                    "--log=json",
                ],
                stdout=log,
                stderr=log,
                start_new_session=True,
                **self.options,
            )

    def python(self, *arguments):
        subprocess.run([sys.executable, *arguments], check=True, **self.options)

    def write(self, name, text):
        (self.path / "draft").write_text(text)
        (self.path / "draft").replace(self.path / "shop" / name)

    def wait_for_log(self, text):
        wait_for(lambda: text in (self.path / "log").read_text(), 120, text)

    def run_version(self, name, seconds=0):
        self.write("lazy.py", f"NAME, SECONDS = {name!r}, {seconds}")
        wait_for((self.path / name).exists, 120, name)

    def processes(self):
        return working_in(self.path)


@pytest.fixture
def project(tmp_path):
    project = Project(tmp_path)
    yield project
    project.reloader.kill()
    project.reloader.wait()
    print((tmp_path / "log").read_text())


def test_follows_edits_and_survives_a_syntax_error(project):
    project.wait_for_log('"started"')
    project.write("jobs.py", JOBS)
    project.wait_for_log("ImportError")
    project.run_version("stuck", seconds=600)

    project.write("jobs.py", "def broken(:")
    project.wait_for_log("SyntaxError")
    wait_for(lambda: project.processes() == {project.reloader.pid})

    project.write("jobs.py", JOBS)
    project.run_version("fixed")
    os.killpg(project.reloader.pid, signal.SIGINT)  # as Ctrl-C does
    project.reloader.wait(60)
    wait_for(lambda: not project.processes())


@pytest.mark.parametrize(("signum", "code"), [(signal.SIGINT, 0), (signal.SIGKILL, -9)])
def test_node_drains_when_the_reloader_ends(project, signum, code):
    project.wait_for_log('"started"')
    os.killpg(project.reloader.pid, signum)
    assert project.reloader.wait(60) == code
    project.wait_for_log('"left"')
    wait_for(lambda: not project.processes())
