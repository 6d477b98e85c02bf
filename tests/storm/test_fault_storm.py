"""Mixed faults under load, checked against effects that jobs and tasks write outside the database.

DISTCRON_STORM_FAULTS is the total for both databases; DISTCRON_STORM_SEED changes their order.
DISTCRON_STORM_INTERVAL is the seconds between a schedule's runs.
"""

import itertools
import json
import os
import random
import time
from collections import Counter
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest

from tests.storm.effects import read_effects
from tests.storm.faults import Injector
from tests.storm.fleet import DATABASES, LEASE_SECONDS, SEED, Fleet
from tests.storm.task_checks import count_calls, find_task_violations, finish_tasks, read_calls

FAULTS = int(os.environ.get("DISTCRON_STORM_FAULTS", 500)) // 2
SECONDS_BETWEEN_FAULTS = 2
INTERVAL = int(os.environ.get("DISTCRON_STORM_INTERVAL", 2))
# From the commit of a start to the job's first line, on a busy machine.
START_WINDOW_SECONDS = 1
WORK = [
    *[{"job": "shop.work"}] * 6,
    {"job": "shop.work", "overlap": "queue_one", "arguments": {"seconds": 0.5}},
    {"job": "shop.work", "misfire": "skip", "misfire_grace_seconds": 3},
    {"job": "shop.work", "arguments": {"seconds": 15}},
    {"job": "shop.work", "queue": "celery"},
    {"job": "shop.coroutine"},
    {"job": "shop.shared_coroutine"},
    {"job": "shop.write", "delivery": "transactional"},
    {"job": "shop.program", "arguments": {"seconds": 3}},
    {"job": "shop.added_later"},
    {"job": "shop.added_later", "spread_seconds": 1},
    {"job": "shop.added_later", "queue": "celery"},
]
HANGING = {"job": "shop.program", "arguments": {"seconds": 9999}, "run_timeout_seconds": 3}
REJECT_RESULTS = {
    "postgresql": """
        CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'storm'; END $$;
        CREATE TRIGGER reject BEFORE UPDATE ON distcron_run
        FOR EACH ROW WHEN (NEW.result = '"rejected"') EXECUTE FUNCTION reject()""",
    "mysql": """
        CREATE TRIGGER reject BEFORE UPDATE ON distcron_run FOR EACH ROW
        IF NEW.result = 'rejected' THEN
        SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'storm'; END IF""",
}


def create_load(host):
    combinations = itertools.product(
        WORK, ("standard", "quorum", "critical"), ("at_most_once", "at_least_once")
    )
    schedules = {
        f"s{number}-{level}": {"lock_level": level, "delivery": delivery, **work}
        for number, (work, level, delivery) in enumerate(combinations)
    }
    schedules |= {"hanging": HANGING, "crashing": {"job": "shop.crash_on_request"}}
    for number, (key, fields) in enumerate(schedules.items()):
        anchor = datetime.fromtimestamp(int(time.time()) + number % INTERVAL, UTC)
        timing = {"kind": "interval", "interval_seconds": INTERVAL, "interval_anchor": anchor}
        schedules[key] = fields | timing
    host.create_schedules(**schedules)
    host.write("start-enqueuing", "")


def next_times(host):
    rows = host.query("SELECT s.key, next_run_at FROM distcron_schedule s WHERE kind = 'interval'")
    return {row["key"]: int(row["next_run_at"].timestamp()) for row in rows}


def scheduled_runs(host):
    return [run for run in host.runs() if run["trigger"] != "task"]


def read_overlaps(host):
    begins = {begin["offset"]: begin for begin in read_effects(host, "begin")}
    return [each | {"holder": begins[each["holder"]]} for each in read_effects(host, "overlap")]


