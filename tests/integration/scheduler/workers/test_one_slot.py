"""By default, an attempt has its process to itself, and processes come and go with the work."""

import asyncio
import dataclasses
import functools
import locale
import logging
import os
import queue
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import InterpreterPoolExecutor, ThreadPoolExecutor
from multiprocessing.util import spawnv_passfds
from pathlib import Path

import pytest
from asgiref.sync import sync_to_async

from distcron_app import current_context, job
from distcron_app.jobs import registry
from distcron_app.jobs.task_calls import JOB_PREFIX
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.workers.events import Died, Progressed
from distcron_app.workers.node_side import memory_budget
from distcron_app.workers.node_side.pool import ProcessPool
from distcron_app.workers.spawning import worker_command
from tests.clock import OffsetClock
from tests.integration.scheduler.pools import assignment, collect, ended, outcome_of, sized
from tests.services import wait_for

pytestmark = pytest.mark.usefixtures("own_registry")

EXECUTOR = ThreadPoolExecutor(1)
STATE = {}


@pytest.fixture
def clock():
    return OffsetClock()


@pytest.fixture
def start(make_pool, clock):
    """Start a pool with one slot in each worker, and these jobs."""

    def start_pool(processes=4, **jobs):
        for name, function in jobs.items():
            job(name=name)(function)
        entry = registry.get("tests.stubborn")
        task = dataclasses.replace(entry, name=f"{JOB_PREFIX}wait", after_attempt=lambda *_: None)
        registry.add_task_job(task)
        return make_pool(processes=processes, threads=1, clock=clock)

    return start_pool


def run(pool, name, run_id=1, **arguments):
    pool.submit([assignment(run_id, name, **arguments)])
    return outcome_of(pool, run_id)


def occupy(pool, run_ids, gate, name="tests.stubborn"):
    """Start runs that wait for ``gate``, and return the pids of their workers."""
    pool.submit([assignment(pk, name, gate=str(gate)) for pk in run_ids])
    collect(pool, lambda seen: sum(isinstance(each, Progressed) for each in seen) == len(run_ids))
    collect(pool, lambda _seen: all(pool.placement(pk).pid for pk in run_ids))
    return [pool.placement(pk).pid for pk in run_ids]


def is_alive(pid):
    return Path(f"/proc/{pid}").exists()


def test_concurrent_runs_do_not_share_global_state(start, tmp_path):
    def charge(customer: int):
        STATE["customer"] = customer
        (tmp_path / str(customer)).touch()
        wait_for(lambda: len(list(tmp_path.iterdir())) == 4)
        return [STATE["customer"], threading.current_thread() is threading.main_thread()]

    pool = start(charge=charge)
    pool.submit([assignment(pk, "charge", customer=pk) for pk in range(4)])
    results = ended(collect(pool, lambda seen: len(ended(seen)) == 4))
    assert {pk: each.outcome.result for pk, each in results.items()} == {
        pk: [pk, True] for pk in range(4)
    }


def test_a_crash_ends_only_its_run(start, tmp_path):
    pool = start(crash=lambda: os.kill(os.getpid(), signal.SIGKILL))
    occupy(pool, [1], tmp_path / "gate")
    pool.submit([assignment(2, "crash")])
    (died,) = collect(pool, bool)
    assert (type(died), died.run_ids) == (Died, (2,))
    (tmp_path / "gate").touch()
    assert outcome_of(pool, 1).state == "succeeded"


def test_a_forced_stop_does_not_wait_for_the_grace_period(start, tmp_path):
    pool = start()
    occupy(pool, [1], tmp_path / "gate")
    pool.cancel({1: "a user asked"}, reason="cancelled")
    pool.force_stop(1, "a user asked")
    assert outcome_of(pool, 1).state == "cancelled"


@pytest.mark.tier("ci")
def test_a_job_can_use_other_interpreters(start):
    def crunch():
        with InterpreterPoolExecutor(1) as executor:
            return executor.submit(pow, 2, 5).result()

    assert run(start(crunch=crunch), "crunch").result == 32


