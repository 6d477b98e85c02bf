"""Compare what gunicorn sees alone and under ``--with``. The guide lists every difference."""

import json
import os
import re
import signal
import socket

import pytest

from tests.docs import ROOT
from tests.hosts.with_server import get, nodes, start
from tests.processes import state_of

# Starts a command as a socket-activated service, with other unusual state.
MANAGER = """
    import os, resource, signal, socket, sys

    listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
    os.dup2(listener.fileno(), 3)
    os.set_inheritable(3, True)
    os.dup2(os.open("manager.py", os.O_RDONLY), 7)
    os.umask(0o027)
    resource.setrlimit(resource.RLIMIT_NOFILE, (777, 888))
    for name in ("INT", "QUIT", "TTIN", "TTOU"):  # a shell may have ignored them
        signal.signal(signal.Signals[f"SIG{name}"], signal.SIG_DFL)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGVTALRM, signal.SIG_IGN)
    pid = str(os.getpid())
    os.environ.update(LISTEN_FDS="1", LISTEN_PID=pid, WATCHDOG_USEC="60000000", WATCHDOG_PID=pid)
    os.execvp(sys.argv[2], sys.argv[2:])
"""
# gunicorn executes this file before it changes any of this state.
OBSERVER = """
    import json, os, resource, signal

    own = str(os.getpid())
    seen = {
        **{name: "own pid" if value == own else value for name, value in os.environ.items()},
        **{each.name: str(signal.getsignal(each)) for each in signal.Signals},
        "blocked": sorted(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
        "directory": os.getcwd(),
        "umask": [line for line in open("/proc/self/status") if line.startswith("Umask")],
        "limits": open("/proc/self/limits").read(),
        "descriptors": {
            name: os.readlink(f"/proc/self/fd/{name}").partition(":")[0].partition("process-")[0]
            for name in os.listdir("/proc/self/fd")
            if os.path.exists(f"/proc/self/fd/{name}")
        },
    }
    if not os.path.exists("seen.json"):
        with open("seen.json", "w") as file:
            json.dump(seen, file)
"""
SETTINGS = """
    import os

    PASSWORD = os.environ.pop("SHOP_PASSWORD", "")
    os.environ["SHOP_PATH"] += ":extended"
    os.environ.setdefault("SHOP_ADDED", "added")
"""
VARIABLES = {"SHOP_PASSWORD": "hunter2", "SHOP_PATH": "first", "odd.name": "\udcff=\n"}
# Those of gunicorn's manual. The last ones end or replace it.
SIGNALS = ["HUP", "TTIN", "TTOU", "USR1", "WINCH", "USR2", "TERM", "INT", "QUIT"]
# Each difference, and the text that covers it in the guide's table.
DOCUMENTED = {
    "DJANGO_SETTINGS_MODULE": "`DJANGO_SETTINGS_MODULE`",
    "TZ": "`TZ`",
    "SHOP_ADDED": "the settings have added",
    "UWSGI_DIE_ON_TERM": "`UWSGI_DIE_ON_TERM`",
    "DISTCRON_LOCKED_": "`DISTCRON_LOCKED_…`",
    "NOTIFY_SOCKET": "`NOTIFY_SOCKET`",
    "SIGHUP": "| Ignored signals |",
    "effect of INT": "SIGINT",
    "effect of QUIT": "SIGQUIT",
    "effect of USR2": "| SIGUSR2 |",
}


def effect_of(host, process, name):
    """Send a signal, and return what gunicorn or the command does about it."""
    before = len(process.output)
    os.kill(process.pid, signal.Signals[f"SIG{name}"])

    def effect():
        is_running = process.is_running
        if logged := re.search(r"Handling signal: \w+|ignored SIG\w+", process.output[before:]):
            return logged[0]
        if not is_running:
            return "killed"
        return state_of(process.pid) == "T" and "suspended"

    try:
        return host.wait_for(effect, timeout=60)
    except AssertionError:
        return "none"


def observe(host, port, *command):
    def launch():
        process = start(host, port, "python", "manager.py", str(port), *command)
        host.wait_for(lambda: "Booting worker" in process.output, "a web worker")
        return process

    process = launch()
    seen = json.loads((host.path / "seen.json").read_text())
    (host.path / "seen.json").rename(host.path / "old.json")
    for name in SIGNALS:
        process = process or launch()
        seen[f"effect of {name}"] = effect = effect_of(host, process, name)
        if name in SIGNALS[-4:] or effect in ("killed", "suspended"):
            host.kill_all()
            process = None
    (host.path / "seen.json").unlink()
    return {re.sub("(?<=LOCKED_).*", "", name): value for name, value in seen.items()}


