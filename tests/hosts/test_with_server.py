"""The documented lines of ``runscheduler --with``, with real servers. Only addresses are added."""

import json
import os
import pty
import re
import signal
import subprocess
import termios
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from distcron_app.workers.processes import process_children
from tests.docs import code_blocks, example
from tests.hosts.web import Browser, is_listening
from tests.hosts.with_server import (
    CONFIGURATIONS,
    GUIDE,
    add_uwsgi,
    assert_exits,
    child,
    documented_command,
    finish_job,
    get,
    nodes,
    requesting,
    send,
    start,
    start_job,
    wait_for_new_worker,
)
from tests.processes import AS_PROCESS_1, may_unshare, working_in
from tests.services import HOST, free_port


@pytest.fixture
def host(make_site):
    return make_site()


def ticks(host):
    return [int(line) for line in (host.path / "ticks").read_text().split()]


def assert_both_drain(host, port, stop):
    start_job(host)
    with requesting(port, "/slow") as read:
        host.wait_for((host.path / "requested").exists, "the request")
        stop()
        nodes(host, "draining")
        finish_job(host)
        stopping = re.compile("Handling signal: term|Shutting down")
        host.wait_for(lambda: stopping.search(host.processes[-1].output), "the server's drain")
        (host.path / "respond").touch()
        assert read() == "finished"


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
    parent = start(host, port, *documented_command(server, port))
    assert_both_drain(host, port, lambda: send(host, parent.pid, target, signum))
    assert_exits(host, parent.popen, 0)


@pytest.mark.parametrize("server", ["gunicorn", "uvicorn", "uwsgi"])
def test_the_site_serves_throughout_the_drain_of_a_restart(host, port, server):
    if server == "uwsgi":
        add_uwsgi(host)
    command = [*documented_command(server, port), "--drain-seconds=1h"]
    timing = {"kind": "interval", "interval_seconds": 5, "overlap": "allow", "misfire": "run_all"}
    host.create_schedules(tick={"job": "shop.tick", "catchup_window_seconds": 3600, **timing})
    parent = start(host, port, *command)
    start_job(host)
    host.wait_for_runs("tick")
    parent.popen.terminate()
    nodes(host, "draining")
    draining_since = time.time()
    # Long enough for a scheduled time to fall into the drain.
    host.wait_for(lambda: get(port) and time.time() > draining_since + 5, "requests in the drain")
    finish_job(host)
    assert_exits(host, parent.popen, 0)

    parent, restarted_at = start(host, port, *command), time.time()
    host.wait_for(lambda: max(ticks(host)) > restarted_at, "a run after the restart")
    assert get(port)
    assert parent.stop() == 0
    done = [run for run in host.runs("tick") if run["state"] != "queued"]
    assert sorted(ticks(host)) == [run["scheduled_at"].timestamp() for run in done]
    early = sorted(due for due in ticks(host) if due < restarted_at)
    assert early == list(range(early[0], int(restarted_at) + 1, 5))


def test_uwsgi_stops_without_a_master_process(host, port):
    add_uwsgi(host)
    *words, server = documented_command("uwsgi", port)
    parent = start(host, port, *words, server.replace("--master", ""))
    assert get(port)
    assert parent.stop() == 0


def test_the_server_stops_after_the_drain_period_even_if_the_node_hangs(host, port):
    parent = start(host, port, *documented_command("gunicorn", port), "--drain-seconds=1")
    (node,) = nodes(host)
    os.kill(node, signal.SIGSTOP)
    parent.popen.terminate()
    host.wait_for(lambda: not is_listening(port), "the server's exit")
    os.kill(node, signal.SIGCONT)
    assert_exits(host, parent.popen, 0)


def test_a_server_that_outlives_sigterm_is_reported_but_not_killed(host):
    server = "sh -c 'trap \"\" TERM; touch up; until test -e finish; do sleep 0.1; done'"
    parent = host.spawn("python", "manage.py", "runscheduler", "--log=json", "--with", server)
    host.wait_for((host.path / "up").exists, "the server")
    parent.popen.terminate()
    host.wait_for(lambda: parent.events("server_not_stopping"), "the warning")
    (host.path / "finish").touch()
    assert_exits(host, parent.popen, 0)


def test_signals_that_the_server_does_not_handle_leave_it_running(host, port):
    parent = start(host, port, *documented_command("uvicorn", port), "--log=json")
    worker = get(port)
    host.wait_for(lambda: parent.events("started"), "the node")
    for signum in (signal.SIGWINCH, signal.SIGTTIN, signal.SIGTTOU):
        os.kill(parent.pid, signum)
    host.wait_for(lambda: os.kill(parent.pid, signal.SIGUSR1) or parent.events("status"), "status")
    assert [event["signal"] for event in parent.events("signal_unhandled")] == [
        "SIGTTIN",
        "SIGTTOU",
    ]
    assert get(port) == worker


