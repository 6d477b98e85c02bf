"""Follow the README and then the quickstart word for word, in one new virtualenv and project."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys

import pytest

from tests.docs import ROOT
from tests.hosts.project import Host
from tests.hosts.web import PASSWORD, Browser, is_listening
from tests.services import HOST, free_port

BLOCK = re.compile(r"```(python|sh)\n(.*?)```", re.DOTALL)
PATHS = {"settings.py": "mysite/settings.py", "urls.py": "mysite/urls.py"}
PLACEHOLDER = "/path/to/distcron"
# The rest of the README is about this repository, or about production.
FIRST_JOB = (ROOT / "README.md").read_text().split("## Your first job")[1].partition("\n## ")[0]
QUICKSTART = (ROOT / "docs/quickstart.md").read_text()
SUPERUSER = {
    "DJANGO_SUPERUSER_USERNAME": "admin",
    "DJANGO_SUPERUSER_EMAIL": "admin@example.com",
    "DJANGO_SUPERUSER_PASSWORD": PASSWORD,
}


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


def follow(host, text):
    """Apply the text's blocks in order. Yield each command with its output, or with its node."""
    for language, block in BLOCK.findall(text):
        if language != "sh":
            name = re.match(r"# ([\w./]+)", block)[1]
            host.append(PATHS.get(name, name), block)
            continue
        for command in block.splitlines():
            if "runscheduler" in command:
                yield command, host.spawn(*shlex.split(command))
            else:
                result = host.run("sh", "-c", f"{command}\n")
                yield command, result.stdout + result.stderr


def test_a_shallow_clone_has_no_git_url(tmp_path):
    run("git", "clone", "--depth", "1", "--no-checkout", ROOT.as_uri(), tmp_path)
    with pytest.raises(pytest.fail.Exception, match="--unshallow"):
        git_url(tmp_path)


def follow_the_readme(host, fill_in):
    outputs = []
    for command, result in follow(host, fill_in(FIRST_JOB)):
        if "runscheduler" in command:
            host.wait_for(lambda node=result: "✔ billing-close-invoices" in node.output, "a run")
            result.popen.send_signal(signal.SIGINT)
            assert result.popen.wait(60) == 0
            outputs.append(result.output)
        elif not command.startswith("pip"):
            outputs.append(result)
    return outputs


def follow_the_quickstart(host, port):
    """Follow it as it is, but on a free port, and with the superuser's answers in variables."""
    text = QUICKSTART.replace("manage.py runserver", f"manage.py runserver {port}")
    text = text.replace("createsuperuser", "createsuperuser --noinput")
    host.env |= SUPERUSER
    outputs = []
    for command, result in follow(host, text):
        if "runscheduler" in command:
            sql = "SELECT id FROM distcron_node WHERE state = 'active'"
            host.wait_for(lambda sql=sql: host.query(sql) and is_listening(port), "node and site")
        else:
            outputs.append(result)
    return outputs


def test_the_readme_and_the_quickstart_are_one_path(host, source):
    outputs = follow_the_readme(host, source[1])
    assert "Closing invoices" in outputs[-1]
    assert not re.search(r"warning|distcron\.W\d", "".join(outputs), re.IGNORECASE)

    port = free_port()
    assert "Sending 50 invoices" in follow_the_quickstart(host, port)[-1]
    schedules = host.query("SELECT key, state FROM distcron_schedule ORDER BY id")
    assert [(row["key"], row["state"]) for row in schedules] == [
        ("billing-close-invoices", "paused"),
        ("invoices", "active"),
    ]
    browser = Browser(f"http://{HOST}:{port}")
    browser.log_in()
    assert "invoices" in browser.get("cron/runs/")