def test_the_guide_lists_every_difference(make_site, port):
    files = {"manager.py": MANAGER, "gunicorn.conf.py": OBSERVER}
    host = make_site(files=files, env=VARIABLES)
    host.add_settings(SETTINGS)
    host.env["NOTIFY_SOCKET"] = str(host.path / "systemd")
    alone = observe(host, port, "gunicorn", "mysite.wsgi")
    command = ["python", "manage.py", "runscheduler", "--fresh", "--with", "gunicorn mysite.wsgi"]
    assert "none" not in alone.values()
    wrapped = observe(host, port, *command)

    different = {name for name in alone | wrapped if alone.get(name) != wrapped.get(name)}
    unlisted = different - DOCUMENTED.keys()
    assert not unlisted, {name: (alone.get(name), wrapped.get(name)) for name in unlisted}
    assert different == DOCUMENTED.keys()
    table = (ROOT / "docs/internals/parent-process.md").read_text().partition("## Differences")[2]
    assert [text for text in DOCUMENTED.values() if text not in table] == []


REPORT = """
    import os
    from django.conf import settings

    @job
    def report():
        names = ("SHOP_PATH", "SHOP_PASSWORD", "DISTCRON_RELOADER_PIPE", "DISTCRON_PARENT")
        print(settings.PASSWORD, *map(os.environ.get, names), os.path.basename(os.getcwd()))
"""


@pytest.mark.parametrize(
    ("program", "options"),
    [
        ("project/manage.py", ["--fresh"]),
        ("./project/manage.py", ["--with=sleep 600"]),
        ("project/manage.py", ["--fresh", "--with=sleep 600"]),
        ("project/manage.py", ["--fresh", "--reload"]),
        ("project/manage.py", []),
        ("-m project.entry", ["--fresh", "--with=sleep 600"]),
    ],
)
def test_new_processes_load_the_project_as_the_command_did(make_site, program, options):
    host = make_site(env=VARIABLES)
    host.add_settings(SETTINGS)
    host.add_settings('DISTCRON.update(WORKER_START_METHOD="spawn", PROCESSES=8)')
    host.append("shop/jobs.py", REPORT)
    host.create_schedules(report="shop.report")
    entry = """
        import os, runpy
        os.chdir("project/data")
        runpy.run_path("../../manage.py")["main"]()
    """
    for name in ("project/manage.py", "project/entry.py"):
        host.write(name, f"\n        import sys; sys.path.append({str(host.path)!r}){entry}")
    (host.path / "project/data").mkdir()
    host.spawn("python", *program.split(), "runscheduler", *options)
    (run,) = host.wait_for_runs("report")
    assert run["output"] == "hunter2 first:extended None None None data\n", run["traceback"]


def test_the_workers_of_a_script_get_its_variables_and_those_that_the_settings_remove(make_site):
    host = make_site(env=VARIABLES)
    host.add_settings('import os; PASSWORD = os.environ.pop("SHOP_PASSWORD", "")')
    host.append("shop/jobs.py", REPORT)
    host.create_schedules(report="shop.report")
    script = """
        import os, django
        from django.core.management import call_command

        os.environ.update(DJANGO_SETTINGS_MODULE="mysite.settings", SHOP_PATH="script")
        django.setup()
        call_command("runscheduler", fresh=True)
    """
    host.write("script.py", script)
    host.spawn("python", "script.py")
    (run,) = host.wait_for_runs("report")
    assert run["output"].startswith("hunter2 script None")


@pytest.mark.parametrize(
    "server", ["gunicorn mysite.wsgi", "uvicorn mysite.asgi:application --fd 3"]
)
def test_only_the_parent_notifies_systemd_even_without_a_node(make_site, port, server):
    host = make_site(files={"manager.py": MANAGER}, migrate=False)
    messages = []

    def receive():
        data, ((_level, _kind, credentials),), *_rest = manager.recvmsg(4096, 64)
        assert int.from_bytes(credentials[:4], "little") == parent.pid
        messages.extend(data.decode().splitlines())
        return messages

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        manager.settimeout(60)
        manager.bind("")
        env = {"NOTIFY_SOCKET": "@" + manager.getsockname()[1:].decode()}
        command = ["python", "manage.py", "runscheduler", "--log=json", "--with", server]
        parent = start(host, port, "python", "manager.py", str(port), *command, env=env)
        host.wait_for(lambda: "READY=1" in receive() and parent.events("node_restarting"))
        assert get(port)
        host.manage("migrate")
        host.wait_for(lambda: receive() and parent.events("started"), "the node")
        os.kill(*nodes(host), signal.SIGTERM)
        host.wait_for(lambda: receive() and parent.events("node_stopped"), "the node's drain")
        seen = len(messages)
        host.wait_for(lambda: receive()[seen:].count("WATCHDOG=1") > 3, "the watchdog")
        assert "STOPPING=1" not in messages
        parent.popen.terminate()
        host.wait_for(lambda: "STOPPING=1" in receive(), "the stop")
