"""Production beside a restored copy, with one Redis, one broker and one lock directory."""

import json
from datetime import timedelta

from tests.receivers import webhook_server
from tests.services import wait_for
from tests.services.redis import redis_server
from tests.system.celery_workers import QUEUE, settings_for, workers
from tests.system.cluster import PATIENCE_SECONDS, Cluster
from tests.system.database import Database
from tests.system.schedulerctl import ctl

DAY = 86_400
LOCKED = {
    "redis": {},
    "file": {"lock_level": "files"},
    "keyed": {"concurrency_key": "reports"},
}


def restored_copy(original, postgres, stack, **changes):
    """Return a cluster on a copy of the database, with the original's servers and settings."""
    url = original.database.url
    original.database.close()
    copy = Cluster(
        postgres,
        template=url.rpartition("/")[2],
        redis=False,
        config=json.loads(original.env["DISTCRON_SYSTEM_CONFIG"]) | changes,
        env={name: original.env[name] for name in ("REDIS_URL", "DISTCRON_SYSTEM_BROKER")},
    )
    stack.enter_context(copy)
    original.database = Database(url)
    return copy


def test_production_is_not_disturbed_by_its_copy(make_cluster, postgres, stack, default_lease):
    hook = stack.enter_context(webhook_server())
    celery = settings_for(stack.enter_context(redis_server()).url)
    config = celery["config"] | {
        "CELERY_RESEND_SECONDS": 900,
        "ENVIRONMENT": "production",
        "DEFAULT_ENVIRONMENTS": ["production"],
        "LOCK_LEVELS": {"files": ["file"]},
        "LOCK_TTL_SECONDS": 15,
        "PROCESSES": 8,
        "NOTIFY": ["room"],
        "NOTIFY_CHANNELS": {"room": {"webhook": hook.url}},
        "NOTIFY_GATHER_SECONDS": 0,
    }
    production = make_cluster(config=config, env=celery["env"])
    paused = {"state": "paused", "planned": False}
    for key, options in LOCKED.items():
        production.add(key, "touch", every=4, **options, **paused)
    production.add("strict", "touch", every=DAY, lock_level="critical", **paused)
    failing = [f"failing-{number}" for number in range(6)]
    for key in failing:
        production.add(key, "fail", every=DAY, environments="*", **paused)
    sent = [f"sent-{number}" for number in range(6)]
    for key in sent:
        production.add(key, "touch", every=DAY, queue=QUEUE, **paused)

    staging = restored_copy(production, postgres, stack, ENVIRONMENT="staging")
    staging.database.rows(
        "UPDATE distcron_schedule SET job = 'tests.system.app.hold', arguments = %s "
        "WHERE key = ANY(%s) RETURNING id",
        [json.dumps({"gate": str(staging.gate())}), [*LOCKED, "strict"]],
    )
    neighbour = staging.start_node()
    for key in (*LOCKED, "strict"):
        ctl(staging, "run", key)
    staging.wait_for_run(count=4, state="running")
    stack.enter_context(workers(staging))()
    stack.enter_context(workers(production))()

    # The second node reaches the database under another host name.
    url = production.database.url.replace("127.0.0.1", "localhost")
    nodes = [production.start_node(), production.start_node(DATABASE_URL=url)]
    (first,) = {
        row["next_run_at"]
        for row in production.database.rows(
            "UPDATE distcron_schedule SET state = 'active', version = version + 1, "
            "interval_anchor = now(), next_run_at = now() RETURNING next_run_at"
        )
    }
    for key in (*LOCKED, "strict", *failing, *sent):
        production.watch(key, every=4 if key in LOCKED else DAY, first=first)

    def alerts():
        return {event["key"]: event for post in hook.posts for event in post.get("events", ())}

    wait_for(lambda: alerts().keys() >= {*failing, "strict"}, PATIENCE_SECONDS, "the alerts")
    assert "NAMESPACE" in json.dumps(alerts()["strict"])
    assert any(node.events("locks_shared", lock_level="critical", waits=True) for node in nodes)
    assert production.runs("strict") == []
    findings = ctl(production, "doctor", codes=(0, 1))["findings"]
    shared = [each for each in findings if each["code"] == "nodes.shared_locks"]
    assert [each["subject"] for each in shared] == [str(production.folder / "locks"), "redis"]
    for key in sent:
        production.wait_for_run(key, state="succeeded")
    for key in LOCKED:
        production.wait_for_run(key, count=3, state="succeeded")
        for run in production.runs(key, state="succeeded"):
            assert run["started_at"] - run["scheduled_at"] < timedelta(seconds=4)
        assert production.runs(key, state="skipped") == []

    staging.gate().touch()
    production.wait_for_run("strict", state="succeeded")
    staging.wait_for_run(count=4, state="succeeded")
    assert neighbour.terminate() == 0
    assert {run["key"] for run in staging.runs()} == {*LOCKED, "strict"}
    assert {run["attempt"] for run in production.runs()} == {1}
    assert production.finish_and_check() == []