def test_a_module_level_executor_works_for_each_run_in_turn(start):
    def say(word):
        print(word)
        logging.getLogger("shop").error("%s!", word)
        return current_context().run_id

    pool = start(speak=lambda word: EXECUTOR.submit(say, word).result())
    for run_id, word in enumerate(["first", "second"]):
        outcome = run(pool, "speak", run_id, word=word)
        assert outcome.output == f"{word}\nERROR shop: {word}!\n"
        assert (outcome.result, outcome.logged_error_count) == (run_id, 1)


def test_a_daemon_thread_of_an_earlier_run_stays_out_of_later_ones(start):
    requests, answers = queue.SimpleQueue(), queue.SimpleQueue()

    def say(text):
        print(text)
        logging.getLogger("library").error("not the job's")
        return current_context()

    def serve():
        with ThreadPoolExecutor(1) as executor:
            text = requests.get()
            contexts = say(text), executor.submit(say, text).result()
        answers.put(contexts == (None, None))

    def ask():
        requests.put("the first run's secret")
        return answers.get()

    pool = start(leave=lambda: threading.Thread(target=serve, daemon=True).start(), ask=ask)
    run(pool, "leave")
    outcome = run(pool, "ask", 2)
    assert (outcome.result, outcome.output, outcome.logged_error_count) == (True, "", 0)


def spawn_like_multiprocessing(command):
    return os.waitpid(spawnv_passfds(b"/bin/sh", ["sh", "-c", command], []), 0)[1]


@pytest.mark.parametrize(
    "execute",
    [os.system, functools.partial(subprocess.call, shell=True), spawn_like_multiprocessing],
)
def test_a_program_of_an_earlier_runs_thread_stays_out_of_later_runs(start, execute, capfd):
    commands, exit_codes = queue.SimpleQueue(), queue.SimpleQueue()

    def leave():
        thread = threading.Thread(target=lambda: exit_codes.put(execute(commands.get())))
        thread.daemon = True
        thread.start()

    def ask():
        execute("echo before")
        commands.put("echo the secret of the first run")
        print("exit code", exit_codes.get())
        execute("echo the secret of the second run")

    pool = start(leave=leave, ask=ask, echo=lambda: execute("echo own"))
    run(pool, "leave")
    before, note, after = run(pool, "ask", 2).output.splitlines()
    assert (before, after) == ("before", "exit code 0")
    assert note.startswith("[The output of programs is omitted")
    assert "secret" not in capfd.readouterr().err
    assert run(pool, "echo", 3).output == "own\n"


def test_a_run_ends_with_its_last_thread(start, tmp_path):
    def write_late():
        threading.main_thread().join()
        (tmp_path / "late").touch()

    pool = start(leave=lambda: threading.Thread(target=write_late).start())
    assert run(pool, "leave").state == "succeeded"
    assert (tmp_path / "late").exists()


def change_time_zone():
    os.environ["TZ"] = "Asia/Jayapura"
    time.tzset()


@pytest.mark.parametrize(
    "change",
    [
        lambda: signal.signal(signal.SIGALRM, print),
        lambda: os.chdir("/"),
        lambda: os.umask(0o123),
        lambda: locale.setlocale(locale.LC_NUMERIC, "C.UTF-8"),
        lambda: setattr(sys, "stdout", sys.stderr),
        change_time_zone,
    ],
    ids=["signal", "directory", "umask", "locale", "stream", "time zone"],
)
def test_a_process_is_reused_until_a_job_changes_it(start, change):
    pool = start(change=lambda: change() and None)
    first = run(pool, "tests.own_pid").result
    assert run(pool, "tests.own_pid", 2).result == first
    assert run(pool, "change", 3).state == "succeeded"
    assert run(pool, "tests.own_pid", 4).result != first


async def async_pid():
    return await sync_to_async(os.getpid)()


@pytest.mark.parametrize(
    ("pid", "processes"),
    [
        (async_pid, 1),
        (lambda: asyncio.run(async_pid()), 3),
        (lambda: EXECUTOR.submit(os.getpid).result(), 3),
    ],
    ids=["async job", "asyncio.run", "executor"],
)
def test_no_run_inherits_a_thread_with_its_database_session(start, pid, processes):
    pool = start(pid=pid)
    assert len({run(pool, "pid", pk).result for pk in range(3)}) == processes


