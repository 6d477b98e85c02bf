"""The shared event loop in a project on SQLite: queries, recoveries and signals."""

import pytest

from tests.hosts.records import lines

JOBS = """
    import asyncio, json, os
    from django.contrib.auth.models import Group
    from django.dispatch import receiver
    from distcron_app import job, signals

    writers = asyncio.Barrier(5)

    @job(shared_loop=True)
    async def write(ctx):
        await Group.objects.acreate(name=ctx.schedule_key)
        await writers.wait()
        groups = Group.objects.filter(name__startswith="write").order_by("name")
        return [group.name async for group in groups.aiterator(2)]

    @job(shared_loop=True)
    async def locate(ctx):
        return [os.getpid(), ctx.recovered_from and ctx.recovered_from.reason]

    @job(shared_loop=True)
    async def fail():
        await Group.objects.acreate(name=None)

    @job(shared_loop=True)
    async def hang():
        await asyncio.Event().wait()

    @job(shared_loop=True)
    async def crash():
        os._exit(7)

    @receiver(signals.run_finished)
    def record(signal, sender, **fields):
        with open("finished.jsonl", "a") as file:
            file.write(json.dumps(fields) + "\\n")
"""
WRITERS = [f"write-{number}" for number in range(5)]
SCHEDULES = {
    **dict.fromkeys(WRITERS, "shop.write"),
    "first": "shop.locate",
    "recovered": {"job": "shop.locate", "delivery": "at_least_once"},
    "fail": "shop.fail",
    "hang": {"job": "shop.hang", "run_timeout_seconds": 1, "kill_grace_seconds": 120},
}
# The state of a run whose worker was killed because of another job.
INTERRUPT = """
    from distcron_app.models import Run

    run = Run.objects.get(schedule__key="recovered")
    run.attempts.create(number=1, fencing_token=0, ended_at=run.due_at, reason="worker_died")
    Run.objects.filter(pk=run.pk).update(attempt=1, recoveries=1)
"""


@pytest.fixture(scope="module")
def host(make_module_host):
    host = make_module_host(jobs=JOBS)
    host.create_schedules(**SCHEDULES, crash={"job": "shop.crash", "kind": "manual"})
    host.shell(INTERRUPT)
    node = host.start_node("--processes=1", "--threads=2")
    host.wait_for_runs(count=len(SCHEDULES))
    host.manage("schedulerctl", "run", "crash")
    host.finished = {run["key"]: run for run in host.wait_for_runs(count=len(SCHEDULES) + 1)}
    assert node.stop() == 0
    return host


def test_more_runs_than_threads_write_and_iterate(host):
    assert [host.finished[key]["result"] for key in WRITERS] == [WRITERS] * len(WRITERS)


def test_a_recovery_stays_on_the_loop(host):
    loop_pid, _ = host.finished["first"]["result"]
    assert host.finished["recovered"]["result"] == [loop_pid, "worker_died"]


@pytest.mark.parametrize(
    ("key", "state", "reason"),
    [
        ("first", "succeeded", ""),
        ("fail", "failed", "error"),
        ("hang", "failed", "timeout"),
        ("crash", "failed", "worker_died"),
    ],
)
def test_run_finished_is_sent_once(host, key, state, reason):
    (sent,) = [e for e in lines(host, "finished") if e["run_id"] == host.finished[key]["id"]]
    assert (sent["state"], sent["reason"]) == (state, reason)
