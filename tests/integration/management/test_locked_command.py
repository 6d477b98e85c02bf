"""``manage.py locked`` as a process: exit codes, streams, signals, and a lock that is lost."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.messages import has_terms
from tests.processes import is_running
from tests.services import free_port, wait_for

ROOT = Path(__file__).resolve().parents[3]
SETTINGS = """
from project.settings import *
DISTCRON = {"LOCK_BACKEND": "file", "LOCK_DIRECTORY": "{folder}/locks", "NODE_NAME": "web-1"}

# Time stands still until the test calls set_clock().
import os
from distcron_app.clock import Clock
Clock.monotonic = lambda _: os.stat("{folder}/clock").st_mtime
Clock.wait = lambda _, event, seconds: event.wait(min(seconds, 0.05))
"""
Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "own_settings.py").write_text(SETTINGS.replace("{folder}", str(tmp_path)))
    (tmp_path / "clock").touch()
    set_clock(tmp_path, 0)
    return tmp_path


def set_clock(folder: Path, seconds: float) -> None:
    os.utime(folder / "clock", (1000 + seconds, 1000 + seconds))


@pytest.fixture
def environ(folder: Path) -> dict[str, str]:
    """An environment whose database cannot be reached."""
    return {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": f"{folder}:{ROOT}",
        "DJANGO_SETTINGS_MODULE": "own_settings",
        "DATABASE_URL": f"postgres://postgres@127.0.0.1:{free_port()}/none",
        "DISTCRON_DATA_DIR": str(folder),
    }


@pytest.fixture
def start(environ: dict[str, str]) -> Iterator[Start]:
    """Start ``locked`` with these arguments; it and its command are killed after the test."""
    processes: list[subprocess.Popen[str]] = []

    def start(*words: str, **changes: str) -> subprocess.Popen[str]:
        processes.append(
            subprocess.Popen(
                [sys.executable, "manage.py", "locked", *words],
                cwd=ROOT,
                env=environ | changes,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                start_new_session=True,
            )
        )
        return processes[-1]

    yield start
    for process in processes:
        commands = commands_of(process)
        process.kill()
        for command in commands:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(command, signal.SIGKILL)
        process.communicate()


def commands_of(process: subprocess.Popen[str]) -> list[int]:
    if process.poll() is not None:
        return []
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    return [int(child) for child in children]


@pytest.fixture
def run(start: Start) -> Callable[..., tuple[int, str, str]]:
    def run(*words: str, given: str = "", **changes: str) -> tuple[int, str, str]:
        process = start(*words, **changes)
        out, err = process.communicate(given, timeout=60)
        return process.returncode, out, err

    return run


@pytest.fixture
def holder(start: Start) -> subprocess.Popen[str]:
    """A command that holds "nightly" until its input ends."""
    process = start("nightly", "--ttl", "60", "--", "sh", "-c", "echo started; cat")
    assert line_of(process) == "started"
    return process


def line_of(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()


def lose(folder: Path) -> None:
    """Delete a lock with a TTL of 60 s, and make its renewal due."""
    (folder / "locks" / "name:nightly.lock").unlink()
    set_clock(folder, 20)


def test_streams_pass_through(run):
    code, out, err = run("nightly", "--", "sh", "-c", "cat; echo talk >&2", given="data\n")
    assert (code, out, err) == (0, "data\n", "talk\n")


@pytest.mark.tier("ci")
def test_words_reach_the_command_as_they_are(run):
    code, out, _ = run("nightly", "--", "printf", "%s|", "a b", "$HOME", "--", "--ttl")
    assert (code, out) == (0, "a b|$HOME|--|--ttl|")


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("words", "code", "error"),
    [
        (["sh", "-c", "exit 3"], 3, ""),
        (["sh", "-c", "kill -KILL $$"], 137, ""),
        (["no-such-program"], 127, ("error:", "'no-such-program'", "No such file")),
        (["/etc/passwd"], 126, ("error:", "'/etc/passwd'", "Permission")),
    ],
)
def test_exit_code_is_that_of_the_command(run, words, code, error):
    got, _, err = run("nightly", "--", *words)
    assert got == code
    assert has_terms(err, error)
    assert (err == "") == (error == "")


@pytest.mark.tier("ci")
def test_lock_is_free_after_a_command_that_failed(run):
    assert run("nightly", "--", "false")[0] == 1
    assert run("nightly", "--", "no-such-program")[0] == 127
    assert run("nightly", "--", "true")[0] == 0


@pytest.mark.tier("ci")
def test_taken_lock_reports_its_holder_and_exits_0(run, holder):
    code, out, err = run("nightly", "--", "echo", "two inside")
    assert (code, out) == (0, "")
    assert re.fullmatch(
        rf"lock 'nightly'.*web-1 pid {holder.pid} sh .*\d+\.\d s.*TTL.* 60\.0 s.*not run.*\n",
        err,
    )


@pytest.mark.tier("ci")
def test_taken_lock_exits_with_the_chosen_code(run, holder):
    assert run("nightly", "--busy-exit-code", "75", "--", "true")[0] == 75


@pytest.mark.tier("ci")
def test_taken_lock_is_silent_when_asked_for(run, holder):
    assert run("nightly", "-v", "0", "--", "echo", "two inside") == (0, "", "")


@pytest.mark.tier("ci")
def test_other_name_runs_concurrently(run, holder):
    assert run("hourly", "--", "echo", "ran")[:2] == (0, "ran\n")


@pytest.mark.tier("ci")
def test_waiting_runs_the_command_when_the_lock_is_free(start, holder):
    waiter = start("nightly", "--wait", "30", "--", "echo", "ran")
    with pytest.raises(subprocess.TimeoutExpired):
        waiter.wait(2)
    holder.communicate()
    assert waiter.communicate(timeout=30)[0] == "ran\n"


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("number", "code"), [(signal.SIGTERM, 143), (signal.SIGINT, 130), (signal.SIGHUP, 129)]
)
def test_signal_reaches_the_command(start, number, code):
    script = f"trap 'echo got; exit {code}' TERM INT HUP; echo started; while :; do sleep 0.1; done"
    process = start("nightly", "--", "sh", "-c", script)
    assert line_of(process) == "started"
    process.send_signal(number)
    assert line_of(process) == "got"
    assert process.wait(60) == code


@pytest.mark.tier("ci")
def test_signal_exit_code_matches_the_shell(start):
    process = start("nightly", "--", "sh", "-c", "echo started; exec sleep 60")
    assert line_of(process) == "started"
    process.send_signal(signal.SIGTERM)
    assert process.wait(60) == 143


@pytest.mark.tier("ci")
def test_repeated_stop_signal_is_forwarded_once(start, folder):
    traps = "trap 'echo int' INT; trap 'echo term' TERM; trap 'exit 0' HUP"
    process = start(
        "nightly", "--", "sh", "-c", f"{traps}; echo started; while :; do sleep 0.1; done"
    )
    assert line_of(process) == "started"
    process.send_signal(signal.SIGINT)
    assert line_of(process) == "int"
    process.send_signal(signal.SIGINT)
    process.send_signal(signal.SIGTERM)
    assert line_of(process) == "term"
    set_clock(folder, 1)
    process.send_signal(signal.SIGINT)
    assert line_of(process) == "int"
    process.send_signal(signal.SIGHUP)
    assert process.communicate(timeout=60)[0] == ""


@pytest.mark.tier("ci")
def test_ignored_hangup_stays_ignored(start):
    old = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        process = start("nightly", "--", "sh", "-c", "echo started; cat")
    finally:
        signal.signal(signal.SIGHUP, old)
    assert line_of(process) == "started"
    process.send_signal(signal.SIGHUP)
    assert process.communicate("still here\n", timeout=60)[0] == "still here\n"
    assert process.returncode == 0


@pytest.mark.tier("ci")
def test_killed_process_frees_the_lock(run, start):
    process = start("nightly", "--ttl", "60", "--", "sh", "-c", "echo $$; exec sleep 60")
    command = int(line_of(process))
    process.kill()
    process.wait()
    wait_for(lambda: not is_running(command), what="the command to die with its holder")
    assert run("nightly", "--wait", "10", "--", "echo", "ran")[:2] == (0, "ran\n")


@pytest.mark.tier("ci")
def test_lost_lock_stops_the_command_and_its_children(start, folder):
    process = start("nightly", "--ttl", "60", "--", "sh", "-c", "sleep 60 & echo $!; wait")
    started = int(line_of(process))
    lose(folder)
    _, err = process.communicate(timeout=60)
    assert process.returncode == 8
    assert "'nightly': lost" in err and "expired" in err
    assert "Stopping the command.\n" in err
    wait_for(lambda: not is_running(started), what="the command's child to exit")


@pytest.mark.tier("ci")
def test_command_that_does_not_stop_is_killed_after_ten_seconds(start, folder):
    script = "trap 'echo asked' TERM; echo $$; while :; do sleep 0.1; done"
    process = start("nightly", "--ttl", "60", "--", "sh", "-c", script)
    command = int(line_of(process))
    lose(folder)
    assert line_of(process) == "asked"
    set_clock(folder, 29.9)
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.5)
    assert is_running(command)
    set_clock(folder, 30)
    assert process.wait(60) == 8
    assert not is_running(command)


@pytest.mark.tier("ci")
def test_lost_lock_is_only_reported_on_request(start, folder):
    process = start("nightly", "--ttl", "60", "--on-lost", "warn", "--", "sh", "-c", "echo on; cat")
    assert line_of(process) == "on"
    lose(folder)
    assert process.stderr is not None
    said = []
    for text in process.stderr:
        said.append(text)
        if text.startswith("lock 'nightly': lost"):
            break
    assert "continues" in said[-1]
    out, _ = process.communicate("the end\n", timeout=60)
    assert (process.returncode, out) == (0, "the end\n")


@pytest.mark.tier("ci")
def test_unavailable_backend_exits_6_without_running_the_command(run, folder):
    (folder / "own_settings.py").write_text(
        "from project.settings import *\nDISTCRON = {'LOCK_BACKEND': 'redis'}\n"
    )
    code, out, err = run(
        "nightly", "--", "echo", "ran", REDIS_URL=f"redis://127.0.0.1:{free_port()}/0"
    )
    assert (code, out) == (6, "")
    assert "'redis': unavailable" in err and "ConnectionError" in err


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("words", "code", "error"),
    [
        (["nightly"], 2, "required: COMMAND"),
        (["nightly", "--ttl", "0", "--", "true"], 2, ("'nightly'", "ttl", "1 and 3600")),
        (
            ["nightly", "--hold-at-least", "-1", "--", "true"],
            2,
            "hold_at_least must be between",
        ),
        (["nightly", "--ttl", "2h", "--", "true"], 2, "got 7200.0"),
        (["nightly", "--wait", "soon", "--", "true"], 2, "argument --wait: "),
        (["nightly", "--busy-exit-code", "256", "--", "true"], 2, ("0 to 255", "'256'")),
        (["n" * 201, "--", "true"], 2, ("Lock name", "1 to 200", "201")),
        (["nightly", "--level", "iron", "--", "true"], 1, ("'iron'", "not defined")),
    ],
)
def test_wrong_use_is_refused(run, words, code, error):
    got, out, err = run(*words)
    assert (got, out) == (code, "")
    assert has_terms(err, error)


@pytest.mark.tier("ci")
def test_examples_of_the_help_run(run):
    code, text, _ = run("--help")
    assert code == 0
    examples = text.partition("examples:\n")[2].partition("exit codes:")[0].splitlines()
    assert len(examples) == 2
    assert all(line.startswith("  python manage.py locked ") for line in examples)
    answers = [run(*shlex.split(line)[3:]) for line in examples]
    assert answers == [(0, "done\n", ""), (0, "one\ntwo\n", "")]
