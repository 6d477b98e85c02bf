"""Starting and stopping a node."""

import contextlib
import re
import socket
import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import psutil
import pytest
from site_driver import IS_WINDOWS, TIMEOUT, Site

README = Path(__file__).parents[3] / "README.md"
# The site has DEBUG on, with which a server needs its settings named.
NAMED = "--settings=mysite.settings"
IDLE_SERVER = f'"{sys.executable}" shop/family.py server'


def test_the_readmes_first_job(tmp_path):
    settings, jobs = re.findall(r"```python\n(.*?)```", README.read_text("utf-8"), re.DOTALL)[:2]
    with Site(tmp_path) as site:
        site.python("-m", "django", "startproject", "mysite", ".")
        site.manage("startapp", "billing")
        site.append("mysite/settings.py", settings)
        site.append("billing/jobs.py", jobs)
        site.manage("migrate")
        site.manage("schedulerctl", "add", "example", "billing.send_invoices", "@yearly")
        site.manage("schedulerctl", "run", "example")
        node = site.start_node()

        assert site.finished("example")["state"] == "succeeded"
        assert node.stop() == 0
        assert "Sending 100 invoices" in site.manage("schedulerctl", "tail")
        assert "locks: file" in node.output
        assert not re.search("unavailable|Traceback|ERROR", node.output)


def test_once_runs_what_is_due(site):
    site.queue(coroutine={})
    assert "1 succeeded" in site.manage("runscheduler", "--once")


@pytest.mark.parametrize("key", ["ctrl_c", "ctrl_break"] if IS_WINDOWS else ["ctrl_c"])
@pytest.mark.parametrize("arguments", [[], [NAMED, "--with", IDLE_SERVER]], ids=["alone", "with"])
def test_a_stop_key_drains(site, arguments, key):
    site.queue(cooperative={})
    node = site.start_node(*arguments)
    alive = site.processes_of("cooperative")

    getattr(node, f"press_{key}")()
    site.wait_for(lambda: "draining" in node.output or node.poll() is not None)
    assert len(alive()) == 2, node.output
    site.append("release")

    assert node.wait(TIMEOUT) == 0, node.output
    assert site.finished("cooperative")["state"] == "succeeded"


@pytest.mark.parametrize(
    "arguments", [[], ["--reload", "--drain-seconds=200"]], ids=["alone", "reload"]
)
def test_a_second_ctrl_c_stops_at_once(site, arguments):
    site.queue(stubborn={})
    node = site.start_node(*arguments)
    alive = site.processes_of("stubborn")
    node.press_ctrl_c()
    site.wait_for(lambda: "draining" in node.output)
    # An immediate one would count as a repeat, so wait for the next heartbeat.
    sql = "SELECT heartbeat_at FROM distcron_node"
    for _beat in range(2):
        seen = site.query(sql)
        site.wait_for(lambda seen=seen: site.query(sql) != seen)

    assert node.stop() == 130, node.output
    assert site.finished("stubborn")["reason"] == "shutdown"
    assert alive() == []


def test_a_killed_node_ends_its_jobs_and_another_recovers_the_run(site):
    site.queue(cooperative={"delivery": "at_least_once"})
    site.start_node()
    alive = site.processes_of("cooperative")

    psutil.Process(site.query("SELECT pid FROM distcron_node")[0]["pid"]).kill()
    site.wait_for(lambda: not alive())
    site.append("release")
    site.start_node()

    run = site.finished("cooperative")
    assert (run["state"], run["attempt"]) == ("succeeded", 2)


def test_a_project_that_cannot_load_fails_the_run(site):
    site.queue(coroutine={})
    site.append(
        "shop/jobs.py",
        """
        if Path("loaded").exists():
            raise ImportError("日本語")
        Path("loaded").touch()
    """,
    )
    site.manage("runscheduler", "--once")
    assert site.finished("coroutine")["error"].endswith("ImportError: 日本語")


@pytest.mark.parametrize(
    "server",
    ["python manage.py runserver {}", "waitress-serve --listen={} mysite.wsgi:application"],
    ids=["runserver", "waitress"],
)
def test_reload_with_a_server(site, server):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"

    def status():
        opener, url = build_opener(ProxyHandler({})), f"http://{address}/admin/login/"
        with contextlib.suppress(OSError), opener.open(url, timeout=30) as response:
            return response.status

    parent = site.start_node("--reload", "--with", server.format(address))
    site.wait_for(lambda: parent.poll() or "is active" in parent.output)
    assert parent.poll() is None, parent.output
    assert site.wait_for(status) == 200
    assert f"Watching for changes in {site.path}.\n" in parent.output
    site.append(
        "shop/jobs.py",
        """
        from distcron_app import every

        @job(schedule=every(10, "seconds"))
        def added():
            print("new code")
    """,
    )

    assert site.finished("shop-added")["output"] == "new code\n"
    site.wait_for(status)
    assert parent.stop() == 0, parent.output
    assert status() is None


def test_the_servers_exit_stops_the_node(site):
    output = site.manage("runscheduler", NAMED, "--with", "python -c 'raise SystemExit(5)'", code=5)
    assert "the server exited with code 5" in output


def test_a_killed_parent_leaves_nothing(site):
    site.queue(cooperative={})
    parent = site.start_node("--drain-seconds=1", NAMED, "--with", IDLE_SERVER)
    job, server = site.processes_of("cooperative"), site.processes_of("server")
    assert len(job() + server()) == 4

    parent.kill()

    site.wait_for(lambda: not job() + server())
