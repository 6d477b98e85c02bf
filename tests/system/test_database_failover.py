"""Nodes with default settings follow a failover from a real primary to its replica."""

import json
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.hosts.databases import query
from tests.hosts.project import Host
from tests.receivers import webhook_server
from tests.replication import MySQLPair, PostgresPair
from tests.services import HOST
from tests.services.proxy import tcp_proxy
from tests.services.redis import redis_server

JOBS = """
    import os
    import uuid

    from django.contrib.auth.models import Group
    from django.db import connections

    from distcron_app import job


    def ask_port(alias):
        connection = connections[alias]
        with connection.cursor() as cursor:
            cursor.execute("SELECT @@port" if connection.vendor == "mysql" else "SHOW port")
            return int(cursor.fetchone()[0])


    @job
    def write(ctx):
        Group.objects.create(name=f"run {ctx.run_id} {uuid.uuid4()}")


    @job
    def write_and_wait(ctx):
        write(ctx)
        open(f"began-{ctx.schedule_key}", "w").close()
        while not os.path.exists("promoted"):
            ctx.wait(0.05)


    @job
    def read():
        return [ask_port("default"), ask_port("reports")]


    @job
    def fail_after_failover():
        assert not os.path.exists("promoted")
"""
SETTINGS = """
    from celery import Celery

    default = DATABASES["default"]
    default.update({address!r})
    DATABASES["reports"] = dict(default, HOST="127.0.0.1", PORT={proxy}, OPTIONS={read_only!r})
    DISTCRON.update(
        REDIS_URL={redis!r},
        CELERY_QUEUES=["celery"],
        CELERY_RESEND_SECONDS=3600,
        NOTIFY_CHANNELS={{"ops": {{"webhook": {hook!r}}}}},
        NOTIFY=["ops"],
        NOTIFY_GATHER_SECONDS=0,
        PING_URL={hook!r} + "/fleet",
        PING_SECONDS=1,
    )
    app = Celery("failover", broker={redis!r})
    app.autodiscover_tasks()
"""
READ_ONLY = {
    PostgresPair: {"options": "-c default_transaction_read_only=on"},
    MySQLPair: {"init_command": "SET SESSION TRANSACTION READ ONLY"},
}
WORKER = "-m celery -A mysite.settings:app worker --without-mingle"
EVERY_SECOND = {"kind": "interval", "interval_seconds": 1}
REPEATED = {
    "transactional": {"job": "shop.write", "delivery": "transactional"},
    "writing": {"job": "shop.write"},
    "critical": {"job": "shop.write", "lock_level": "critical"},
    "reading": {"job": "shop.read"},
    "reading-celery": {"job": "shop.read", "queue": "celery"},
}
IN_PROGRESS = {"job": "shop.write_and_wait", "delivery": "transactional"}


def address_of(pair, proxy, connect_by):
    if connect_by == "host_list":
        return {
            "HOST": f"{HOST},{HOST}",
            "PORT": f"{pair.primary.port},{pair.replica.port}",
            "OPTIONS": {"target_session_attrs": "read-write"},
        }
    extra = {"OPTIONS": {"pool": True}} if connect_by == "pool" else {"CONN_MAX_AGE": None}
    return {"PORT": proxy.port, **extra}


def create_host(stack, tmp_path, pair, proxy, connect_by, redis, hook):
    settings = SETTINGS.format(
        address=address_of(pair, proxy, connect_by),
        proxy=proxy.port,
        read_only=READ_ONLY[type(pair)],
        redis=redis.url,
        hook=hook.url,
    )
    env = {
        "PYTHONPATH": str(Path(__file__).parents[2]),
        "DJANGO_SETTINGS_MODULE": "mysite.settings",
    }
    python = Path(sys.executable)
    host = Host(tmp_path, python, database=pair.url, settings=settings, jobs=JOBS, env=env)
    stack.callback(host.close)
    return host


def sessions_on(server):
    """Return the other clients that used the server in the last ten seconds.

    An idle worker replaces its connection only when it gets a run.
    """
    if server.url.startswith("mysql"):
        where = (
            "information_schema.processlist WHERE db = 'distcron' AND id <> CONNECTION_ID() "
            "AND (command <> 'Sleep' OR time < 10)"
        )
    else:
        where = (
            "pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() "
            "AND state = 'idle' AND state_change > now() - interval '10 s'"
        )
    return query(server.url, f"SELECT * FROM {where}")


