"""The run page in Chromium: live output, a dead node and escaping."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.request import urlopen

import pytest
from django.urls import reverse
from playwright.sync_api import Browser, Page, expect

from distcron_app.models import Run, RunOutput, Schedule
from tests.browser.conftest import SignIn, inspect
from tests.services import free_port, wait_for
from tests.system.cluster import PATIENCE_SECONDS, ROOT, Cluster, manage
from tests.system.conftest import MakeCluster, default_lease, make_cluster, postgres, stack

__all__ = ["default_lease", "make_cluster", "postgres", "stack"]


PASSWORD = "pisang-goreng-7"
LEASE_SECONDS = 6
PATIENCE_MS = PATIENCE_SECONDS * 1000
NUMBERS = "log => [...log.querySelectorAll('p')].map((line) => Number(line.dataset.dcLine))"
MEMORY_MB = "performance.memory.usedJSHeapSize / 1e6"


@contextmanager
def web_server(cluster: Cluster) -> Iterator[str]:
    """Run a web server on the nodes' database and yield its URL."""
    create = f"User.objects.create_superuser('ratna', password={PASSWORD!r})"
    manage(cluster.env, "shell", "-c", f"from django.contrib.auth.models import User; {create}")
    address = f"127.0.0.1:{free_port()}"
    server = subprocess.Popen(
        [sys.executable, "manage.py", "runserver", "--noreload", address],
        cwd=ROOT,
        env={**cluster.env, "DJANGO_DEBUG": "1"},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        wait_for(
            lambda: is_responding(f"http://{address}/live"), PATIENCE_SECONDS, "the web server"
        )
        yield f"http://{address}"
    finally:
        server.terminate()
        server.wait(PATIENCE_SECONDS)


def is_responding(url: str) -> bool:
    try:
        with urlopen(url, timeout=5):
            return True
    except OSError:
        return False


@contextmanager
def signed_in_page(browser: Browser, url: str, path: str, problems: list[str]) -> Iterator[Page]:
    """Sign in and open a page, collecting its console messages in ``problems``."""
    context = browser.new_context(base_url=url)
    page = context.new_page()
    page.on("console", lambda said: said.type == "error" and problems.append(said.text))
    page.goto(path)
    page.get_by_label("Username").fill("ratna")
    page.get_by_label("Password").fill(PASSWORD)
    page.keyboard.press("Enter")
    page.wait_for_url(f"{url}{path}")
    problems += inspect(page)
    yield page
    context.close()


@pytest.mark.usefixtures("default_lease")
def test_a_running_job_is_watched_to_its_end(
    browser: Browser, make_cluster: MakeCluster, problems: list[str]
) -> None:
    """Live output has no gaps, stops scrolling while it is read, and is limited in size."""
    cluster = make_cluster(config={"OUTPUT_LIMIT_BYTES": 8_000_000})
    cluster.start_node()
    gate = cluster.gate("print_in_stages")
    arguments = {"counts": [50, 5000, 5100, 100_000], "gate": str(gate)}
    cluster.add("report", "print_in_stages", every=3600, arguments=arguments)
    run = cluster.wait_for_run("report", state="running")
    with (
        web_server(cluster) as url,
        signed_in_page(browser, url, f"/cron/runs/{run['id']}/", problems) as page,
    ):
        log = page.locator("#dc-log")
        expect(log).to_contain_text("line 50 of 100000", timeout=PATIENCE_MS)
        assert log.evaluate(NUMBERS) == list(range(1, 51))
        expect(page.get_by_text("50 lines", exact=False).first).to_be_visible()

        gate.with_name("print_in_stages-1").touch()
        expect(log).to_contain_text("line 5000 of 100000", timeout=PATIENCE_MS)
        assert log.evaluate(NUMBERS) == list(range(3001, 5001))

        log.evaluate("log => { log.scrollTop = 100; }")
        page.get_by_role("button", name="Follow").wait_for()
        gate.with_name("print_in_stages-2").touch()
        expect(page.get_by_text("5100 lines", exact=False).first).to_be_visible(timeout=PATIENCE_MS)
        assert log.evaluate("log => log.scrollTop") == 100
        assert log.evaluate(NUMBERS)[-1] == 5000
        page.get_by_role("button", name="Follow").click()
        expect(log).to_contain_text("line 5100 of 100000", timeout=PATIENCE_MS)
        assert log.evaluate(NUMBERS) == list(range(3101, 5101))

        for stage in (3, 4):
            gate.with_name(f"print_in_stages-{stage}").touch()
        page.get_by_text("The job completed successfully.").wait_for(timeout=PATIENCE_MS)
        expect(log).to_contain_text("line 100000 of 100000", timeout=PATIENCE_MS)
        assert log.evaluate(NUMBERS) == list(range(98_001, 100_001))
        expect(page.locator("#dc-live")).to_have_text("Final")
        assert page.evaluate(MEMORY_MB) < 150
        with page.expect_navigation():
            page.get_by_role("link", name="Earlier lines").click()
        assert log.evaluate(NUMBERS) == list(range(96_001, 98_001))


def test_a_run_is_recovered_when_its_node_is_killed(
    browser: Browser, make_cluster: MakeCluster, problems: list[str]
) -> None:
    """First the node is suspect, then dead, and the run shows its second attempt."""
    # Long enough to check the page in between.
    cluster = make_cluster(config={"NODE_LEASE_SECONDS": LEASE_SECONDS})
    nodes = cluster.start_nodes(3)
    gate = cluster.gate()
    more = {"arguments": {"gate": str(gate)}, "delivery": "at_least_once"}
    cluster.add("report", "hold", every=3600, **more)
    run = cluster.wait_for_run("report", state="running")
    first = next(node for node in nodes if str(run["node_id"]) in node.ids())
    with (
        web_server(cluster) as url,
        signed_in_page(browser, url, f"/cron/runs/{run['id']}/", problems) as page,
    ):
        page.get_by_text(f"The job is running on node {first.name}").wait_for()
        members = page.context.new_page()
        members.goto("/cron/nodes/")
        row = members.locator("tbody tr").filter(has_text=first.name)

        def is_suspect() -> bool:
            members.reload()
            return "suspect" in row.inner_text()

        first.kill9()
        killed_at = cluster.database.value("SELECT now()")
        wait_for(is_suspect, LEASE_SECONDS, "a heartbeat that is overdue")
        page.get_by_role("heading", name="Attempts").wait_for(timeout=PATIENCE_MS)
        second = cluster.wait_for_run("report", state="running", attempt=2)
        assert (second["started_at"] - killed_at).total_seconds() < LEASE_SECONDS + 5
        other = next(node for node in nodes if str(second["node_id"]) in node.ids())
        page.get_by_text(f"The job is running on node {other.name}").wait_for()
        table = page.locator(".dc-table tbody tr")
        expect(table.nth(0)).to_contain_text(first.name)
        expect(table.nth(1)).to_contain_text(other.name)
        assert other is not first
        members.reload()
        expect(row).to_contain_text("dead")
        gate.touch()


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("width", [1280, 360])
def test_hostile_text_is_inert_and_readable(
    sign_in: SignIn, rows: dict[str, Any], width: int
) -> None:
    """Covers markup, escape sequences, bidirectional overrides and a 1 MB line."""
    hostile = "<script>window.hacked = 1</script><img src=x onerror=window.hacked=1>"
    run: Run = rows["failed"]
    name = f"{hostile}\u202eevil{'W' * 80}"
    Schedule.objects.filter(pk=run.schedule_id).update(name=name)
    Run.objects.filter(schedule=run.schedule_id).update(schedule_name=name)
    Run.objects.filter(pk=run.pk).update(
        arguments={"text": hostile, "\u202eturned": "\x1b[31m"},
        error=f"OSError: {hostile}\x1b[2J\u202eevil",
    )
    lines = [
        hostile,
        "\x1b[31mred\x1b[0m \u202edesrever",
        "</p></div><h1>out</h1>",
        "x" * 1_000_000,
    ]
    RunOutput.objects.filter(pk=run.pk).update(
        output="\n".join([*lines, "the end"]), traceback=f"{hostile}\nOSError: \u202eevil"
    )
    page = sign_in(viewport={"width": width, "height": 800}).new_page()
    answer = page.goto(run.get_absolute_url())
    assert answer is not None
    assert len(answer.body()) < 60_000
    log = page.locator("#dc-log p")
    assert log.nth(0).text_content() == hostile
    assert log.nth(1).text_content() == "red \\x202edesrever"
    assert log.nth(2).text_content() == "</p></div><h1>out</h1>"
    expect(log.nth(3)).to_contain_text("995,000 more characters")
    assert log.nth(4).text_content() == "the end"
    of_all = ("", "runs/", "schedules/", "failures/", "timeline/?zoom=1h&by=schedule", "forecast/")
    of_one = (
        run.schedule.get_absolute_url(),
        reverse("distcron:pause", args=[run.schedule_id]),
        reverse("admin:distcron_schedule_changelist"),
        f"{reverse('admin:distcron_schedule_act', args=['pause'])}?ids={run.schedule_id}",
        reverse("admin:distcron_run_changelist"),
        reverse("admin:distcron_run_change", args=[run.pk]),
        reverse("admin:distcron_schedule_change", args=[run.schedule_id]),
    )
    for path in (*(f"/cron/{each}" for each in of_all), *of_one):
        page.goto(path)
        assert page.evaluate("window.hacked") is None
        assert "\u202e" not in "".join(page.locator("pre").all_inner_texts()), path
