"""A node's log: its formats, and streams that cannot be written."""

import json
import os
import resource
import socket
import subprocess
import sys

import pytest

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, ROOT

HOURLY = {"every": 3600}
# More than a node buffers for a stream.
FLOOD = {"lines": 5000, "width": 10_000}


@pytest.fixture
def launch(cluster, stack):
    """Return a function that starts a node with these streams. Jobs in threads write there."""

    def start(*options, stdout, stderr=subprocess.STDOUT, **env):
        command = [sys.executable, "manage.py", "runscheduler", "--threads=2", *options]
        node = stack.enter_context(
            subprocess.Popen(command, cwd=ROOT, env=cluster.env | env, stdout=stdout, stderr=stderr)
        )
        stack.callback(node.kill)
        return node

    return start


def entries(text):
    return [json.loads(line) for line in text.splitlines()]


def assert_keeps_running(cluster, node):
    cluster.add("held", "hold", **HOURLY, arguments={"gate": str(cluster.gate())})
    cluster.add("flood", "flood_streams", **HOURLY, arguments=FLOOD)
    cluster.add("log_stray_errors", "log_stray_errors", every=1)
    cluster.wait_for_run("flood", state="succeeded")
    cluster.wait_for_run("log_stray_errors", count=3, state="succeeded")
    cluster.gate().touch()
    cluster.wait_for_run("held", state="succeeded")
    assert node.poll() is None


@pytest.mark.parametrize(
    ("fault", "log"), [("full", "text"), ("closed", "json"), ("unread", "text")]
)
def test_node_and_jobs_outlive_their_log(cluster, launch, fault, log):
    with open("/dev/full", "wb") as full:
        stream = full if fault == "full" else subprocess.PIPE
        node = launch("--log", log, stdout=stream, stderr=stream)
    if fault == "closed":
        node.stdout.close()
        node.stderr.close()

    assert_keeps_running(cluster, node)

    node.terminate()
    assert node.wait(PATIENCE_SECONDS) == 0


def test_lines_that_an_unread_pipe_dropped_are_counted(cluster, launch):
    node = launch("--log=json", stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    cluster.add("flood", "flood_streams", **HOURLY, arguments=FLOOD)
    cluster.wait_for_run("flood", state="succeeded")

    node.terminate()
    lines = entries(node.communicate(timeout=PATIENCE_SECONDS)[1])

    written = sum(line.get("message", "").startswith("line ") for line in lines)
    dropped = sum(line["count"] for line in lines if line["event"] == "lines_dropped")
    assert dropped > 0
    assert written + dropped == FLOOD["lines"]


def test_log_file_that_was_full_reports_the_gap_and_stays_valid(cluster):
    node = cluster.start_node()
    cluster.add("quick", "touch", every=1)
    cluster.wait_for_run("quick", state="succeeded")
    log = cluster.folder / f"{node.name}.json"
    unlimited = resource.prlimit(node.pid, resource.RLIMIT_FSIZE)

    # Leaves room for part of a line.
    resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (log.stat().st_size + 20, unlimited[1]))
    cluster.wait_for_run("quick", count=len(cluster.runs()) + 3, state="succeeded")
    resource.prlimit(node.pid, resource.RLIMIT_FSIZE, unlimited)

    assert node.wait_for_event("lines_dropped")["count"] > 0
    assert node.terminate() == 0
    assert entries(log.read_text())[-1]["event"] == "left"


def test_healthy_log_keeps_every_line_of_a_burst_at_exit(cluster, launch):
    node = launch("--log=json", stdout=subprocess.PIPE)
    cluster.add("burst", "flood_streams", **HOURLY, arguments={"lines": 20_000})
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job to begin")

    node.terminate()
    lines = entries(node.communicate(timeout=PATIENCE_SECONDS)[0])

    for stream in ("stdout", "stderr"):
        messages = [line["message"] for line in lines if line.get("stream") == stream]
        assert [text for text in messages if text.startswith("line ")] == [
            f"line {number} x" for number in range(20_000)
        ]
    assert {"run_finished", "left"} <= {line["event"] for line in lines}


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_json_log_has_only_json_and_each_failure_once(make_cluster, method):
    cluster = make_cluster(config={"WORKER_START_METHOD": method})
    node = cluster.start_node()
    cluster.add("thread", "fail", **HOURLY)
    cluster.add("process", "fail", **HOURLY, isolation="own")
    cluster.add("log_stray_errors", "log_stray_errors", **HOURLY)
    cluster.wait_for_run(count=2, state="failed")
    wait_for(lambda: "ZeroDivisionError" in node.text, PATIENCE_SECONDS, "the thread to fail")
    assert node.terminate() == 0

    lines = entries(node.text)
    failures = [line for line in lines if "no route" in json.dumps(line)]
    assert [line["event"] for line in failures] == ["run_finished"] * 2
    assert all("in fail" in line["traceback"] for line in failures)
    (record,) = [line for line in lines if line.get("logger") == "shop"]
    assert (record["severity"], record["message"]) == ("error", "lookup failed")
    assert (record["node"], record["node_name"]) == (node.ids()[0], node.name)
    assert "KeyError" in record["traceback"]
    assert any("ZeroDivisionError" in line.get("traceback", "") for line in lines)


def test_text_log_prints_a_failure_once_with_its_traceback(cluster):
    node = cluster.launch_node("--log", "text")
    for number in range(50):  # more than the log shows in a second
        cluster.add(f"failing-{number}", "fail", **HOURLY)
    cluster.wait_for_run(count=50, state="failed")
    assert node.terminate() == 0

    unindented = [line for line in node.text.splitlines() if not line.startswith(" ")]
    failures = [line for line in unindented if "no route" in line]
    assert len(failures) == node.text.count("Traceback") == 50
    assert all(" ERROR " in line for line in failures)


def test_socket_like_that_of_the_journal_does_not_prevent_forking(launch):
    ours, theirs = socket.socketpair()
    ours.settimeout(PATIENCE_SECONDS)
    with ours, theirs, ours.makefile() as log:
        launch("--log", "json", stdout=theirs)
        events = (json.loads(line)["event"] for line in log)
        assert "workers_spawned" not in list(iter(events.__next__, "started"))


def test_error_at_startup_is_json(cluster):
    node = cluster.launch_node(PGOPTIONS="-c default_transaction_read_only=on")

    assert node.wait() == 6
    (error,) = [line for line in entries(node.text) if line["severity"] == "error"]
    assert "read-only" in error["message"]


def test_own_log_handlers_keep_their_format(cluster, launch, tmp_path):
    (tmp_path / "own_logging.py").write_text(
        "from tests.system.settings import *\n"
        "LOGGING = {'version': 1, 'disable_existing_loggers': False,\n"
        "    'formatters': {'own': {'format': 'OWN %(message)s'}},\n"
        "    'handlers': {'console': {'class': 'logging.StreamHandler', 'formatter': 'own'}},\n"
        "    'root': {'handlers': ['console']}}\n"
    )
    path = os.pathsep.join([str(tmp_path), *sys.path])
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    node = launch("--log", "json", **pipes, DJANGO_SETTINGS_MODULE="own_logging", PYTHONPATH=path)
    cluster.add("failing", "fail", **HOURLY)
    run = cluster.wait_for_run(state="failed")

    node.terminate()
    events, errors = node.communicate(timeout=PATIENCE_SECONDS)

    assert entries(events)
    assert f"OWN Run {run['id']} of schedule failing failed".encode() in errors
    assert b"\nTraceback (most recent call last):\n" in errors
