"""A message counts as sent only if the broker took it. Kafka is librdkafka's mock broker."""

import contextlib
import uuid
from types import SimpleNamespace

import pytest
from celery import Celery
from celery.signals import before_task_publish
from kombu import Queue

from distcron_app import lifecycle
from distcron_app.conf import get_config
from distcron_app.errors import BrokerAway
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.lifecycle.nodes import SINGLE_SHARD
from distcron_app.locks.levels import get_level
from distcron_app.models import Run
from distcron_app.scheduler.celery.broker import Broker, MessagesRefused
from distcron_app.scheduler.celery.publisher import CeleryPublisher
from distcron_app.testing import run_due
from tests.celery_apps import forget_celery_apps
from tests.clock import OffsetClock
from tests.factories import make_node, make_schedule
from tests.services import HOST
from tests.services.kafka import KafkaServer
from tests.services.proxy import tcp_proxy
from tests.services.redis import redis_server


@pytest.fixture(params=["kafka", "rabbit", "redis"])
def server(request):
    if request.param == "rabbit":
        # Its process is only a launcher, so suspending that would have no effect.
        with tcp_proxy(request.getfixturevalue("rabbit").port) as proxy:
            url = f"amqp://guest:guest@{HOST}:{proxy.port}//"
            yield SimpleNamespace(url=url, pause=proxy.partition, resume=proxy.heal)
        return
    with KafkaServer() if request.param == "kafka" else redis_server() as started:
        yield started


@pytest.fixture
def make_app(monkeypatch):
    forget_celery_apps(monkeypatch)
    return lambda url, **settings: Celery("tests", broker=url, fixups=[], **settings)


@pytest.fixture
def make_broker(stack):
    return lambda: stack.enter_context(contextlib.closing(Broker()))


@pytest.fixture
def make_publisher(settings, stack):
    def make(*queues):
        settings.DISTCRON = settings.DISTCRON | {"CELERY_QUEUES": list(queues)}
        publisher = CeleryPublisher(
            config=get_config(),
            clock=OffsetClock(),
            find_level=get_level,
            heartbeat=SimpleNamespace(node_id=make_node().pk, may_claim=True, shard=SINGLE_SHARD),
            log=lambda event, **fields: None,
        )
        stack.callback(publisher._broker.close)
        return publisher

    return make


@contextlib.contextmanager
def frozen_at_publish(server):
    """Freeze the server after every check of the connection, as a message is about to be sent."""

    def freeze(**_):
        server.pause()

    before_task_publish.connect(freeze)
    try:
        yield
    finally:
        before_task_publish.disconnect(freeze)
        server.resume()


def send(broker, *queues):
    """Return the indexes of the queues whose message was taken, and the type of any error."""
    sent = []
    try:
        for index in broker.send(
            (index, uuid.uuid4().hex, each) for index, each in enumerate(queues)
        ):
            sent.append(index)
    except BrokerAway as error:
        return sent, type(error)
    return sent, None


def queue_run(queue):
    return lifecycle.queue_manual(make_schedule(queue=queue), by="test")


def state_of(run):
    return Run.objects.get(pk=run.pk).state


def test_a_message_without_an_acknowledgement_is_not_sent(server, make_app, make_broker):
    make_app(server.url)
    broker = make_broker()
    assert send(broker, "reports", "reports") == ([0, 1], None)
    with frozen_at_publish(server):
        assert send(broker, "reports") == ([], BrokerAway)
    assert send(broker, "reports") == ([0], None)


@pytest.mark.django_db
@pytest.mark.parametrize("queue", ["reports", "unused"])
def test_a_kafka_outage_alerts_and_the_run_stays_queued(make_app, make_publisher, queue):
    with KafkaServer() as kafka:
        make_app(kafka.url)
        publisher, first = make_publisher("reports", "unused"), queue_run("reports")
        publisher._run_once()
        kafka.kill9()
        second = queue_run(queue)
        publisher._run_once()
    assert (state_of(first), state_of(second)) == ("claimed", "queued")
    assert publisher.error


@pytest.mark.django_db
def test_a_task_without_an_acknowledgement_fails_its_run(server, make_app, settings, monkeypatch):
    monkeypatch.setattr("distcron_app.jobs.sending.celery_tasks._TIMEOUT_SECONDS", 2)
    app = make_app(server.url)
    # Declaring a queue would wait for the server first.
    app.conf.task_queues = [Queue("celery", no_declare=True)]
    settings.DISTCRON = settings.DISTCRON | {"CELERY_TASKS": ["shop.total"]}
    schedule = make_schedule(job=CELERY_TASK, arguments={"task": "shop.total"})
    run = lifecycle.queue_manual(schedule, by="test")
    with frozen_at_publish(server):
        run_due(raise_errors=False)
    assert Run.objects.filter(pk=run.pk).values_list("state", "reason").get() == ("failed", "error")


def full_queue():
    arguments = {"x-max-length": 1, "x-overflow": "reject-publish"}
    return Queue(f"full-{uuid.uuid4().hex}", queue_arguments=arguments)


@pytest.mark.parametrize("has_events", [False, True])
def test_rabbitmq_answers_for_each_message(rabbit, make_app, make_broker, has_events):
    full, deleted = full_queue(), f"deleted-{uuid.uuid4().hex}"
    app = make_app(rabbit.url, task_queues=[full], task_send_sent_event=has_events)
    broker = make_broker()
    assert send(broker, full.name, deleted) == ([0, 1], None)
    with app.connection_for_write() as connection:
        connection.default_channel.queue_delete(deleted)
    assert send(broker, "reports", full.name, deleted, "reports") == ([0, 3], MessagesRefused)
    assert send(broker, deleted) == ([0], None)


@pytest.mark.django_db
def test_a_full_queue_delays_only_its_own_runs(rabbit, make_app, make_broker, make_publisher):
    full = full_queue()
    app = make_app(rabbit.url, task_queues=[full])
    assert send(make_broker(), full.name) == ([0], None)
    publisher, refused = make_publisher(full.name, "reports"), queue_run(full.name)
    publisher._run_once()
    other = queue_run("reports")
    publisher._run_once()
    assert (state_of(refused), state_of(other)) == ("queued", "claimed")
    assert publisher.error
    with app.connection_for_write() as connection:
        connection.default_channel.queue_purge(full.name)
    publisher._clock.ahead += 30
    publisher._run_once()
    assert (state_of(refused), publisher.error) == ("claimed", "")
