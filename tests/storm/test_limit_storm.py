"""Unique and limited tasks on two nodes with Redis locks, while commits and their replies are lost.

DISTCRON_STORM_FAULTS / 10 is the number of faults on each database.
"""

import json
import os
import random
import time
from collections import Counter
from contextlib import ExitStack

import pytest

from tests.storm import faults
from tests.storm.effects import read_effects
from tests.storm.fleet import DATABASES, SEED, Fleet
from tests.storm.task_checks import finish_tasks, read_results

FAULTS = int(os.environ.get("DISTCRON_STORM_FAULTS", 500)) // 10
SECONDS_BETWEEN_FAULTS = 2
# With these, no call is lost or repeated unless the protocol is at fault.
REPEATING = {"delivery": "at_least_once", "max_recoveries": 50}
POLICIES = {
    "shop.tasks.*": REPEATING,
    "shop.tasks.serial": {"max_active": 1},
    "shop.tasks.three": {"max_active": 3},
    "shop.tasks.transactional": {"max_active": 3, "delivery": "transactional"},
    "shop.tasks.keyed": {"concurrency_key": "account-{account}"},
    "shop.tasks.unique": {"unique": True},
    "shop.tasks.unique_serial": {"unique": True, "max_active": 1},
}


def lose_claim_reply(node):
    node.database.drop_next_reply(b"COMMIT")
    yield 0


def lose_start_reply(node):
    node.database.drop_next_reply(b"EXECUTE")
    yield 0


# The faults under which the documented limits hold. A frozen node, for example, can exceed one.
KINDS = [
    *[(each, "nodes") for each in (lose_claim_reply, lose_start_reply) * 2],
    *[(each, "nodes") for each in (faults.kill_process_group, faults.kill_workers)],
    *[(each, "nodes") for each in (faults.cut_connections, faults.partition_from_redis)],
    *[(each, "members") for each in (faults.lose_commit_reply, faults.deploy_or_roll_back)],
    *[(each, "redis") for each in (faults.flush_redis, faults.crash_redis)],
    (faults.crash_database, "database"),
    (faults.fail_over_from_killed_primary, "replicated"),
]


@pytest.mark.parametrize("database", DATABASES)
def test_no_limit_is_exceeded_and_every_committed_call_is_served(make_host, database):
    with ExitStack() as stack:
        fleet = Fleet(make_host, stack, DATABASES[database](), "limit_tasks.py", POLICIES)
        fleet.nodes = fleet.nodes[:2]
        fleet.members = [*fleet.nodes, fleet.caller]
        host = fleet.host
        fleet.wait_for(lambda: all(each.is_ready() for each in fleet.members), "the fleet")
        injector = faults.Injector(fleet, random.Random(SEED), KINDS)
        history = injector.inject_many(FAULTS, SECONDS_BETWEEN_FAULTS)
        finish_tasks(fleet)
        for member in fleet.members:
            member.process.stop()

        committed = {row["name"] for row in host.query("SELECT name FROM auth_group")}
        calls = [
            {"id": id, "task": burst["task"], "value": value, "before_commit": burst["time"]}
            for burst in read_effects(host, "burst")
            if burst["burst"] in committed
            for id, value in burst["calls"]
        ]
        results = read_results(host, [call["id"] for call in calls])
        begins = read_effects(host, "task_begin")
        last_start = {(each["task"], each["value"]): each["time"] for each in begins}
        violations = {
            "limits_exceeded": read_effects(host, "limit_exceeded"),
            "without_later_start": [
                call
                for call in calls
                if last_start.get((call["task"], call["value"]), 0) < call["before_commit"]
            ],
            "wrong_results": [
                call for call in calls if results.get(call["id"], {}).get("value") != call["value"]
            ],
        }
        rows = host.query("SELECT reason, owner_token FROM distcron_run")
        tokens = Counter(row["owner_token"] for row in rows if row["owner_token"])
        figures = {
            "database": database,
            "faults": len(history),
            "seconds": round(time.time() - history[0].start),
            "calls": len(calls),
            "starts": Counter(each["member"] for each in begins),
            "merged": sum(row["reason"] == "merged" for row in rows),
            "inherited_locks": sum(count - 1 for count in tokens.values()),
            **{name: len(found) for name, found in violations.items()},
        }
    print(json.dumps(figures))
    assert not any(violations.values()), str({k: found[:20] for k, found in violations.items()})
    assert len(figures["starts"]) == 2, "One node executed everything."
    assert figures["merged"], "No call was merged."
    assert figures["inherited_locks"], "No call was claimed as a successor."
