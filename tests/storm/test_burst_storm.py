"""One fault at a time during bursts of short tasks and jobs, with effects counted in a file.

The nodes have default settings, apart from a shorter lease.
"""

import contextlib
import json
import os
import random
import signal
from collections import Counter
from pathlib import Path

import pytest

from tests.hosts.databases import create_database
from tests.services.postgres import postgres_cluster
from tests.storm.effects import read_effects
from tests.storm.fleet import ENVIRONMENT, LEASE_SECONDS, SEED, children, send

ROUNDS = int(os.environ.get("DISTCRON_STORM_ROUNDS", 3))
TASKS, SCHEDULES = 1200, 300
SLOTS = 16
SETTINGS = f"""
    DISTCRON.update(NODE_LEASE_SECONDS={LEASE_SECONDS}, HEARTBEAT_SECONDS=1.5)
    DISTCRON.update(LOCK_TTL_SECONDS={LEASE_SECONDS}, LOCK_DIRECTORY=str(BASE_DIR / "locks"))
    RETRIED = {{"max_attempts": 2, "backoff": "fixed", "backoff_delays": [1]}}
    TASKS = {{
        "default": {{
            "BACKEND": "distcron_app.task_backend.Backend",
            "OPTIONS": {{"POLICIES": {{"shop.tasks.retried": RETRIED}}}},
        }}
    }}
"""
BURST = """
    from django.db import transaction
    from django.utils import timezone
    from distcron_app.models import Schedule
    from shop import tasks

    with transaction.atomic():
        tasks.enqueue({tasks}, {crashing})
        now = timezone.now().replace(microsecond=0)
        Schedule.objects.bulk_create(
            Schedule(
                key=f"s{{n}}", name="s", job="shop.scheduled", arguments={{"number": n}},
                kind="once", run_at=now, next_run_at=now, misfire_grace_seconds=3600,
            )
            for n in {schedules}
        )
"""
OPEN = {"queued", "claimed", "running"}


class Site:
    """Two nodes, of which one is the victim of the faults."""

    def __init__(self, host, database):
        self.host, self.database = host, database
        other = ("runscheduler", "--log=json", "--hot-restart", "--name=other")
        host.spawn(host.python, "manage.py", *other)
        host.wait_for(lambda: host.query("SELECT id FROM distcron_node"), "the other node")
        self.start()

    def start(self):
        self.victim = self.host.start_node()


def stop(site):
    assert site.victim.stop() == 0
    site.start()


def stop_all_processes(site):
    servers = children([site.victim.pid])
    send([site.victim.pid, *servers, *children(servers)], signal.SIGTERM)
    assert site.victim.popen.wait(60) == 0
    site.start()


def deploy(site):
    """Replace the other node, which has ``--hot-restart``."""
    site.host.manage("schedulerctl", "restart", "other")


def restart_database(site):
    site.database.kill9()
    site.database.start()


def freeze(site):
    servers = children([site.victim.pid])
    pids = [site.victim.pid, *servers, *children(servers)]
    send(pids, signal.SIGSTOP)
    alive = "SELECT id FROM distcron_node WHERE pid = %s AND state = 'active'"
    site.host.wait_for(lambda: not site.host.query(alive, [site.victim.pid]), "the lease to end")
    owned = "SELECT r.id FROM distcron_run r JOIN distcron_node n ON n.id = r.node_id "
    owned += "WHERE n.state = 'dead' AND r.state = 'running'"
    site.host.wait_for(lambda: not site.host.query(owned), "the recovery")
    send(pids, signal.SIGCONT)


def segfault(site):
    """One of the burst's tasks crashes its worker."""


def kill_workers(site):
    send(children(children([site.victim.pid])), signal.SIGKILL)


def kill_node(site):
    send([-site.victim.pid], signal.SIGKILL)
    site.victim.popen.wait()
    site.start()


# The most runs that each fault may lose, and the most of those that may not have begun.
LIMITS = {
    stop: (0, 0),
    stop_all_processes: (0, 0),
    deploy: (0, 0),
    restart_database: (0, 0),
    freeze: (0, 0),
    segfault: (1, 0),
    kill_workers: (2 * SLOTS, SLOTS),
    kill_node: (2 * SLOTS, 2 * SLOTS),
}


def burst_with_fault(site, fault, first):
    """Return the lost runs of one burst, and those of them that never began."""
    host, middle = site.host, first + TASKS
    numbers = range(first, middle + SCHEDULES)
    crashing = first + TASKS // 2 + 1 if fault is segfault else None
    schedules = range(middle, numbers.stop)
    host.write("effects.jsonl", "")
    host.shell(BURST.format(tasks=range(first, middle), schedules=schedules, crashing=crashing))
    host.wait_for(lambda: len(read_effects(host, "end")) > 100, "the burst")
    fault(site)

    def stored():
        runs = [run for run in host.runs() if run["arguments"]["number"] in numbers]
        is_open = len(runs) < len(numbers) or any(run["state"] in OPEN for run in runs)
        # A frozen node reports its runs after they were marked as lost.
        return not is_open and not (fault is freeze and lost(runs)) and runs

    def lost(runs):
        return [run for run in runs if run["state"] != "succeeded"]

    runs = host.wait_for(stored, f"the end of the burst with {fault.__name__}")
    begins = Counter((each["number"], each["attempt"]) for each in read_effects(host, "begin"))
    ends = Counter(each["number"] for each in read_effects(host, "end"))
    assert set(begins.values()) == set(ends.values()) == {1}, f"{fault.__name__} doubled a run"
    assert {run["arguments"]["number"] for run in runs if run["state"] == "succeeded"} <= set(ends)
    unbegun = [r for r in lost(runs) if (r["arguments"]["number"], r["attempt"]) not in begins]
    return lost(runs), unbegun


@pytest.mark.parametrize("round_number", range(ROUNDS))
def test_a_fault_loses_no_work_that_could_have_been_kept(make_host, round_number):
    faults = random.Random(SEED + round_number).sample(list(LIMITS), len(LIMITS))
    figures = {}
    with contextlib.ExitStack() as stack:
        database = stack.enter_context(postgres_cluster("fsync = on"))
        host = make_host(
            ENVIRONMENT,
            database=create_database(database),
            jobs="from shop import tasks",
            files={"shop/tasks.py": Path(__file__).with_name("burst_work.py").read_text()},
            settings=SETTINGS,
        )
        stack.callback(host.close)
        site = Site(host, database)
        for number, fault in enumerate(faults):
            lost, unbegun = burst_with_fault(site, fault, number * 10_000)
            figures[fault.__name__] = {"lost": len(lost), "never_began": len(unbegun)}
            print(json.dumps(figures))
            most, most_unbegun = LIMITS[fault]
            assert len(lost) <= most, (fault.__name__, lost[:3])
            assert len(unbegun) <= most_unbegun, (fault.__name__, unbegun[:3])
            # Tasks and schedules each have their own slots.
            assert max(Counter(run["trigger"] for run in lost).values(), default=0) <= SLOTS
    assert figures["segfault"]["lost"], "No task crashed."
