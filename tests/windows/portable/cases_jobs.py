"""Each kind of job, on one node."""

import json
import sys

import pytest
from site_driver import IS_WINDOWS

TEXT = "é 日本語 ✔ 🎉"
ARGUMENTS = ["a b", 'say "hi"', "dir\\", "", "%PATH% & echo ^ | $HOME *", TEXT]
REPORT = """import json, os, sys
print(json.dumps([os.getcwd(), os.environ["GREETING"], *sys.argv[1:]], ensure_ascii=False))"""
only_windows = pytest.mark.skipif(not IS_WINDOWS, reason="only for Windows")


def program(*argv, **arguments):
    return {"job": "distcron.shell_command", "arguments": {"argv": list(argv), **arguments}}


@pytest.fixture(scope="module")
def site(module_site):
    site, python = module_site, sys.executable
    site.append("my tool.BAT", "@echo got %1\n")
    directory = str(site.path / "shop")
    site.queue(
        function={"arguments": {"text": TEXT}},
        coroutine={},
        flaky={"max_attempts": 2, "backoff_delays": "1s"},
        crash={},
        chatty={},
        pooled={"isolation": "own", "memory_limit_mb": 2000},
        leave_children={},
        command={"job": "distcron.management_command", "arguments": {"command": "check"}},
        program=program(python, "-c", REPORT, *ARGUMENTS, cwd=directory, env={"GREETING": TEXT}),
        failing=program(python, "-c", r"import os; os.write(2, b'caf\x82\r\n'); os._exit(3)"),
        missing=program("/opt/missing"),
        batch=program(str(site.path / "my tool.BAT"), r"C:\data\in.csv"),
        sleeper={"run_timeout_seconds": 1, "kill_grace_seconds": 20},
        overdue={"job": "shop.stubborn", "run_timeout_seconds": 20, "kill_grace_seconds": 2},
        cooperative={"kill_grace_seconds": 200},
        stubborn={"kill_grace_seconds": 2},
        hung=program(python, "shop/family.py", "hung"),
    )
    node = site.start_node("--log=json")
    yield site
    assert node.poll() is None, node.output


def test_a_function_has_its_output_lock_and_virtualenv(site):
    run = site.finished("function")
    assert run["state"] == "succeeded", run
    lines = [TEXT, f"descriptor {TEXT}", f"child {TEXT}", f"WARNING shop: {TEXT}", "exit handler"]
    assert run["output"] == "\n".join(lines) + "\n"
    assert json.loads(run["result"]) == sys.prefix


@pytest.mark.parametrize(
    ("key", "ending"),
    [("coroutine", "0\n"), ("command", "(0 silenced).\n"), ("chatty", "line\n end\n")],
)
def test_output_is_stored(site, key, ending):
    run = site.finished(key)
    assert run["state"] == "succeeded", run
    assert run["output"].endswith(ending)


def test_a_failure_is_retried(site):
    run = site.finished("flaky")
    assert (run["state"], run["attempt"]) == ("succeeded", 2)


def test_a_crash_is_recorded(site):
    assert "exit code 7" in site.finished("crash")["error"]


def test_a_job_can_use_a_process_pool(site):
    assert site.finished("pooled")["result"] == "3"


@only_windows
def test_a_run_says_that_its_memory_limit_is_ignored(site):
    assert site.finished("pooled")["output"] == "[The memory limit is not enforced on Windows.]\n"


def test_a_program_gets_its_arguments_as_text(site):
    assert json.loads(site.finished("program")["output"]) == [
        str(site.path / "shop"),
        TEXT,
        *ARGUMENTS,
    ]


def test_a_failing_program_names_the_cause(site):
    assert "exited with code 3" in site.finished("failing")["error"]
    run = site.finished("missing")
    assert "missing" in run["error"]
    assert run["fingerprint"] == "FileNotFoundError in distcron_app.jobs.builtin._spawn"


@only_windows
def test_output_in_the_consoles_code_page_is_decoded(site):
    assert site.finished("failing")["output"] == b"caf\x82\n".decode("oem", "replace")


@only_windows
def test_a_batch_file_gets_only_plain_arguments(site):
    assert site.finished("batch")["output"] == "got C:\\data\\in.csv\n"
    argv = json.dumps([str(site.path / "my tool.BAT"), "a&echo"])
    add = [
        "schedulerctl",
        "add",
        "bad",
        "distcron.shell_command",
        "0 0 * * *",
        f"--arg=argv={argv}",
    ]
    assert "arguments of a batch file" in site.manage(*add, code=2)


def test_leftover_processes_are_killed(site):
    run = site.finished("leave_children")
    assert run["state"] == "succeeded"
    assert "killed the processes that the job left running" in run["output"]
    assert site.processes_of("leave_children")() == []


def test_a_timeout_interrupts_a_sleep(site):
    run = site.finished("sleeper")
    assert (run["reason"], run["output"]) == ("timeout", "cleaned up\n")


def test_a_timeout_kills_a_job_that_ignores_it(site):
    run = site.finished("overdue")
    assert run["reason"] == "timeout"
    assert "killed" in run["error"]
    assert site.processes_of("overdue")() == []


@pytest.mark.parametrize("key", ["cooperative", "stubborn", "hung"])
def test_cancel_ends_a_job_and_its_children(site, key):
    alive = site.processes_of(key)
    assert len(alive()) == 2
    (run,) = site.query("SELECT id FROM distcron_run WHERE schedule_name = ?", key)
    site.manage("schedulerctl", "cancel", str(run["id"]), "--reason=test")

    run = site.finished(key)

    assert run["state"] == "cancelled"
    assert ("cleaned up" in (run["output"] or "")) == (key == "cooperative")
    assert ("killed" in run["error"]) == (key == "stubborn")
    assert alive() == []


def test_an_export_keeps_every_character(site):
    document = json.loads(site.manage("schedulerctl", "export", "--json"))
    assert {"text": TEXT} in [each.get("arguments") for each in document["schedules"]]


@only_windows
def test_commands_name_what_is_not_ported(site):
    assert "not supported on Windows" in site.manage("locked", "name", "--", "cmd", code=1)
    doctor = site.spawn("manage.py", "schedulerctl", "doctor", "--json")
    doctor.wait()
    assert '"host.platform"' in doctor.output
    assert "Traceback" not in doctor.output