def wait_for_recovery(fleet, keys):
    """Wait until each schedule has run again, or alerted if it can never succeed."""
    # The other nodes keep their release and are not restarted: they must recover unaided.
    for member in (fleet.nodes[0], fleet.celery):
        if member.release == "old":
            member.release = "new"
            member.process.stop()
    since, waiting = time.time(), set(keys)

    def recovered():
        ends = read_effects(fleet.host, "end")
        waiting.difference_update(end["key"] for end in ends if end["at"] > since)
        if any("hanging" in mail.read_text() for mail in fleet.host.path.glob("mail/*")):
            waiting.discard("hanging")
        return not waiting and all(member.is_ready() for member in fleet.members)

    try:
        fleet.wait_for(recovered, waiting)
    except AssertionError as error:
        for key in waiting:
            error.add_note(fleet.host.manage("schedulerctl", "show", key, check=False).stdout)
        raise


def covered(run):
    """Return the occurrences that a row accounts for; a skipped one may stand for several."""
    first = last = run["scheduled_at"]
    if "first_at" in (run["details"] or {}):
        first, last = (datetime.fromisoformat(run["details"][k]) for k in ("first_at", "last_at"))
    times = range(int(first.timestamp()), int(last.timestamp()) + 1, INTERVAL)
    return [(run["key"], at) for at in times]


def is_within_stated_limit(overlap, history):
    """The documented limits: a frozen node, or Redis failing during a database partition."""
    start, end = overlap["holder"]["time"], overlap["time"]
    active = [each for each in history if each.start <= end and each.end + LEASE_SECONDS >= start]
    holder, successor = overlap["holder"]["member"], overlap["member"]
    if any(each.kind == "freeze_node" and each.target in (holder, successor) for each in active):
        return True
    cut_off = any("database" in each.kind and each.target == holder for each in active)
    return cut_off and any("redis" in each.kind and each.target != holder for each in active)


def find_lost_before_beginning(fleet, history):
    """Return the lost attempts that never began, although no fault came with their start."""
    host = fleet.host
    begun = {(e["key"], e["at"], e["attempt"]) for e in read_effects(host, "begin")}
    begun |= {(e["number"], e["attempt"]) for e in read_effects(host, "task_begin")}
    by_pid = {pid: member for member in fleet.nodes for pid in member.main_pids}
    members = {
        row["id"]: fleet.sleeping if row["name"] == "sleeping" else by_pid.get(row["pid"])
        for row in host.query("SELECT id, pid, name FROM distcron_node")
    }
    found = []
    for run in host.runs():
        work = [run["arguments"]["number"]] if run["trigger"] == "task" else covered(run)[0]
        if run["state"] != "lost" or (*work, run["attempt"]) in begun:
            continue
        member = members.get(run["node_id"]) or fleet.celery
        at, targets = run["started_at"].timestamp(), (member.name, "database", "replicated")
        faults = [each for each in history if each.target in targets]
        if not any(each.start - START_WINDOW_SECONDS <= at <= each.end for each in faults):
            found.append((run["id"], member.name))
    return found


def has_met_full_disk(run, history):
    """Return whether the job could not write because its worker inherited the log's size limit."""
    start, end = run["started_at"].timestamp(), run["finished_at"].timestamp()
    return "File too large" in run["error"] and any(
        each.kind == "fill_log" and each.start <= end and start <= each.end for each in history
    )


def find_violations(host, planned, history):
    runs = scheduled_runs(host)
    rows = Counter(occurrence for run in runs for occurrence in covered(run))
    started = {covered(run)[0]: run for run in runs if run["attempt"]}
    succeeded = {occurrence for occurrence, run in started.items() if run["state"] == "succeeded"}
    attempts = Counter((e["key"], e["at"], e["attempt"]) for e in read_effects(host, "begin"))
    begins = Counter((key, at) for key, at, _ in attempts)
    ends = {(effect["key"], effect["at"]) for effect in read_effects(host, "end")}
    names = [row["name"].split() for row in host.query("SELECT name FROM auth_group")]
    ledger = Counter((name[1], float(name[2])) for name in names if name[0] == "ledger")
    committed = Counter(each for each in succeeded if started[each]["delivery"] == "transactional")
    once = [each for each, run in started.items() if run["delivery"] == "at_most_once"]
    return {
        "doubled": [each for each, count in (attempts + rows).items() if count > 1]
        + [each for each in once if begins[each] > 1]
        + list(ledger - committed),
        "without_row": sorted(planned - rows.keys()) + sorted(begins.keys() - started.keys()),
        "succeeded_without_effect": sorted(succeeded - ends) + list(committed - ledger),
        "unknown_job": [run["id"] for run in runs if run["reason"] == "job_not_found"],
        # The job itself never fails.
        "not_recovered": [
            (run["id"], run["error"])
            for run in runs
            if (run["delivery"], run["reason"]) == ("transactional", "error")
            and not has_met_full_disk(run, history)
        ],
        "forbidden_overlaps": [
            overlap
            for overlap in read_overlaps(host)
            if not is_within_stated_limit(overlap, history)
        ],
    }


