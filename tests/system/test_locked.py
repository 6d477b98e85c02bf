"""``manage.py locked`` as a crontab line on several hosts."""

import contextlib
import json
import os
import pty
import signal
import subprocess
import sys

import pytest

from tests.processes import is_running
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, ROOT

BUSY = 75
# Prints the pids of the shell, a child, a child in another session, and a daemon.
FAMILY = (
    "trap '' TERM HUP; echo $$; sleep 300 & echo $!; env -i setsid sleep 300 & echo $!; "
    "(setsid sleep 300 & echo $!); wait"
)


@pytest.fixture
def locked(stack):
    def start(cluster, *options, script="echo ran", stdin=subprocess.DEVNULL, **config):
        config = {"LOCK_DIRECTORY": str(cluster.folder / "locks"), "LOCK_TTL_SECONDS": 15, **config}
        arguments = ["nightly", "--busy-exit-code", str(BUSY), *options, "--", "sh", "-c", script]
        process = subprocess.Popen(
            [sys.executable, "manage.py", "locked", *arguments],
            cwd=ROOT,
            env={**cluster.env, "DISTCRON_SYSTEM_CONFIG": json.dumps(config)},
            stdin=stdin,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    return start


def result(process):
    output = process.communicate(timeout=PATIENCE_SECONDS)[0]
    return process.returncode, output


def kill_survivors(pids):
    for pid in filter(is_running, pids):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def test_short_command_runs_once_on_ten_hosts(cluster, locked):
    results = []
    # In pairs, so that some hosts race and others start after the command has ended.
    for pair in range(5):
        names = [f"host-{pair}{letter}" for letter in "ab"]
        hosts = [locked(cluster, "--hold-at-least", "600", NODE_NAME=name) for name in names]
        results += map(result, hosts)
    assert sorted(results) == [(0, "ran\n")] + [(BUSY, "")] * 9


@pytest.mark.parametrize("backend", ["redis", "file"])
def test_hold_survives_a_killed_holder(cluster, locked, backend):
    options = ("--ttl", "3", "--hold-at-least", "600")
    holder = locked(cluster, *options, script="kill -9 $PPID", LOCK_BACKEND=backend)
    assert result(holder) == (-signal.SIGKILL, "")
    assert result(locked(cluster, "--wait", "3", LOCK_BACKEND=backend)) == (BUSY, "")


def test_holder_stays_alive_if_only_the_database_reaches_other_hosts(cluster, locked, tmp_path):
    def host(name):
        options = ("--level", "critical", "--hold-at-least", "600")
        return locked(cluster, *options, LOCK_BACKEND="file", LOCK_DIRECTORY=str(tmp_path / name))

    first = host("first")
    assert first.stdout.readline() == "ran\n"
    assert result(host("second")) == (BUSY, "")
    assert first.poll() is None


@pytest.mark.parametrize("started_from", ["cron", "terminal"])
def test_command_and_its_descendants_die_with_the_holder(cluster, locked, stack, started_from):
    controller, terminal = pty.openpty()
    stack.callback(os.close, controller)
    stack.callback(os.close, terminal)
    stdin = terminal if started_from == "terminal" else subprocess.DEVNULL
    holder = locked(cluster, script=FAMILY, stdin=stdin)
    pids = [int(holder.stdout.readline()) for _ in range(4)]
    stack.callback(kill_survivors, pids)
    assert all(map(is_running, pids))
    holder.kill()
    wait_for(lambda: not any(map(is_running, pids)), what="the command to die")


def test_background_process_survives_a_normal_exit(cluster, locked, stack):
    code, output = result(locked(cluster, script="sleep 300 >/dev/null & echo $!"))
    stack.callback(kill_survivors, [int(output)])
    assert (code, is_running(int(output))) == (0, True)
