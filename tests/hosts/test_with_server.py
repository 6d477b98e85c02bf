"""The documented lines of ``runscheduler --with``, with real servers. Only addresses are added."""

import contextlib
import http.client
import json
import os
import pty
import re
import shlex
import signal
import subprocess
import termios
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from distcron_app.scheduler.workers.processes import process_children
from tests.docs import code_blocks, example
from tests.hosts.environments import Environment
from tests.hosts.project import TIMEOUT
from tests.hosts.web import is_listening
from tests.processes import AS_PROCESS_1, may_unshare, working_in
from tests.services import HOST, free_port

GUIDE = "docs/how-to/with-server.md"
SERVERS = Environment("servers", ("gunicorn", "uvicorn"), ("postgres",))
ADDRESSES = {
    "gunicorn": f"--bind {HOST}:%d",
    "uvicorn": f"--host {HOST} --port %d",
    "runserver": f"{HOST}:%d",
}
JOBS = """
    import pathlib, signal, time
    from distcron_app import current_context, job

    def hold(name):
        pathlib.Path(name).touch()
        while not pathlib.Path("finish").exists():
            time.sleep(0.05)
        return "finished"

    @job
    def wait():
        hold("started")

    @job
    def resist():
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        hold("started")

    @job
    def tick():
        with open("ticks", "a") as file:
            print(int(current_context().scheduled_at.timestamp()), file=file)
"""
URLS = """
    import os, subprocess
    from django.conf import settings
    from django.http import HttpResponse
    from shop.jobs import hold

    def debug(request):
        answer = 42
        breakpoint()
        return HttpResponse(answer)

    urlpatterns += [
        path("pid", lambda request: HttpResponse(os.getpid())),
        path("settings", lambda request: HttpResponse(settings.SETTINGS_MODULE)),
        path("slow", lambda request: HttpResponse(hold("requested"))),
        path("orphan", lambda request: HttpResponse(subprocess.call("sleep 600 &", shell=True))),
        path("debug", debug),
    ]
"""


@pytest.fixture
def make_site(make_host):
    def make(**options):
        if "database" not in options:
            options["settings"] = example("docs/quickstart.md", "settings.py, for SQLite")
        host = make_host(SERVERS, jobs=JOBS, urls=URLS, **options)
        # Keeps gunicorn's control socket apart from those of other tests.
        host.env["HOME"] = str(host.path)
        return host

    return make


@pytest.fixture
def host(make_site):
    return make_site()


@pytest.fixture
def port():
    return free_port()


def documented(server, port):
    name, _space, options = server.partition(" ")
    (line,) = [block for block in code_blocks(GUIDE, "sh") if name in block]
    *words, command = shlex.split(line)
    return [*words, f"{command} {ADDRESSES[name] % port} {options}"]


def start(host, port, *command, env=None):
    parent = host.spawn(*command, env=env)
    host.wait_for(lambda: is_listening(port) or not parent.is_running, "the server")
    assert parent.is_running, parent.output
    return parent


@contextlib.contextmanager
def requesting(port, path):
    """Send a request, and yield a function that waits for its text."""

    def read():
        response = client.getresponse()
        assert response.status == 200
        return response.read().decode()

    with contextlib.closing(http.client.HTTPConnection(HOST, port, TIMEOUT)) as client:
        client.request("GET", path)
        yield read


def get(port, path="/pid"):
    with requesting(port, path) as read:
        return read()


def wait_for_new_worker(host, port, old):
    def is_new():
        with contextlib.suppress(ConnectionError):
            return get(port) != old

    host.wait_for(is_new, "a new web worker")


def nodes(host, state="active", count=1):
    """Wait for ``count`` nodes in a state, and return their pids."""

    def pids():
        rows = host.query("SELECT pid FROM distcron_node WHERE state = %s", [state])
        return len(rows) >= count and [row["pid"] for row in rows]

    return host.wait_for(pids, f"{count} {state} nodes")