def count_rows(runs):
    return Counter(f"{run['state']} {run['reason']}".strip() for run in runs)


@pytest.mark.parametrize("database", DATABASES)
def test_the_guarantees_hold_in_a_storm_of_faults(make_host, database):
    with ExitStack() as stack:
        fleet = Fleet(make_host, stack, DATABASES[database]())
        host = fleet.host
        host.query(REJECT_RESULTS[database])
        fleet.wait_for(lambda: all(each.is_ready() for each in fleet.members), "the fleet")
        # The load has to wake it, and then leaves it no time to sleep.
        fleet.wait_for(lambda: fleet.sleeping.process.events("sleeping"), "a node to sleep")
        create_load(host)
        first = next_times(host)
        history = Injector(fleet, random.Random(SEED)).inject_many(FAULTS, SECONDS_BETWEEN_FAULTS)
        host.write("faults.log", "\n".join(map(str, history)))
        stack.callback(lambda: host.write("runs.log", "\n".join(map(str, host.runs()))))
        wait_for_recovery(fleet, first)
        # During the storm, later faults cut the connections that a failover has left behind.
        fleet.redis.fail_over()
        wait_for_recovery(fleet, first)
        finish_tasks(fleet)
        last = next_times(host)
        for member in fleet.members:
            member.process.stop()

        planned = {(key, at) for key in first for at in range(first[key], last[key], INTERVAL)}
        violations = find_violations(host, planned, history)
        calls = read_calls(host)
        violations |= find_task_violations(host, calls)
        violations["lost_before_beginning"] = find_lost_before_beginning(fleet, history)
        violations["orphans"] = [pid for member in fleet.members for pid in member.pids()]
        figures = {
            "database": database,
            "seed": SEED,
            "faults": len(history),
            "kinds_of_fault": len({each.kind for each in history}),
            "occurrences": len(planned),
            "attempts": len(read_effects(host, "begin")),
            "fresh_attempts": sum("fresh" in e["member"] for e in read_effects(host, "begin")),
            "sleeping_attempts": sum(
                "sleeping" in e["member"] for e in read_effects(host, "begin")
            ),
            "rejected_outcomes": sum("storm" in run["error"] for run in host.runs()),
            "overlaps": len(read_effects(host, "overlap")),
            **{name: len(found) for name, found in violations.items()},
            "rows": count_rows(scheduled_runs(host)),
            "task_rows": count_rows(run for run in host.runs() if run["trigger"] == "task"),
            "task_results": count_calls(calls),
        }
    print(json.dumps(figures))
    assert not any(violations.values()), str({k: found[:20] for k, found in violations.items()})
    assert figures["fresh_attempts"], "The fresh node executed nothing."
    assert figures["sleeping_attempts"], "The sleeping node executed nothing."
    assert figures["rows"]["lost node_died"], "No fault hit a running job."
    assert figures["rejected_outcomes"], "No outcome was rejected."
    results = figures["task_results"]
    assert results["SUCCESSFUL"] > 4 * results["FAILED"], "Too many tasks failed."
    assert results["FAILED"], "No fault hit a running task."
    assert results["rolled back"], "No transaction with a task was rolled back."
    assert results["READY"], "No task was deferred beyond the storm."
