"""Celery dispatch with real nodes, brokers and workers."""

from collections.abc import Callable, Iterator

import pytest

from tests.services import wait_for
from tests.services.kafka import KafkaServer
from tests.services.proxy import tcp_proxy
from tests.services.rabbitmq import RabbitServer
from tests.services.redis import RedisServer, redis_server
from tests.system.celery_workers import QUEUE, StartWorker, settings_for, workers
from tests.system.cluster import PATIENCE_SECONDS, Cluster


@pytest.fixture
def broker() -> Iterator[RedisServer]:
    with redis_server() as server:
        yield server


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster], broker: RedisServer) -> Cluster:
    return make_cluster(**settings_for(broker.url))


@pytest.fixture
def start_worker(cluster: Cluster) -> Iterator[StartWorker]:
    with workers(cluster) as start:
        yield start


@pytest.mark.parametrize(
    "delivery", [pytest.param("at_most_once", marks=pytest.mark.tier("ci")), "at_least_once"]
)
def test_each_occurrence_is_executed_once_by_celery_and_none_by_a_node(
    cluster: Cluster, start_worker: StartWorker, delivery: str
) -> None:
    start_worker()
    cluster.start_nodes(3)
    for number in range(4):
        cluster.add(f"handed-{number}", "touch", every=1, queue=QUEUE, delivery=delivery)
    cluster.add("own", "touch", every=1, delivery=delivery)
    cluster.wait_for_run("handed-3", count=5, state="succeeded")
    cluster.wait_for_run("own", count=5, state="succeeded")
    celery = {
        str(row["id"])
        for row in cluster.database.rows("SELECT * FROM distcron_node WHERE is_celery")
    }
    assert celery
    for row in cluster.runs(state="succeeded"):
        assert (str(row["node_id"]) in celery) == (row["key"] != "own"), row
    assert cluster.finish_and_check() == []


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo"])
def test_rabbitmq_delivers_runs_to_each_celery_pool(
    make_cluster: Callable[..., Cluster], rabbit: RabbitServer, pool: str
) -> None:
    cluster = make_cluster(**settings_for(rabbit.url))
    with workers(cluster) as start:
        start("-P", pool, "-c", "2")
        cluster.start_nodes(2)
        cluster.add("handed", "touch", every=1, queue=QUEUE)
        cluster.wait_for_run("handed", count=5, state="succeeded")
        assert cluster.finish_and_check() == []


def test_kafka_delivers_runs(make_cluster: Callable[..., Cluster]) -> None:
    with KafkaServer() as kafka:
        cluster = make_cluster(**settings_for(kafka.url))
        with workers(cluster) as start:
            start()
            cluster.start_nodes(2)
            cluster.add("handed", "touch", every=1, queue=QUEUE)
            cluster.wait_for_run("handed", count=5, state="succeeded")
            assert cluster.finish_and_check() == []


def test_nodes_recover_the_runs_of_a_worker_that_is_killed(
    cluster: Cluster, start_worker: StartWorker
) -> None:
    first = start_worker()
    cluster.start_node()
    gate = {"gate": str(cluster.gate())}
    for delivery in ("at_most_once", "at_least_once"):
        cluster.add(delivery, "hold", every=3600, queue=QUEUE, delivery=delivery, arguments=gate)
        cluster.wait_for_run(delivery, state="running")
    first.kill9()
    cluster.wait_for_run("at_most_once", state="lost")
    cluster.gate().touch()
    start_worker()
    done = cluster.wait_for_run("at_least_once", state="succeeded")
    assert (done["attempt"], done["recoveries"]) == (2, 1)


def test_messages_lost_by_the_broker_are_resent(cluster: Cluster, broker: RedisServer) -> None:
    cluster.start_node()
    cluster.add("handed", "touch", every=3600, queue=QUEUE)
    with broker.client() as redis:
        wait_for(lambda: redis.llen(QUEUE), PATIENCE_SECONDS, "the message")
        redis.flushall()
        wait_for(lambda: redis.llen(QUEUE), PATIENCE_SECONDS, "the message to be resent")
    (run,) = cluster.runs("handed")
    assert (run["state"], run["node_id"]) == ("claimed", None)


def test_celery_runs_wait_during_a_broker_outage_and_node_runs_continue(
    cluster: Cluster, broker: RedisServer, start_worker: StartWorker
) -> None:
    broker.kill9()
    node = cluster.start_node()
    cluster.add("handed", "touch", every=1, queue=QUEUE)
    cluster.add("own", "touch", every=1)
    node.wait_for_event("broker_away")
    cluster.wait_for_run("own", count=3, state="succeeded")
    assert cluster.runs("handed", state="succeeded") == []
    broker.start()
    node.wait_for_event("broker_back")
    start_worker()
    cluster.wait_for_run("handed", count=3, state="succeeded")
    assert cluster.finish_and_check() == []


def test_stopping_worker_finishes_its_jobs_and_deregisters(
    cluster: Cluster, start_worker: StartWorker
) -> None:
    worker = start_worker()
    cluster.start_node()
    cluster.add("handed", "nap", every=3600, queue=QUEUE, arguments={"seconds": 2})
    wait_for(cluster.marks, PATIENCE_SECONDS, "the job to start")
    assert worker.terminate() == 0
    (run,) = cluster.runs("handed")
    assert run["state"] == "succeeded"
    assert cluster.node_row(str(run["node_id"]))["state"] == "left"


@pytest.mark.parametrize("kind", ["broker", "rabbit"])
def test_node_notices_a_silent_broker_and_recovers(make_cluster, stack, request, kind):
    server = request.getfixturevalue(kind)
    proxy = stack.enter_context(tcp_proxy(server.port))
    cluster = make_cluster(**settings_for(server.url.replace(str(server.port), str(proxy.port))))
    node = cluster.start_node()
    cluster.add("handed", "touch", every=1, queue=QUEUE, overlap="allow")
    node.wait_for_event("handed_over")
    proxy.partition()
    node.wait_for_event("broker_away")
    proxy.heal()
    node.wait_for_event("broker_back")
    assert "courier_failed" not in node.text
