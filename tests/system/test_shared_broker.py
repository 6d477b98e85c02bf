"""Real Celery workers of two deployments on one queue."""

import json

import pytest

from tests.services import wait_for
from tests.services.rabbitmq import RabbitServer
from tests.services.redis import redis_server
from tests.system.celery_workers import QUEUE, settings_for, workers
from tests.system.cluster import PATIENCE_SECONDS

DAY = 86_400


def env_for(cluster, name):
    config = json.loads(cluster.env["DISTCRON_SYSTEM_CONFIG"]) | {"ENVIRONMENT": name}
    return {"DISTCRON_SYSTEM_CONFIG": json.dumps(config | {"CELERY_RESEND_SECONDS": 900})}


@pytest.mark.parametrize(
    ("kind", "server"),
    [
        ("environment", redis_server),
        ("copy", redis_server),
        ("project", RabbitServer),
        ("quorum", RabbitServer),
    ],
)
def test_runs_start_in_their_own_deployment(make_cluster, stack, default_lease, kind, server):
    options = settings_for(stack.enter_context(server()).url)
    if kind == "quorum":
        options["env"]["DISTCRON_SYSTEM_QUORUM_QUEUES"] = "1"
    own = make_cluster(**options)
    other = own if kind == "environment" else make_cluster(**options)
    names = ("", "") if kind == "project" else ("production", "staging")
    environments = "production" if kind == "environment" else ""
    own.start_node(**env_for(own, names[0]))
    for number in range(10):
        own.add(f"job-{number}", "touch", every=DAY, queue=QUEUE, environments=environments)
    wait_for(lambda: len(own.runs(state="claimed")) == 10, PATIENCE_SECONDS, "the dispatch")
    if kind == "copy":
        for table in ("distcron_schedule", "distcron_node", "distcron_run"):
            rows = own.database.value(f"SELECT json_agg(t)::text FROM {table} t")
            other.database.rows(
                f"INSERT INTO {table} SELECT * FROM json_populate_recordset(NULL::{table}, %s) "
                "RETURNING id",
                [rows],
            )

    neighbour = stack.enter_context(workers(other))(**env_for(other, names[1]))
    wait_for(lambda: neighbour.text.count("foreign_message") >= 10, PATIENCE_SECONDS, "warnings")
    assert f"queue={QUEUE}" in neighbour.text
    # The deployment's own worker reaches the database under another host name, and label.
    url = own.database.url.replace("127.0.0.1", "localhost")
    assert url != own.database.url
    label = names[0] if environments else "blue"
    worker = stack.enter_context(workers(own))(**env_for(own, label), DATABASE_URL=url)
    own.wait_for_run(count=10, state="succeeded")
    assert {run["attempt"] for run in own.runs()} == {1}
    assert "'succeeded'" not in neighbour.text
    assert "foreign_message" not in worker.text
    assert other is own or other.marks() == []


def test_a_retried_message_stays_in_its_quorum_queue(make_cluster, stack, default_lease):
    options = settings_for(stack.enter_context(RabbitServer()).url)
    options["config"]["CELERY_RESEND_SECONDS"] = 900
    options["env"]["DISTCRON_SYSTEM_QUORUM_QUEUES"] = "1"
    cluster = make_cluster(**options)
    cluster.start_node()
    cluster.add("job", "touch", every=DAY, queue=QUEUE)
    wait_for(lambda: cluster.runs(state="claimed"), PATIENCE_SECONDS, "the dispatch")
    # The worker lacks the job until its name is restored.
    rename = "UPDATE distcron_run SET job = reverse(job) RETURNING id"
    cluster.database.rows(rename)
    worker = stack.enter_context(workers(cluster))()
    wait_for(lambda: worker.text.count("Retry in") >= 4, PATIENCE_SECONDS, "four retries")
    cluster.database.rows(rename)
    cluster.wait_for_run(state="succeeded")
    assert [run["attempt"] for run in cluster.runs()] == [1]
