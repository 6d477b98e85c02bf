"""Follow the README and the quickstart word for word, in a new virtualenv and project."""

import os
import re
import shutil
import signal
import subprocess
import sys

import pytest

from tests.docs import ROOT
from tests.hosts.project import Host

BLOCK = re.compile(r"```(python|sh)\n(.*?)```", re.DOTALL)
PATHS = {"settings.py": "mysite/settings.py", "urls.py": "mysite/urls.py"}
PLACEHOLDER = "/path/to/distcron"
# The rest of each page is about this repository, or about other hosts.
STARTS = {"README.md": "## Your first job", "docs/quickstart.md": "## Install"}
ENDS = {"README.md": "Continue with", "docs/quickstart.md": "## Start the site"}


@pytest.fixture(scope="module", params=["wheel", "path", "git"])
def source(request, installer, tmp_path_factory):
    """Return a virtualenv's Python with only Django, and a function that fills in the source."""
    if request.param == "wheel":
        requirement = installer.wheel()
    elif request.param == "path":
        requirement = tmp_path_factory.mktemp("clone")
        run("git", "clone", "--depth", "1", ROOT.as_uri(), requirement)
    else:
        requirement = git_url(ROOT)
    venv = tmp_path_factory.mktemp("venv")
    run(sys.executable, "-m", "venv", venv)
    run(venv / "bin/pip", "install", "django")
    return venv / "bin/python", lambda text: text.replace(PLACEHOLDER, str(requirement))


def git_url(checkout):
    """Return the checkout's URL for pip, as a stand-in for a remote repository."""
    if run("git", "-C", checkout, "rev-parse", "--is-shallow-repository") != "false":
        pytest.fail(
            f"{checkout} is a shallow clone. With its Git URL, pip would make Git start fetches "
            "until the process table is full. Run `git fetch --unshallow` first.",
            pytrace=False,
        )
    return f"git+{checkout.as_uri()}"


def run(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


@pytest.fixture
def host(source, tmp_path):
    """Return the unchanged output of ``startproject``."""
    host = Host(tmp_path, source[0])
    shutil.rmtree(tmp_path)
    tmp_path.mkdir()
    host.run("django-admin", "startproject", "mysite", ".")
    host.env |= {name: value for name, value in os.environ.items() if name.startswith("PIP_")}
    # Keeps the lock files apart from those of other tests.
    host.env["TMPDIR"] = str(tmp_path)
    yield host
    host.close()


def follow(host, page, fill_in):
    """Apply the page's blocks in order. Yield each command with its output, or with its node."""
    text = (ROOT / page).read_text().split(STARTS[page])[1].partition(ENDS[page])[0]
    for language, block in BLOCK.findall(text):
        if language != "sh":
            name = re.match(r"# ([\w./]+)", block)[1]
            host.append(PATHS.get(name, name), block)
            continue
        for command in fill_in(block).splitlines():
            if command.endswith("runscheduler"):
                yield command, host.spawn(*command.split())
            else:
                result = host.run("sh", "-c", f"{command}\n")
                yield command, result.stdout + result.stderr


def test_a_shallow_clone_has_no_git_url(tmp_path):
    run("git", "clone", "--depth", "1", "--no-checkout", ROOT.as_uri(), tmp_path)
    with pytest.raises(pytest.fail.Exception, match="--unshallow"):
        git_url(tmp_path)


def test_readme_shows_a_result_without_a_warning(host, source):
    outputs = []
    for command, result in follow(host, "README.md", source[1]):
        if command.endswith("runscheduler"):
            host.wait_for(lambda node=result: "✔ billing-close-invoices" in node.output, "a run")
            result.popen.send_signal(signal.SIGINT)
            assert result.popen.wait(60) == 0
            outputs.append(result.output)
        elif not command.startswith("pip"):
            outputs.append(result)
    assert "Closing invoices" in outputs[-1]
    assert not re.search(r"warning|distcron\.W\d", "".join(outputs), re.IGNORECASE)


def test_quickstart_runs_its_job_and_serves_the_dashboard(host, source):
    outputs = []
    for command, result in follow(host, "docs/quickstart.md", source[1]):
        outputs.append(result)
        if command.endswith("runscheduler"):
            sql = "SELECT id FROM distcron_node WHERE state = 'active'"
            host.wait_for(lambda sql=sql: host.query(sql), "the node")
    assert "Closing 50 invoices" in outputs[-1]
    page = host.shell("""
        from django.contrib.auth.models import User
        from django.test import Client

        client = Client(SERVER_NAME="localhost")
        client.force_login(User.objects.create_superuser("admin"))
        print(client.get("/cron/runs/").text)
    """)
    assert "invoices" in page
