"""Follow the README and then the quickstart word for word, with the admin in Chromium."""

import contextlib
import os
import re
import shlex
import shutil
import subprocess
import sys

import pytest
from playwright.sync_api import Error, expect, sync_playwright

from tests.browser.conftest import CHROMIUM, FLAGS
from tests.docs import ROOT
from tests.hosts.project import Host
from tests.hosts.web import PASSWORD, is_listening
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


def use_the_admin(host, page, steps):
    """Follow the README's numbered steps with the labels and values that they give."""
    add, schedules, name, job, repeats, interval, save, dashboard, runs = re.findall(
        r"\*\*(.+?)\*\*", steps
    )
    url, title, job_name, seconds = re.findall(r"`(.+?)`", steps)
    page.goto(url)
    page.get_by_label("Username").fill("admin")
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Log in").click()
    row = page.get_by_role("row").filter(has=page.get_by_role("link", name=schedules, exact=True))
    row.get_by_role("link", name=add).click()
    page.get_by_label(f"{name}:").fill(title)
    page.wait_for_load_state()  # A script replaces the list of jobs with a search box.
    page.get_by_role("combobox", name=job).fill(job_name)
    page.get_by_role("option", name=job_name).click()
    expect(page.get_by_text(repeats, exact=False).first).to_be_visible()
    page.get_by_role("radio", name=interval).check()
    page.locator("#id_interval_seconds").fill(seconds)
    page.locator("[name=interval_seconds_unit]").select_option(label="seconds")
    page.get_by_role("button", name=save, exact=True).click()
    expect(page.get_by_text("was added successfully")).to_be_visible()
    host.wait_for_runs("example")
    page.goto(url)
    page.get_by_role("link", name=dashboard, exact=True).first.click()
    page.get_by_role("link", name=runs, exact=True).first.click()
    first_run = page.get_by_role("row").filter(has_text="succeeded").first
    first_run.get_by_role("link").first.click()
    expect(page.get_by_text("Sending 100 invoices")).to_be_visible()


@pytest.fixture
def page():
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=FLAGS)
        expect.set_options(timeout=30_000)
        yield browser.new_page()
        browser.close()


def test_the_readme_and_the_quickstart_are_one_path(host, source, page):
    # Only the port differs, and the superuser's answers come from variables.
    port = free_port()
    host.env |= SUPERUSER
    text = source[1](FIRST_JOB).replace("createsuperuser\n", "createsuperuser --noinput\n")
    text = text.replace("manage.py runserver", f"manage.py runserver {port}")
    before, steps, after = re.split(r"(?s)(\n1\. .*?\n\n)", text.replace(":8000", f":{port}"))

    *outputs, (_command, node) = follow(host, before)
    printed = "".join(output for command, output in outputs if not command.startswith("pip"))
    assert not re.search(r"warning|distcron\.W\d", printed, re.IGNORECASE)
    host.wait_for(lambda: is_listening(port), "the site")
    use_the_admin(host, page, steps)

    assert list(follow(host, after)) == []
    sql = "SELECT key, state FROM distcron_schedule ORDER BY id"
    host.wait_for(lambda: len(host.query(sql)) == 2, "the schedule in code")

    assert "Sending 50 invoices" in list(follow(host, QUICKSTART))[-1][1]
    assert [(row["key"], row["state"]) for row in host.query(sql)] == [
        ("example", "paused"),
        ("billing-close-invoices", "active"),
        ("invoices", "active"),
    ]

    def has_own_address():
        with contextlib.suppress(Error):  # The site restarts after the edit of urls.py.
            return page.goto(f"http://{HOST}:{port}/cron/runs/").ok

    host.wait_for(has_own_address, "the dashboard's own address")
    assert "invoices" in page.content()
    assert node.is_running