def test_the_health_view_of_the_guide_notices_a_drained_node(host, port):
    host.write("mysite/health.py", example(GUIDE, "mysite/health.py"))
    host.append("mysite/urls.py", "from mysite.health import health")
    host.append("mysite/urls.py", 'urlpatterns += [path("health", health)]')
    start(host, port, *documented_command("gunicorn", port))
    (node,), browser = nodes(host), Browser(f"http://{HOST}:{port}")
    assert browser.open("health").status == 200
    os.kill(node, signal.SIGTERM)
    nodes(host, "left")
    assert browser.open("health").status == 503


def test_the_container_recipe_reaps_orphans_and_drains_as_process_1(host, port):
    if not may_unshare():
        pytest.skip("PID namespaces are not allowed here.")
    (recipe,) = code_blocks(GUIDE, "dockerfile")
    command = json.loads(recipe.partition("CMD")[2].replace("0.0.0.0:8000", f"{HOST}:{port}"))
    container = start(host, port, *AS_PROCESS_1, *command)
    (init,) = process_children(container.pid)
    get(port, "/orphan")
    nodes(host, "left")  # asleep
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
    parent = start(host, port, *documented_command("gunicorn", port), "--drain-seconds=0")
    start_job(host, "shop.resist")
    assert parent.stop() == 3


def test_a_server_that_dies_is_started_again_while_the_node_waits_for_a_job(host, port):
    script = f"echo $$ > server.pid; exec gunicorn mysite.wsgi --bind {HOST}:{port}"
    command = [host.python, "manage.py", "runscheduler", "--log=json", f"--with=sh -c '{script}'"]
    parent = start(host, port, *command)
    start_job(host)

    os.killpg(int((host.path / "server.pid").read_text()), signal.SIGKILL)
    host.wait_for(lambda: parent.events("server_covering") and is_listening(port), "the site")
    finish_job(host)

    assert_exits(host, parent.popen, 137)


def test_options_that_conflict_with_the_settings_start_nothing(make_site):
    host = make_site(migrate=False)
    host.add_settings('DISTCRON["RESERVED_SLOTS"] = 2')
    options = ["--processes=1", "--threads=1", "--with=touch served"]
    result = host.manage("runscheduler", *options, check=False)
    assert result.returncode == 2
    assert "RESERVED_SLOTS" in result.stderr
    assert not (host.path / "served").exists()


def test_a_second_signal_stops_both_at_once(host, port):
    parent = start(host, port, *documented_command("uvicorn", port), "--drain-seconds=1h")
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
    parent = start(host, port, *documented_command(server, port))
    start_job(host)
    worker, node = get(port), nodes(host)
    send(host, parent.pid, target, signal.SIGHUP)
    host.wait_for(lambda: int(worker) not in working_in(host.path), "the old worker to exit")
    wait_for_new_worker(host, port, worker)
    finish_job(host)
    assert nodes(host) == node
    assert ("exited with code 129; restarting it" in parent.output) == is_restarted
    assert parent.stop() == 0


@pytest.mark.parametrize("server", ["gunicorn", "uvicorn --workers 2", "runserver"])
def test_nothing_outlives_a_killed_parent(host, port, server):
    parent = start(host, port, *documented_command(server, port))
    get(port, "/orphan")
    node = nodes(host)
    os.killpg(parent.pid, signal.SIGKILL)
    assert_exits(host, parent.popen, -signal.SIGKILL)
    assert nodes(host, "left") == node


def test_the_node_drains_if_the_server_dies(host, port):
    parent = start(host, port, *documented_command("gunicorn", port))
    start_job(host)
    os.kill(child(parent.pid, "gunicorn"), signal.SIGKILL)
    nodes(host, "draining")
    finish_job(host)
    assert_exits(host, parent.popen, 137)


def test_the_site_stays_up_until_the_node_can_start(make_site, port):
    host = make_site(migrate=False)
    settings = (host.path / "mysite/settings.py").read_text()
    host.add_settings('DISTCRON["THREADS"] = 0')
    parent = start(host, port, *documented_command("gunicorn", port), "--log=json")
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
    parent = start(host, port, *documented_command("gunicorn", port))
    host.wait_for(lambda: "code 6; restarting it in 2 s" in parent.output, "two attempts")
    assert "refused" in parent.output
    assert get(port)
    assert parent.stop() == 0


