"""The processes that a job leaves behind: detached ones outlive a success, and kills are noted."""

import contextlib
import functools
import multiprocessing
import os
import signal
from pathlib import Path

import pytest

from distcron_app import job
from distcron_app.jobs import builtin, registry
from distcron_app.workers.events import Died
from tests.integration.scheduler.pools import collect, limited_assignment, outcome_of
from tests.processes import is_running, state_of
from tests.services import wait_for
from tests.sizes import combinations

CI = pytest.mark.tier("ci")
NOTE = "distcron killed the processes that the job left running"
LANES = {
    "thread": {},
    "reused": {"dedicated_process": True},
    "own": {"own_process": True},
    "loop": {},
}
DETACHED = {
    "popen": ("exec sleep 600", {"start_new_session": True}),
    "empty environment": ("exec /bin/sleep 600", {"start_new_session": True, "env": {}}),
    "setsid": ("setsid sleep 600 & echo $! > {pid}", {}),
    "orphan with an empty environment": ("env -i setsid /bin/sleep 600 & echo $! > {pid}", {}),
}


def start(script: str, pid_file: str, options: dict, end: str = "") -> None:
    # Inspection of the job's code cannot see this call, so the job stays in its lane.
    child = __import__("subprocess").Popen(["/bin/sh", "-c", script], **options)
    if pid_file in script:
        child.wait()
    else:
        Path(pid_file).write_text(str(child.pid))
    print("started", end="")
    if end == "crash":
        os._exit(3)
    if end:
        raise ValueError(end)


async def start_on_loop(script: str, pid_file: str, options: dict, end: str = "") -> None:
    start(script, pid_file, options, end)


def use_semaphore() -> None:
    multiprocessing.get_context("spawn").Lock()  # starts the resource tracker


@pytest.fixture
def detach_seconds():
    """How long a shell command's background processes may take to detach."""
    return 60.0


@pytest.fixture
def pool(make_pool, monkeypatch, settings, detach_seconds):
    monkeypatch.setattr(builtin, "DETACH_SECONDS", detach_seconds)
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))
    settings.DISTCRON = {"SHELL_COMMANDS": ["/bin/sh"]}
    job(name="leftovers.start")(start)
    job(name="leftovers.on_loop", shared_loop=True)(start_on_loop)
    job(name="leftovers.semaphore")(use_semaphore)
    return make_pool(processes=1)


@pytest.fixture
def run_script(pool, tmp_path):
    """Return a function that runs a script in a job, and returns the outcome and the pid."""
    pids = []

    def run(lane, script, options, end=""):
        run_id = len(pids) + 1
        pid_file = str(tmp_path / f"pid-{run_id}")
        script = script.format(pid=pid_file)
        if lane == "shell":
            argv = ["/bin/sh", "-c", script]
            pool.submit(
                [limited_assignment(run_id, "distcron.shell_command", argv=argv, **LANES["reused"])]
            )
        else:
            name = "leftovers.on_loop" if lane == "loop" else "leftovers.start"
            values = {"script": script, "pid_file": pid_file, "options": options, "end": end}
            submit = functools.partial(pool.submit, on_loop=lane == "loop")
            submit([limited_assignment(run_id, name, **values, **LANES[lane])])
        if end == "crash":
            result = collect(pool, lambda seen: any(isinstance(each, Died) for each in seen))[-1]
        else:
            result = outcome_of(pool, run_id)
        pids.append(int(Path(pid_file).read_text()))
        return result, pids[-1]

    yield run
    for pid in filter(is_running, pids):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("lane", "way"), combinations(LANES, DETACHED))
def test_detached_process_outlives_a_success_later_failures_and_the_pool(
    pool, run_script, lane, way
):
    outcome, daemon = run_script(lane, *DETACHED[way])
    assert (outcome.state, outcome.output) == ("succeeded", "started")
    # The fork server spares the processes that exist when it reads the report of the success.
    wait_for(lambda: state_of(pool._server.pid) == "S")
    outcome, other = run_script(lane, *DETACHED["popen"], end="failure")
    assert not is_running(other)
    assert f"started\n[{NOTE} (s" in outcome.output
    pool.kill()
    assert is_running(daemon)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("lane", LANES)
def test_attached_process_is_killed_with_a_note(run_script, lane):
    outcome, child = run_script(lane, "exec sleep 600", {})
    assert outcome.state == "succeeded"
    assert not is_running(child)
    assert f"started\n[{NOTE} (sleep)" in outcome.output


def test_crash_names_the_killed_processes(run_script):
    died, child = run_script("own", *DETACHED["popen"], end="crash")
    assert not is_running(child)
    assert "its processes were killed (s" in died.cause


@pytest.mark.tier("ci")
@pytest.mark.parametrize("lane", ["reused", "own"])
def test_detached_process_can_print_after_the_node_has_stopped(pool, run_script, tmp_path, lane):
    gate, done = tmp_path / "gate", tmp_path / "done"
    os.mkfifo(gate)
    script = f"read word < {gate}; head -c 3000000 /dev/zero && touch {done}"
    _outcome, daemon = run_script(lane, script, {"start_new_session": True})
    pool.kill()
    assert is_running(daemon)
    gate.write_text("go\n")
    wait_for(done.exists)


@pytest.mark.tier("ci")
def test_daemon_that_detaches_again_later_is_spared(pool, run_script, tmp_path):
    gate, pid_file = tmp_path / "gate", tmp_path / "second"
    os.mkfifo(gate)
    script = f"read word < {gate}; setsid sleep 600 & echo $! > {pid_file}"
    _outcome, first = run_script("own", script, {"start_new_session": True})
    assert is_running(first)
    gate.write_text("go\n")
    wait_for(lambda: not is_running(first))
    second = int(pid_file.read_text())
    wait_for(lambda: os.getsid(second) == second)
    pool.kill()
    assert is_running(second)
    os.kill(second, signal.SIGKILL)


@CI
def test_detached_process_of_a_shell_command_is_spared(pool, run_script):
    outcome, daemon = run_script("shell", *DETACHED["setsid"])
    assert (outcome.state, outcome.output) == ("succeeded", "")
    pool.kill()
    assert is_running(daemon)


@CI
@pytest.mark.parametrize("detach_seconds", [0.05])
def test_attached_process_of_a_shell_command_is_killed_with_a_note(run_script):
    outcome, child = run_script("shell", "sleep 600 & echo $! > {pid}", {})
    assert outcome.state == "succeeded"
    assert NOTE in outcome.output
    wait_for(lambda: not is_running(child))


@pytest.mark.tier("ci")
def test_helpers_of_multiprocessing_get_no_note(pool):
    pool.submit([limited_assignment(1, "leftovers.semaphore", own_process=True)])
    outcome = outcome_of(pool, 1)
    assert outcome.state == "succeeded"
    assert NOTE not in outcome.output