def child(parent, name):
    (pid,) = [
        pid
        for pid in process_children(parent)
        if Path(f"/proc/{pid}/comm").read_text().strip() == name
    ]
    return pid


def start_job(host, job="shop.wait"):
    host.create_schedules(waiting=job)
    host.wait_for((host.path / "started").exists, "the job")


def finish_job(host):
    (host.path / "finish").touch()
    assert [run["state"] for run in host.wait_for_runs("waiting")] == ["succeeded"]


def send(host, pid, target, signum):
    for each in {"parent": [pid], "group": [-pid], "all": sorted(working_in(host.path))}[target]:
        with contextlib.suppress(ProcessLookupError):
            os.kill(each, signum)


def assert_both_drain(host, port, stop):
    start_job(host)
    with requesting(port, "/slow") as read:
        host.wait_for((host.path / "requested").exists, "the request")
        stop()
        nodes(host, "draining")
        stopping = re.compile("Handling signal: term|Shutting down")
        host.wait_for(lambda: stopping.search(host.processes[-1].output), "the server's drain")
        finish_job(host)
        assert read() == "finished"


def assert_exits(host, process, code):
    assert process.wait(TIMEOUT) == code
    host.wait_for(lambda: not working_in(host.path), "all processes to exit")


@pytest.mark.parametrize(
    ("server", "target", "signum"),
    [
        ("gunicorn", "group", signal.SIGINT),
        ("gunicorn", "all", signal.SIGTERM),
        ("uvicorn", "parent", signal.SIGTERM),
        ("uvicorn", "all", signal.SIGTERM),
        ("uvicorn --workers 2", "group", signal.SIGTERM),
    ],
)
def test_one_signal_drains_both(host, port, server, target, signum):
    parent = start(host, port, *documented(server, port))
    assert_both_drain(host, port, lambda: send(host, parent.pid, target, signum))
    assert_exits(host, parent.popen, 0)


def test_the_container_recipe_reaps_orphans_and_drains_as_process_1(host, port):
    if not may_unshare():
        pytest.skip("PID namespaces are not allowed here.")
    (recipe,) = code_blocks("docs/how-to/deployment.md", "dockerfile")
    command = json.loads(recipe.partition("CMD")[2].replace("0.0.0.0:8000", f"{HOST}:{port}"))
    container = start(host, port, *AS_PROCESS_1, *command)
    (init,) = process_children(container.pid)
    get(port, "/orphan")
    nodes(host)
    orphan = child(init, "sleep")
    os.kill(orphan, signal.SIGKILL)
    host.wait_for(lambda: orphan not in process_children(init), "the orphan to be reaped")
    assert_both_drain(host, port, lambda: os.kill(init, signal.SIGTERM))
    assert_exits(host, container.popen, 0)


@pytest.mark.parametrize("prefix", ["exec", "true &&"])
def test_a_server_behind_a_shell_drains(host, port, prefix):
    (text,) = code_blocks(GUIDE, "json")
    command = json.loads(text.replace("0.0.0.0", HOST).replace("exec", prefix))
    parent = start(host, port, *command, env={"PORT": str(port)})
    assert_both_drain(host, port, parent.popen.terminate)
    assert_exits(host, parent.popen, 0)


def test_the_exit_code_says_if_the_drain_killed_a_job(host, port):
    parent = start(host, port, *documented("gunicorn", port), "--drain-seconds=0")
    start_job(host, "shop.resist")
    assert parent.stop() == 3


def test_options_that_conflict_with_the_settings_start_nothing(make_site):
    host = make_site(migrate=False)
    host.add_settings('DISTCRON["RESERVED_SLOTS"] = 2')
    options = ["--processes=1", "--threads=1", "--with=touch served"]
    result = host.manage("runscheduler", *options, check=False)
    assert result.returncode == 2
    assert "RESERVED_SLOTS" in result.stderr
    assert not (host.path / "served").exists()


