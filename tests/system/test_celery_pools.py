"""Duplicate messages, timeouts, partitions and rolling deploys in each of Celery's pools."""

import fcntl
import json
import re
import statistics
import uuid

import psycopg
import pytest

from tests.messages import assert_mentions
from tests.processes import is_running
from tests.services.redis import redis_server
from tests.system.celery_workers import QUEUE, workers
from tests.system.cluster import lock_key
from tests.system.network import proxied
from tests.system.next_release import NEXT_RELEASE
from tests.system.scenarios import marks, wait
from tests.system.schedulerctl import ctl

POOLS = ["prefork", "threads", "gevent", "solo"]
LEVELS = ["standard", "quorum", "critical", "files"]
COPIES = 3
WAITING = "SELECT 1 FROM pg_locks WHERE NOT granted"
TIMEOUT = {"run_timeout_seconds": 1, "kill_grace_seconds": 2}


@pytest.fixture
def broker(stack):
    return stack.enter_context(redis_server())


@pytest.fixture
def cluster(make_cluster, broker):
    config = {
        "CELERY_QUEUES": [QUEUE],
        "LOCK_LEVELS": {"files": ["file"]},
        "NODE_LEASE_SECONDS": 6,
        "LOCK_TTL_SECONDS": 6,
    }
    return make_cluster(quorum=3, config=config, env={"DISTCRON_SYSTEM_BROKER": broker.url})


@pytest.fixture
def start_worker(cluster, stack):
    return stack.enter_context(workers(cluster))


def add(cluster, key, job, **values):
    return cluster.add(key, job, **{"every": 3600, "queue": QUEUE, **values})


def add_until_gate(cluster, key, job, **values):
    return add(cluster, key, job, arguments={"gate": str(cluster.gate())}, **values)


def copy_of(message):
    copy = json.loads(message)
    copy["properties"]["delivery_tag"] = str(uuid.uuid4())
    return json.dumps(copy)


def reported_pids(cluster, key):
    run_id = cluster.wait_for_run(key)["id"]
    message = wait(lambda: cluster.run(run_id)["progress_message"], "the job's pids")
    return [int(pid) for pid in message.split()]


@pytest.mark.parametrize("pool", POOLS)
def test_duplicate_messages_change_nothing(cluster, broker, start_worker, stack, pool):
    redis = stack.enter_context(broker.client())
    cluster.start_node()
    ids = {
        level: add(
            cluster,
            level,
            "cooperative",
            lock_level=level,
            arguments={"gate": str(cluster.gate(level))},
        )
        for level in LEVELS
    }
    wait(lambda: redis.llen(QUEUE) == len(LEVELS), "the messages")
    messages = {
        json.loads(each)["headers"]["id"].split("-")[1]: each for each in redis.rpop(QUEUE, 9)
    }
    options = ("-P", pool, "-c", str(COPIES), "--prefetch-multiplier", "1")
    started = [start_worker(*options) for _ in range(2 if pool == "solo" else 1)]

    for number, level in enumerate(LEVELS):
        (run,) = cluster.runs(level)
        # Holding the row lets every copy see the run as claimed before any can start it.
        with psycopg.connect(cluster.database.url) as blocker:
            blocker.execute("SELECT 1 FROM distcron_run WHERE id = %s FOR UPDATE", [run["id"]])
            redis.lpush(QUEUE, *[copy_of(messages[str(run["id"])]) for _ in range(COPIES)])
            wait(lambda: cluster.database.rows(WAITING), "a blocked start query")
        running = cluster.wait_for_run(level, state="running")
        wait(lambda number=number: len(marks(cluster, "begin")) > number, "the job")
        redis.lpush(QUEUE, *[copy_of(messages[str(run["id"])]) for _ in range(COPIES)])
        wait(lambda run=run: dropped_copies(started, run), "a duplicate to be dropped")

        assert lock_owner(cluster, level, ids[level]) == running["owner_token"]
        cluster.gate(level).touch()
        done = cluster.wait_for_run(level, state="succeeded")
        assert (done["attempt"], done["reason"]) == (1, "")

    assert (len(marks(cluster, "begin")), marks(cluster, "stop")) == (len(LEVELS), [])
    assert cluster.finish_and_check() == []


def dropped_copies(started, run):
    log = "".join(worker.text for worker in started)
    return re.findall(rf"distcron-{run['id']}-\w+\] succeeded in \S+ ''", log)


def lock_owner(cluster, level, schedule_id):
    if level == "files":
        path = cluster.folder / "locks" / f"schedule:{schedule_id}.lock"
        return re.search(r'"owner": "(\w+)"', path.read_text())[1]
    owners = []
    for server in [cluster.redis] if level == "standard" else cluster.quorum:
        with server.client() as client:
            owners.append((client.get(lock_key(schedule_id)) or b"").decode().partition("|")[0])
    return statistics.mode(owners)