@pytest.mark.parametrize(
    ("kind", "old_primary", "connect_by"),
    [
        (PostgresPair, "killed", "host_list"),
        (PostgresPair, "read_only", "host_list"),
        (PostgresPair, "read_only", "pool"),
        (MySQLPair, "killed", "name"),
        (MySQLPair, "read_only", "name"),
    ],
)
def test_a_failover_costs_no_run_and_no_alert(stack, tmp_path, kind, old_primary, connect_by):
    pair, redis, hook = map(stack.enter_context, (kind(), redis_server(), webhook_server()))
    proxy = stack.enter_context(tcp_proxy(pair.port))
    host = create_host(stack, tmp_path, pair, proxy, connect_by, redis, hook)
    host.manage("migrate")
    processes = [
        host.spawn(host.python, *WORKER.split(), "-c2"),
        host.start_node(),
        host.start_node(),
    ]
    host.create_schedules(
        **{key: fields | EVERY_SECOND for key, fields in REPEATED.items()},
        failing={"job": "shop.fail_after_failover"} | EVERY_SECOND,
        local=IN_PROGRESS,
        celery=IN_PROGRESS | {"queue": "celery"},
    )
    host.wait_for(lambda: len(list(tmp_path.glob("began-*"))) == 2, "the open transactions")
    host.wait_for(lambda: hook.paths, "the first ping")
    # Each of Celery's two processes registers as a node with its first run.
    host.wait_for(lambda: len(host.query("SELECT id FROM distcron_node")) == 4, "every node")
    nodes = host.query("SELECT id, state FROM distcron_node ORDER BY id")

    if connect_by == "host_list":
        proxy.target_port = pair.replica.port  # only "reports" uses the proxy
    old = pair.fail_over(old_primary)
    # The guarantee excludes the first runs of a node that reaches the replica before its promotion.
    proxy.target_port = pair.port
    host.database = pair.url
    last_id = host.runs()[-1]["id"]
    host.write("promoted", "")

    def new_runs(key):
        return [run for run in host.runs(key) if run["id"] > last_id and run["finished_at"]]

    def alerts():
        return {(e["key"], e["event"]) for post in hook.posts for e in post.get("events", ())}

    for key in ("local", "celery"):
        (run,) = host.wait_for_runs(key)
        assert (run["state"], run["attempt"], run["recoveries"]) == ("succeeded", 2, 1)
    host.wait_for(lambda: ("failing", "failed") in alerts(), "the alert")
    seen = len(hook.paths)
    host.wait_for(lambda: any("fleet" in path for path in hook.paths[seen:]), "a new ping")
    for key in REPEATED:
        host.wait_for(lambda key=key: sum(run["attempt"] for run in new_runs(key)) >= 5, key)
    if old.is_running:
        host.wait_for(lambda: not sessions_on(old), "the last use of the old primary", 40)
    status = json.loads(host.manage("schedulerctl", "status", "--json", check=False).stdout)
    assert status["scheduler_problems"] == []
    assert host.query("SELECT id, state FROM distcron_node ORDER BY id") == nodes
    assert all(process.is_running for process in processes)
    host.close()

    for key in REPEATED:
        started = [run for run in new_runs(key) if run["attempt"]]
        assert {run["state"] for run in started} == {"succeeded"}, key
        assert {port for run in started for port in run["result"] or ()} <= {pair.port}, key
    rows = host.query("SELECT name FROM auth_group WHERE name LIKE %s", ["run %"])
    writes = Counter(int(row["name"].split()[1]) for row in rows)
    runs = [run for run in host.runs() if run["delivery"] == "transactional" and run["attempt"]]
    assert {(run["state"], writes[run["id"]]) for run in runs} == {("succeeded", 1)}
    assert not {(key, "failed") for key in ("transactional", "local", "celery")} & alerts()


@pytest.mark.parametrize(
    ("kind", "old_primary", "connect_by"),
    [
        (PostgresPair, "killed", "host_list"),
        (PostgresPair, "read_only", "name"),
        (PostgresPair, "read_only", "pool"),
        (MySQLPair, "read_only", "name"),
    ],
)
def test_jobs_follow_a_failover_that_the_node_cannot_see(
    stack, tmp_path, kind, old_primary, connect_by
):
    pair, redis, hook = map(stack.enter_context, (kind(), redis_server(), webhook_server()))
    proxy = stack.enter_context(tcp_proxy(pair.port))
    host = create_host(stack, tmp_path, pair, proxy, connect_by, redis, hook)
    host.use_separate_database()
    host.add_settings('DISTCRON["CONNECTION_IDLE_SECONDS"] = 60')
    host.add_settings("app.conf.CELERY_DB_REUSE_MAX = 1000")
    host.manage("migrate")
    host.manage("migrate", "--database=scheduler")
    host.spawn(host.python, *WORKER.split(), "--concurrency=1")
    host.start_node("--processes=8")
    host.create_schedules(before="shop.write", early={"job": "shop.write", "queue": "celery"})
    host.wait_for_runs(count=2)

    pair.fail_over(old_primary)
    proxy.target_port = pair.port
    host.create_schedules(after="shop.write", late={"job": "shop.write", "queue": "celery"})

    runs = host.wait_for_runs(count=4)
    assert [(run["key"], run["traceback"]) for run in runs if run["state"] != "succeeded"] == []
    assert len(query(pair.url, "SELECT id FROM auth_group WHERE name LIKE %s", ["run %"])) == 4