def test_a_second_signal_stops_both_at_once(host, port):
    parent = start(host, port, *documented("uvicorn", port), "--drain-seconds=1h")
    start_job(host)
    with requesting(port, "/slow"):
        host.wait_for((host.path / "requested").exists, "the request")
        host.wait_for(lambda: parent.popen.terminate() or not parent.is_running, "the exit")
    assert_exits(host, parent.popen, 130)


@pytest.mark.parametrize(
    ("server", "target", "is_restarted"),
    [
        ("gunicorn", "group", False),
        ("gunicorn", "all", False),
        ("uvicorn --workers 2", "parent", False),
        ("uvicorn", "parent", True),
        ("runserver", "parent", True),
    ],
)
def test_sighup_reloads_the_server_and_costs_no_run(host, port, server, target, is_restarted):
    parent = start(host, port, *documented(server, port))
    start_job(host)
    worker, node = get(port), nodes(host)
    send(host, parent.pid, target, signal.SIGHUP)
    host.wait_for(lambda: int(worker) not in working_in(host.path), "the old worker to exit")
    wait_for_new_worker(host, port, worker)
    finish_job(host)
    assert nodes(host) == node
    assert ("exited on SIGHUP" in parent.output) == is_restarted
    assert parent.stop() == 0


@pytest.mark.parametrize("server", ["gunicorn", "uvicorn --workers 2", "runserver"])
def test_nothing_outlives_a_killed_parent(host, port, server):
    parent = start(host, port, *documented(server, port))
    get(port, "/orphan")
    node = nodes(host)
    os.killpg(parent.pid, signal.SIGKILL)
    assert_exits(host, parent.popen, -signal.SIGKILL)
    assert nodes(host, "left") == node


def test_the_node_drains_if_the_server_dies(host, port):
    parent = start(host, port, *documented("gunicorn", port))
    start_job(host)
    os.kill(child(parent.pid, "gunicorn"), signal.SIGKILL)
    nodes(host, "draining")
    finish_job(host)
    assert_exits(host, parent.popen, 137)


def test_the_site_stays_up_until_the_node_can_start(make_site, port):
    host = make_site(migrate=False)
    settings = (host.path / "mysite/settings.py").read_text()
    host.add_settings('DISTCRON["THREADS"] = 0')
    parent = start(host, port, *documented("gunicorn", port), "--log=json")
    worker = get(port)
    host.wait_for(lambda: "THREADS" in parent.output, "the failed check")
    host.write("mysite/settings.py", settings)
    host.wait_for(lambda: "unapplied migrations" in parent.output, "the missing migrations")
    host.manage("migrate")
    nodes(host)
    assert [event["seconds"] for event in parent.events("node_restarting")][:2] == [1, 2]
    assert get(port) == worker


def test_the_site_starts_without_its_database(make_site, port):
    host = make_site(database=f"postgres://shop@{HOST}:{free_port()}/shop", migrate=False)
    parent = start(host, port, *documented("gunicorn", port))
    host.wait_for(lambda: "code 6; restarting it in 2 s" in parent.output, "two attempts")
    assert "refused" in parent.output
    assert get(port)
    assert parent.stop() == 0


def test_a_drained_node_stays_stopped_even_if_it_killed_a_job(host, port):
    options = ["--name=web", "--drain-seconds=0", "--log=json"]
    parent = start(host, port, *documented("gunicorn", port), *options)
    start_job(host, "shop.resist")
    host.manage("schedulerctl", "drain", "web", "--reason=test", "--yes")
    (event,) = host.wait_for(lambda: parent.events("node_stopped"), "the drain")
    assert event["code"] == 3
    assert get(port)
    assert parent.stop() == 0
    assert parent.events("node_restarting") == []