@pytest.mark.parametrize("pool", POOLS)
def test_timeout_ends_a_job_that_ignores_it(cluster, start_worker, pool):
    start_worker("-P", pool, "-c", "3")
    cluster.start_node()
    add_until_gate(cluster, "stubborn", "hold", **TIMEOUT)
    # Its pids must be written as progress before its outcome discards them.
    add(cluster, "parent", "wait_for_child", **TIMEOUT | {"run_timeout_seconds": 4})
    cluster.wait_for_run(count=2)
    add_until_gate(cluster, "bystander", "hold")

    for key in ("stubborn", "parent"):
        assert cluster.wait_for_run(key, state="failed")["reason"] == "timeout"
    if pool != "gevent":
        assert not any(map(is_running, reported_pids(cluster, "parent")))
    cluster.gate().touch()
    assert cluster.wait_for_run("bystander", state="succeeded")["attempt"] == 1


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_forced_stop_kills_a_prefork_process_and_names_any_other(cluster, start_worker, pool):
    start_worker("-P", pool, "-c", "1")
    cluster.start_node()
    add_until_gate(cluster, "hung", "hold", kill_grace_seconds=0)
    run_id = cluster.wait_for_run("hung", state="running")["id"]
    ctl(cluster, "cancel", str(run_id), "--reason", "hung")
    pid = wait(lambda: cluster.run(run_id)["details"], "the report")["execution"]["pid"]

    if pool == "prefork":
        ctl(cluster, "cancel", str(run_id), "--force", "--reason", "hung")
        cluster.wait_for_run("hung", state="cancelled")
        wait(lambda: not is_running(pid), "the end of the process")
    else:
        assert f"kill process {pid} " in ctl(cluster, "show", str(run_id))["advice"]
    cluster.gate().touch()
    add(cluster, "next", "touch")
    cluster.wait_for_run("next", state="succeeded")


def test_forced_stop_ends_the_statement_of_a_prefork_process(cluster, start_worker):
    def is_sleeping():
        return cluster.database.rows("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")

    start_worker("-c", "1")
    cluster.start_node()
    add(cluster, "hung", "slow_query", kill_grace_seconds=0)
    wait(is_sleeping, "the statement")
    run_id = cluster.wait_for_run("hung", state="running")["id"]
    ctl(cluster, "cancel", str(run_id), "--reason", "hung")
    wait(lambda: cluster.run(run_id)["details"], "the report")
    ctl(cluster, "cancel", str(run_id), "--force", "--reason", "hung")
    cluster.wait_for_run("hung", state="cancelled")
    wait(lambda: not is_sleeping(), "the end of the statement")


def test_prefork_kills_a_job_that_catches_the_interrupt(cluster, start_worker):
    worker = start_worker("-c", "1")
    cluster.start_node()
    add(cluster, "stubborn", "catch_everything", **TIMEOUT)

    run = cluster.wait_for_run("stubborn", state="failed")

    assert run["reason"] == "timeout"
    assert_mentions(run["error"], "Celery process", "killed")
    wait(lambda: not is_running(*reported_pids(cluster, "stubborn")), "the process to end")
    assert re.search(r"Celery process.*killed", worker.text)
    add(cluster, "next", "touch")
    cluster.wait_for_run("next", state="succeeded")


def test_prefork_ends_a_job_that_holds_the_gil(cluster, start_worker):
    start_worker("-c", "1")
    cluster.start_node()
    add(cluster, "stuck", "hold_the_gil", **TIMEOUT)

    run = cluster.wait_for_run("stuck", state="lost")

    pid = cluster.node_row(str(run["node_id"]))["pid"]
    wait(lambda: not is_running(pid), "the process to end")


def test_worker_leaves_an_unknown_job_to_a_newer_worker(cluster, start_worker):
    old = start_worker("-P", "solo")
    cluster.start_node(**NEXT_RELEASE)
    add(cluster, "new", "added")
    wait(lambda: "is not registered in this worker" in old.text, "the old worker to decline")
    assert [(run["state"], run["attempt"]) for run in cluster.runs()] == [("claimed", 0)]

    start_worker("-P", "solo", **NEXT_RELEASE)

    assert cluster.wait_for_run("new", state="succeeded")["attempt"] == 1


def start_proxied_worker(cluster, start_worker, stack, pool):
    database, database_url = proxied(stack, cluster.env["DATABASE_URL"])
    redis, redis_url = proxied(stack, cluster.env["REDIS_URL"])
    start_worker("-P", pool, "-c", "1", DATABASE_URL=database_url, REDIS_URL=redis_url)
    return database, redis


def test_nodes_wait_for_a_worker_that_still_reaches_redis(cluster, start_worker, stack):
    database, _redis = start_proxied_worker(cluster, start_worker, stack, "prefork")
    node = cluster.start_node()
    add_until_gate(cluster, "long", "cooperative", delivery="at_least_once")
    wait(lambda: marks(cluster, "begin"), "the job")
    (before,) = cluster.runs()

    database.refuse()
    wait(lambda: "recovery_deferred" in node.text, "the node to wait for the worker")
    database.accept()
    wait(lambda: cluster.runs()[0]["node_id"] != before["node_id"], "the worker to rejoin")
    cluster.gate().touch()

    done = cluster.wait_for_run("long", state="succeeded")
    assert (done["attempt"], done["late"], marks(cluster, "stop")) == (1, False, [])


@pytest.mark.parametrize("pool", POOLS)
def test_isolated_worker_stops_its_job_before_the_run_is_recovered(
    cluster, start_worker, stack, pool
):
    proxies = start_proxied_worker(cluster, start_worker, stack, pool)
    cluster.start_node()
    path = cluster.folder / "held"
    add(cluster, "stubborn", "hold_file", arguments={"path": str(path)})
    wait(lambda: marks(cluster, "begin"), "the job")
    assert is_held(path)

    for proxy in proxies:
        proxy.partition()
    cluster.wait_for_run("stubborn", state="lost")

    assert not is_held(path)


def is_held(path):
    with open(path) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