def test_a_run_with_own_isolation_gets_an_unused_process(start):
    pool = start()
    used = run(pool, "tests.own_pid").result
    pids = [used]
    for run_id in (2, 3):
        pool.submit([assignment(run_id, "tests.own_pid")._replace(own_process=True)])
        pids.append(outcome_of(pool, run_id).result)
    assert len(set(pids)) == 3


def test_idle_workers_exit_except_for_one(start, clock, tmp_path):
    pool = start()
    pids = occupy(pool, [1, 2, 3], tmp_path / "gate")
    (tmp_path / "gate").touch()
    collect(pool, lambda _seen: not pool.in_flight)
    assert all(map(is_alive, pids))
    clock.ahead += 31
    collect(pool, lambda _seen: sum(map(is_alive, pids)) == 1)
    clock.ahead += 3600
    pool.poll(0)
    assert int(run(pool, "tests.own_pid", 4).result) in pids


def test_tasks_leave_a_worker_for_schedules(start, clock, tmp_path):
    pool = start(processes=2)
    occupy(pool, [1, 2], tmp_path / "gate", f"{JOB_PREFIX}wait")
    clock.ahead += 3
    collect(pool, lambda _seen: sum(each.is_ready for each in pool._workers) == 3)
    assert (pool.room(TASKS), pool.room(SCHEDULES)) == (0, 2)


@pytest.mark.tier("ci")
def test_a_spawning_pool_warms_up_for_a_schedule_and_as_many_tasks_as_it_has_slots(request):
    pool = ProcessPool(**sized(2, 1), output_limit_bytes=1000)
    pool.start_spawned(worker_command(from_command_line=False))
    request.addfinalizer(pool.kill)
    assert not pool.warm_up(5)
    collect(pool, lambda _seen: pool.warm_up(5))
    assert [each.is_ready for each in pool._workers] == [True] * 3


def test_slots_shrink_to_the_memory_and_grow_again(start, clock, tmp_path, monkeypatch):
    pool = start(processes=16)
    run(pool, "tests.own_pid")

    def room_with(processes):
        monkeypatch.setattr(memory_budget, "available_mb", lambda: processes * pool.process_mb)
        clock.ahead += 2
        return pool.room(SCHEDULES)

    # One worker exists. Tasks leave another for the schedules.
    assert (room_with(4.5), pool.room(TASKS)) == (5, 4)
    assert room_with(0) == 1
    occupy(pool, [2], tmp_path / "gate")
    assert room_with(0) == pool.room(TASKS) == 0
    assert room_with(100) == 15


def test_a_task_on_the_only_worker_leaves_the_last_memory_to_a_schedule(
    start, tmp_path, monkeypatch
):
    pool = start()
    monkeypatch.setattr(memory_budget, "available_mb", lambda: 1.5 * pool.process_mb)
    monkeypatch.setattr(memory_budget, "_SETTLE_SECONDS", 0)
    occupy(pool, [1], tmp_path / "gate", f"{JOB_PREFIX}wait")
    collect(pool, lambda _seen: all(each.is_ready for each in pool._workers))
    assert pool.room(SCHEDULES) > pool.room(TASKS)


@pytest.mark.tier("ci")
def test_runs_wait_for_a_loaded_worker_while_the_code_on_disk_is_broken(request, clock, tmp_path):
    command, loads = worker_command(from_command_line=False), tmp_path / "loads"
    script = f'echo >> {loads}; test ! -e {tmp_path}/broken && exec "$@"'
    pool = ProcessPool(**sized(2, 1), output_limit_bytes=1000, clock=clock)
    pool.start_spawned(
        command._replace(arguments=["/bin/sh", "-c", script, "-", *command.arguments])
    )
    request.addfinalizer(pool.kill)
    (tmp_path / "broken").touch()
    for _deploy in range(2):
        pool.withdraw([1, 2])
        pool.poll(0)
        loads.write_text("")
        pool.reserve([assignment(1), assignment(2)])
        collect(pool, lambda _seen: len(loads.read_text()) > 5)
        assert pool.ready_runs == [1]
        clock.ahead += 61
    collect(pool, lambda _seen: len(pool.ready_runs) == 2)
    (died,) = pool.begin([assignment(2)])
    assert "failed to start" in died.cause
