"""Jobs behave as in a management command, with Sentry, OpenTelemetry and Django's pool."""

import os
import signal
from pathlib import Path

import pytest

from tests.hosts.records import lines
from tests.services import free_port

SOURCES = Path(__file__).parent / "sources"
SETTINGS = """
    import decimal
    from mysite import monitoring

    decimal.getcontext().prec = 12
    DATABASES["default"]["OPTIONS"] = {"pool": True}
    DISTCRON["MANAGEMENT_COMMANDS"] = ["report"]
    LOGGING = {
        "version": 1,
        "handlers": {
            "console": {"class": "logging.StreamHandler"},
            "root": {"()": monitoring.buffered_handler},
            "shop": {"()": monitoring.buffered_handler},
        },
        "root": {"handlers": ["root"]},
        "loggers": {"shop": {"handlers": ["console", "shop"], "propagate": False}},
    }
"""
NO_THREADS = """
    monitoring.start_sentry(events_from_logs=False)
"""
THREADS = """
    monitoring.start_sentry(events_from_logs=True)
    monitoring.start_tracing()
    LOGGING["handlers"]["shop"] = {"()": monitoring.threaded_handler}
"""
EARLY_QUERY = "from django.contrib.auth.models import Group\nCHOICES = list(Group.objects.all())"
COMMAND = """
    import signal, subprocess
    from django.core.management.base import BaseCommand

    class Command(BaseCommand):
        def handle(self, **options):
            signal.signal(signal.SIGTERM, lambda *args: None)
            self.stdout.write("start")
            subprocess.run(["echo", "child"], stdout=self.stdout, check=True)
"""
EXPECTED = {
    "coroutine": (1, "from a thread\n"),
    "threads": (["threads", False], "from a pool\n"),
    "process_pools": ([1, 2], "from a child\n"),
    "bare_fork": (7, ""),
    "descriptors": ("", "one\ntwo\nWARNING shop: three\nfour\nfive\n"),
    "alarm": ("interrupted", ""),
    "wrapped_command": (None, "start\nchild\n"),
    "command": (None, "start\nchild\n"),
}
RETRY = {"max_attempts": 2, "backoff": "fixed", "backoff_delays": "0.1"}
FAILING = {"job": "shop.failing", "arguments": {"password": "hunter2-secret"}}
SCHEDULES = {
    **{key: f"shop.{key}" for key in [*EXPECTED, "daemons", "hidden_daemons", "traced"]},
    "command": {"job": "distcron.management_command", "arguments": {"command": "report"}},
    **{f"state-{n}": "shop.change_state" for n in range(20)},
    **{f"echo-{n}": {"job": "shop.echo", "arguments": {"number": n}} for n in range(6)},
    "hidden_signal": {"job": "shop.hidden_signal", **RETRY},
    "failing": {**FAILING, **RETRY},
    "failing-own": {**FAILING, "isolation": "own"},
    "traced-loop": "shop.traced_on_loop",
    "traced-own": {"job": "shop.traced", "isolation": "own"},
    "segfault": {"job": "shop.segfault", "isolation": "own"},
    "timeout": {"job": "shop.blocked", "run_timeout_seconds": 1},
}


def is_alive(pid):
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except OSError:
        return False


@pytest.fixture(scope="module", params=["fork", "spawn"])
def host(request, make_module_host):
    """A project whose node has run every schedule, and then cut off one run as it stopped."""
    host = make_module_host(
        database="postgresql",
        settings=SETTINGS + (THREADS if request.param == "spawn" else NO_THREADS),
        jobs=(SOURCES / "behaviour_jobs.py").read_text(),
        files={
            "mysite/monitoring.py": (SOURCES / "monitoring.py").read_text(),
            "shop/management/commands/report.py": COMMAND,
        },
    )
    host.append("mysite/urls.py", EARLY_QUERY)
    host.create_schedules(**SCHEDULES, lost={"job": "shop.blocked", "kind": "manual"})
    host.method = request.param
    host.node = host.start_node("--processes=8", "--drain-seconds=0")
    host.finished = {run["key"]: run for run in host.wait_for_runs(count=len(SCHEDULES))}
    daemons = host.finished["daemons"]["result"] + host.finished["hidden_daemons"]["result"]
    host.manage("schedulerctl", "run", "lost")
    host.wait_for(lambda: host.runs("lost")[0]["state"] == "running")
    host.node.stop()
    host.survivors = list(filter(is_alive, daemons))
    for pid in host.survivors:
        os.kill(pid, signal.SIGKILL)
    return host