def test_a_drained_node_stays_stopped_even_if_it_killed_a_job(host, port):
    options = ["--name=web", "--drain-seconds=0", "--log=json"]
    parent = start(host, port, *documented_command("gunicorn", port), *options)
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
    command = [*program.split(), *documented_command("gunicorn", port)[2:]]
    env = {"DJANGO_SETTINGS_MODULE": "mysite.settings"}
    parent = start(host, port, *command, "--settings=mysite.live", "--pythonpath=.", env=env)
    assert get(port, "/settings") == "mysite.live"
    start_job(host)
    finish_job(host)
    assert "  settings: mysite.live\n" in parent.output
    assert "DEBUG" not in parent.output


def test_both_follow_the_configuration_of_django_configurations(make_site, port):
    host = make_site(CONFIGURATIONS)
    host.write(
        "mysite/classes.py",
        """
        from configurations import Configuration

        class Dev(Configuration):
            exec("from mysite.settings import *")
            # The package sets the older email settings, which Django refuses beside MAILERS.
            del MAILERS
            EMAIL_BACKEND = "django.core.mail.backends.locmem.EmailBackend"

        class Live(Dev):
            pass
        """,
    )
    for name, module in {"manage.py": "management", "mysite/wsgi.py": "wsgi"}.items():
        text = (host.path / name).read_text().replace("mysite.settings", "mysite.classes")
        host.write(name, text.replace(f"django.core.{module}", f"configurations.{module}"))
    # The package's import hook has only load_module(), which Python 3.15 does not call.
    host.write(
        "mysite/__init__.py",
        """
        from configurations.importer import ConfigurationLoader as Loader

        Loader.create_module = lambda self, spec: self.load_module(spec.name)
        Loader.exec_module = lambda self, module: None
        """,
    )
    host.append("shop/jobs.py", "from django.conf import settings")
    host.append("shop/jobs.py", 'job(lambda: print(settings.CONFIGURATION), name="shop.which")')
    view = "lambda request: HttpResponse(settings.CONFIGURATION)"
    host.append("mysite/urls.py", f'urlpatterns += [path("which", {view})]')
    host.env["DJANGO_CONFIGURATION"] = "Dev"
    host.create_schedules(which="shop.which")
    start(host, port, *documented_command("gunicorn", port), "--configuration=Live")
    (run,) = host.wait_for_runs("which")
    assert get(port, "/which") == run["output"].strip() == "mysite.classes.Live"
    assert "exit codes:\n" in host.manage("runscheduler", "--help").stdout


def test_debug_pages_are_served_only_if_their_settings_are_named(host, port):
    host.write("mysite/dev.py", "from mysite.settings import *\nDEBUG = True")
    manage = (host.path / "manage.py").read_text()
    host.write("manage.py", manage.replace("mysite.settings", "mysite.dev"))
    host.env.pop("DJANGO_SETTINGS_MODULE", None)
    command = documented_command("gunicorn", port)
    refused = host.spawn(*command)
    host.wait_for(lambda: not refused.is_running, "the refusal")
    assert "--settings=mysite.dev" in refused.output
    start(host, port, *command, env={"DJANGO_SETTINGS_MODULE": "mysite.dev"})
    assert get(port, "/settings") == "mysite.dev"


def test_a_typo_under_reload_is_reported_once_but_missing_migrations_are_retried(make_site):
    host = make_site(migrate=False)
    host.add_settings("DEBUG = True")
    parent = host.spawn("python", "manage.py", "runscheduler", "--reload", "--with=sleep 600")
    host.wait_for(lambda: "code 6; restarting" in parent.output, "the missing migrations")
    host.manage("migrate")
    node, jobs = nodes(host), (host.path / "shop/jobs.py").read_text()
    host.append("shop/jobs.py", "def typo(:")
    host.wait_for(lambda: "Save a Python file" in parent.output, "the prompt to save a file")
    host.write("shop/jobs.py", jobs)
    host.wait_for(lambda: nodes(host) != node, "a new node")
    assert parent.output.count("SyntaxError") == 1
    for text in ("code 1; restarting", "AUTODISCOVER_EXCLUDE", "DEBUG"):
        assert text not in parent.output


def test_two_sites_run_each_occurrence_once_and_serve_while_a_node_restarts(make_site):
    host = make_site(database="postgresql")
    ports = [free_port(), free_port()]
    parents = [
        start(host, port, *documented_command("gunicorn --workers 3", port)) for port in ports
    ]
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
    assert len(states) == len(runs)
    assert sorted(states) == list(range(min(states), max(states) + 1, 2))
    assert len(ticks(host)) == len(set(ticks(host)))
    # The kill may cut off a run, and the last drain may leave one in the queue.
    assert {states[due] for due in states.keys() - ticks(host)} <= {"lost", "queued"}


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
    terminal = Terminal(host, documented_command("runserver", port))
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