@pytest.mark.parametrize("program", ["python -m django", "django-admin"])
def test_the_server_gets_the_settings_of_the_node(host, port, program):
    host.write("mysite/live.py", "from mysite.settings import *")
    command = [*program.split(), *documented("gunicorn", port)[2:]]
    start(host, port, *command, "--settings=mysite.live", "--pythonpath=.")
    assert get(port, "/settings") == "mysite.live"
    start_job(host)
    finish_job(host)


def test_two_sites_run_each_occurrence_once_and_serve_while_a_node_restarts(make_site):
    host = make_site(database="postgresql")
    ports = [free_port(), free_port()]
    parents = [start(host, port, *documented("gunicorn --workers 3", port)) for port in ports]
    victim, _other = nodes(host, count=2)
    timing = {"kind": "interval", "interval_seconds": 2, "overlap": "allow", "misfire": "run_all"}
    host.create_schedules(tick={"job": "shop.tick", **timing})
    done = threading.Event()

    def browse(port):
        responses = 0
        while not done.wait(0.02):
            responses += bool(get(port))
        return responses

    with ThreadPoolExecutor() as pool:
        counts = pool.map(browse, ports)
        try:
            host.wait_for_runs("tick", 3)
            os.kill(victim, signal.SIGKILL)
            host.wait_for(lambda: victim not in nodes(host, count=2), "a new node")
            host.wait_for_runs("tick", len(host.runs("tick")) + 3)
        finally:
            done.set()
        assert min(counts) > 0
    assert [parent.stop() for parent in parents] == [0, 0]

    runs = host.runs("tick")
    states = {int(run["scheduled_at"].timestamp()): run["state"] for run in runs}
    ticks = [int(line) for line in (host.path / "ticks").read_text().split()]
    assert len(states) == len(runs)
    assert sorted(states) == list(range(min(states), max(states) + 1, 2))
    assert len(ticks) == len(set(ticks))
    # The kill may cut off a run, and the last drain may leave one in the queue.
    assert {states[due] for due in states.keys() - ticks} <= {"lost", "queued"}


class Terminal:
    """Runs a command in the foreground of a pseudo-terminal."""

    def __init__(self, host, command):
        self._host, self._text = host, b""
        master, slave = pty.openpty()
        os.set_blocking(master, False)
        self.keyboard = os.fdopen(master, "r+b", buffering=0)
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), slave)
        self.process = subprocess.Popen(
            ["setsid", "--ctty", *command], cwd=host.path, env=host.env, **streams
        )
        os.close(slave)

    def expect(self, text):
        def has_appeared():
            self._text += self.keyboard.read(65536) or b""
            return text in self._text

        self._host.wait_for(has_appeared, text)
        self._text = self._text.partition(text)[2]


@pytest.fixture
def terminal(host, port):
    terminal = Terminal(host, documented("runserver", port))
    with terminal.process, terminal.keyboard:
        try:
            host.wait_for(lambda: is_listening(port), "runserver")
            nodes(host)
            yield terminal
        finally:
            terminal.process.kill()


def test_the_development_line_reloads_both_and_allows_a_breakpoint(host, port, terminal):
    worker, node = get(port), nodes(host)
    host.append("shop/jobs.py", "# edited")
    host.wait_for(lambda: nodes(host) != node, "a new node")
    wait_for_new_worker(host, port, worker)
    with requesting(port, "/debug") as read:
        terminal.expect(b"(Pdb)")
        terminal.keyboard.write(b"p answer * 1001\n")
        terminal.expect(b"42042")
        terminal.expect(b"(Pdb)")
        terminal.keyboard.write(b"continue\n")
        assert read() == "42"
    with requesting(port, "/debug"):
        terminal.expect(b"(Pdb)")
        terminal.keyboard.write(b"\x03")
        assert_exits(host, terminal.process, 0)
    assert termios.tcgetattr(terminal.keyboard)[3] & termios.ECHO


def test_closing_the_terminal_stops_both(host, terminal):
    terminal.keyboard.close()
    assert_exits(host, terminal.process, 0)