def test_workers_are_forked_only_without_threads(host):
    assert bool(host.node.events("workers_spawned")) is (host.method == "spawn"), host.node.output
    assert host.node.events("threads_before_fork") == []


@pytest.mark.parametrize("key", EXPECTED)
def test_result_and_output(host, key):
    run = host.finished[key]
    assert run["state"] == "succeeded", run["traceback"]
    assert (run["result"], run["output"] or "") == EXPECTED[key]


def test_each_attempt_starts_with_the_projects_defaults(host):
    states = [host.finished[f"state-{n}"]["result"] for n in range(20)]
    assert states == [["en-us", "UTC", 12, "none"]] * 20


def test_concurrent_jobs_have_their_own_pooled_connections(host):
    assert len({host.finished[f"echo-{n}"]["result"] for n in range(6)} - {None}) == 6


def test_daemons_of_successful_runs_outlive_the_node(host):
    assert len(host.survivors) == 4


def test_a_signal_handler_works_in_the_first_attempt(host):
    run = host.finished["hidden_signal"]
    assert (run["state"], run["attempt"]) == ("succeeded", 1)


def test_each_failure_is_one_error_record_and_one_sentry_event(host):
    failures = [
        ["failing", "KeyError"],
        ["failing", "KeyError"],
        ["failing-own", "KeyError"],
        ["lost", "JobError"],
        ["segfault", "JobError"],
        ["timeout", "RunTimedOut"],
        ["traced-loop", "LookupError"],
    ]
    errors = [record for record in lines(host, "records") if record["level"] == "ERROR"]
    logged = sorted([record["schedule_key"], record["exception"]] for record in errors)
    assert logged == failures
    assert all(each["run_id"] == host.runs(each["schedule_key"])[0]["id"] for each in errors)
    assert sorted(lines(host, "sentry")) == failures


def test_buffers_are_flushed_once_before_workers_exit(host):
    texts = [record["text"] for record in lines(host, "records")]
    keys = ["traced", "traced-loop", "traced-own"]
    assert [texts.count(f"buffered by {key}") for key in keys] == [1, 1, 1]
    spans = keys if host.method == "spawn" else []
    assert sorted(lines(host, "spans")) == spans


def test_log_handlers_get_masked_records_from_every_kind_of_worker(host):
    assert host.node.output.count("using ••••") == 3
    assert "hunter2" not in host.node.output + str(lines(host, "records"))


@pytest.fixture(scope="module")
def plain_host(make_module_host):
    """A project that executes the environment variable STARTUP in its settings."""
    return make_module_host(
        settings="import atexit, os, socket, tempfile, threading\nexec(os.getenv('STARTUP', ''))",
        jobs="""
            import os
            from django.conf import settings
            from distcron_app import job

            @job
            def check():
                return not hasattr(settings, "SCRATCH") or os.path.isdir(settings.SCRATCH.name)
        """,
    )


STARTUP = {
    "socket": ("PAIR = socket.socketpair(); socket.setdefaulttimeout(0.01)", "workers_spawned"),
    "atexit": ("atexit.register(lambda: None)", "workers_spawned"),
    "thread-after-fork": (
        "os.register_at_fork(after_in_child=lambda: "
        "threading.Thread(target=threading.Event().wait, daemon=True).start())",
        "workers_spawned",
    ),
    "port": ("SERVER = socket.create_server(('127.0.0.1', {port}))", "threads_before_fork"),
    "temporary-directory": ("SCRATCH = tempfile.TemporaryDirectory()", None),
}


@pytest.mark.parametrize("key", STARTUP)
def test_start_method_depends_on_import_side_effects(plain_host, key):
    code, event = STARTUP[key]
    own = {"job": "shop.check", "isolation": "own", "priority": 1}
    plain_host.create_schedules(**{f"{key}-first": own, key: "shop.check"})
    env = {"STARTUP": code.format(port=free_port())}
    node = plain_host.start_node("--processes=1", "--threads=1", env=env)
    (run,) = plain_host.wait_for_runs(key)
    assert node.stop() == 0
    assert (run["state"], run["result"]) == ("succeeded", True)
    events = {each["event"] for each in node.events()}
    assert events & {"workers_spawned", "threads_before_fork"} == {event} - {None}
