"""A site for the tests of ``runscheduler --with``, and ways to observe it."""

import contextlib
import http.client
import os
import shlex
import subprocess
from pathlib import Path

from distcron_app.workers.processes import process_children
from tests.docs import ROOT, code_blocks
from tests.hosts.environments import Environment
from tests.hosts.project import TIMEOUT
from tests.hosts.web import is_listening
from tests.processes import working_in
from tests.services import HOST

GUIDE = "docs/how-to/with-server.md"
SERVERS = Environment("servers", ("gunicorn", "uvicorn"), ("postgres",))
CONFIGURATIONS = Environment("configurations", ("gunicorn", "django-configurations"))
ADDRESSES = {
    "gunicorn": f"--bind {HOST}:%d",
    "uvicorn": f"--host {HOST} --port %d",
    "uwsgi": f"--http-socket {HOST}:%d",
    "runserver": f"{HOST}:%d",
}
JOBS = """
    import pathlib, signal, time
    from distcron_app import current_context, job

    def hold(name, until="finish"):
        pathlib.Path(name).touch()
        while not pathlib.Path(until).exists():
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
        path("slow", lambda request: HttpResponse(hold("requested", "respond"))),
        path("orphan", lambda request: HttpResponse(subprocess.call("sleep 600 &", shell=True))),
        path("debug", debug),
    ]
"""
PLAIN_SITE = """
    def application(environ, start_response):
        start_response("200 OK", [])
        return [b"ok"]
"""


def documented_command(server, port):
    """Return the manual's command, with a node that stays awake so that tests can signal it."""
    name, _space, options = server.partition(" ")
    page = "README.md" if name == "runserver" else GUIDE
    (line,) = [block.splitlines()[-1] for block in code_blocks(page, "sh") if name in block]
    *words, command = shlex.split(line.replace("--sleep", "--fresh"))
    return [*words, f"{command} {ADDRESSES[name] % port} {options}"]


def add_uwsgi(host):
    """Put conda-forge's uWSGI on the PATH, and replace the site with one that needs no Django.

    This uWSGI has its own Python. Compiling one would need a libpython, which some Pythons lack.
    """
    install = ["sh", ROOT / ".ci/conda-install", "uwsgi-2.0.31", "uwsgi", "uwsgi==2.0.31"]
    program = subprocess.check_output(install, text=True).strip()
    host.env["PATH"] += f"{os.pathsep}{Path(program).parent}"
    host.write("mysite/wsgi.py", PLAIN_SITE)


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


def wait_for_sleep(host, parent, after=0):
    """Wait until the node has fallen asleep after its ``after``th sleep; return the event."""

    def asleep():
        assert parent.is_running, parent.output
        rows = host.query("SELECT pid FROM distcron_node WHERE wakes_at IS NOT NULL")
        is_gone = rows and not Path(f"/proc/{rows[0]['pid']}").exists()
        return is_gone and parent.events("sleeping")[after:]

    return host.wait_for(asleep, "the node to sleep")[-1]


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


def assert_exits(host, process, code):
    assert process.wait(TIMEOUT) == code
    host.wait_for(lambda: not working_in(host.path), "all processes to exit")
