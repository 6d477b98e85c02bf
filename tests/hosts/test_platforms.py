"""macOS, simulated on Linux by ``simulation/sitecustomize.py``."""

from pathlib import Path

from tests.hosts.surveys import broken_pages, doctor_codes

JOBS = """
    import asyncio, subprocess, time
    from pathlib import Path
    from distcron_app import job

    @job
    def platform():
        from distcron_app import clock
        return {"has_boottime": hasattr(clock.time, "CLOCK_BOOTTIME")}

    @job
    async def coroutine():
        await asyncio.sleep(0)

    @job
    def stuck():
        Path("child.pid").write_text(str(subprocess.Popen(["sleep", "600"]).pid))
        time.sleep(600)
"""


MACOS = {"PYTHONPATH": str(Path(__file__).parent / "simulation")}


def test_macos_runs_jobs_and_serves_pages(make_host, quorum):
    host = make_host(database="postgresql", settings=quorum, jobs=JOBS, env=MACOS)
    host.add_settings('DISTCRON["SHELL_COMMANDS"] = ["/bin/echo"]')
    schedules = {
        "platform": "shop.platform",
        "coroutine": "shop.coroutine",
        "critical": {"job": "shop.platform", "lock_level": "critical"},
        "own": {"job": "shop.platform", "isolation": "own", "memory_limit_mb": 2000},
        "command": {
            "job": "distcron.management_command",
            "arguments": {"command": "clearsessions"},
        },
        "shell": {"job": "distcron.shell_command", "arguments": {"argv": ["/bin/echo", "hi"]}},
        "stuck": {"job": "shop.stuck", "run_timeout_seconds": 3, "kill_grace_seconds": 1},
    }
    host.create_schedules(**schedules)
    node = host.start_node("--processes=8")

    runs = {run["key"]: run for run in host.wait_for_runs(count=len(schedules))}

    assert runs.pop("stuck")["reason"] == "timeout"
    assert {key: run["error"] for key, run in runs.items() if run["state"] != "succeeded"} == {}
    assert runs["platform"]["result"] == runs["own"]["result"] == {"has_boottime": False}
    child = host.run("ps", "-o", "stat=", (host.path / "child.pid").read_text(), check=False)
    assert child.stdout.strip()[:1] in ("", "Z")
    host.wait_for(lambda: host.query("SELECT id FROM distcron_node WHERE memory_mb > 0"), "memory")
    assert broken_pages(host) == []
    assert "host.open_files" in doctor_codes(host)
    assert host.manage("locked", "nightly", "--", "echo", "ran").stdout == "ran\n"
    assert node.stop() == 0
    assert "does not exist on darwin" not in node.output
