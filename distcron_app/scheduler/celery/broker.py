"""Send runs to the broker of the project's Celery app.

A message holds only the run's id, its owner token and the sender. The consumer reads the job from
the database, and checks there that the run is still waiting. The sender is a header that
distinguishes this deployment's messages from those of others on the same queue.

RabbitMQ's publisher confirms are awaited for a whole batch, because kombu's ``confirm_publish``
waits after each message, and a confirmation takes a write to disk.
"""

import contextlib
import hashlib
import importlib
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from django.utils.translation import gettext as _

from distcron_app.conf import current_environment
from distcron_app.database.connection import connection
from distcron_app.database.identity import database_identity
from distcron_app.database.instants import database_now
from distcron_app.errors import BrokerAway
from distcron_app.jobs.sending.celery_app import broker_address, broker_connection, selected_app
from distcron_app.models import Node, Schedule

TASK_NAME = "distcron.execute"

_TIMEOUT_SECONDS = 3
# One retry is enough to replace a connection that the broker has closed. After that, the caller
# retries with a backoff.
_RETRY_POLICY = {"max_retries": 1, "interval_start": 0, "interval_step": 0, "interval_max": 0}

_HEADER = "distcron_sender"


class MessagesRefused(BrokerAway):
    """The broker works, but did not take some messages."""


class Broker:
    """A connection to the broker, for one thread."""

    def __init__(self) -> None:
        # Celery is an optional dependency, and the project may not have imported it yet.
        importlib.import_module("celery")
        self._app = selected_app()
        self._connection: Any = None
        # Set only on RabbitMQ. Other brokers acknowledge a message before publish() returns.
        self._confirming: ConfirmingProducer | None = None

    def __str__(self) -> str:
        return broker_address(self._app) or "amqp://localhost"

    def send(
        self, messages: Iterable[tuple[int, str, str]], headers: Mapping[str, str] | None = None
    ) -> Iterator[int]:
        """Send (run id, owner token, queue) messages in order; yield the ids that the broker took.

        Then raise BrokerAway if sending broke off, or MessagesRefused if only some were not taken.
        """
        published: dict[str, int] = {}
        failure = ""
        try:
            producer = self._connect()
            for run_id, owner_token, queue in messages:
                # Identifies the run in Celery's monitoring tools.
                task_id = f"distcron-{run_id}-{owner_token[:8]}"
                self._app.send_task(
                    TASK_NAME,
                    args=[run_id, owner_token],
                    queue=queue,
                    task_id=task_id,
                    headers=dict(headers or {}),
                    ignore_result=True,
                    producer=producer,
                    retry_policy=_RETRY_POLICY,
                )
                published[task_id] = run_id
            if self._confirming:
                self._confirming.wait()
        except Exception as error:  # noqa: BLE001 - transports list only some of their errors
            failure = f"{type(error).__name__}: {error}".rstrip(": .")
        accepted = self._confirming.take_accepted() if self._confirming else published.keys()
        is_complete = not failure and all(task_id in accepted for task_id in published)
        if not is_complete:
            # Reconnecting also declares the queues again, in case one of them is missing.
            self.close()
        yield from (run_id for task_id, run_id in published.items() if task_id in accepted)
        if failure:
            raise BrokerAway(failure)
        if not is_complete:
            raise MessagesRefused(_("it refused messages for a queue that is full or missing"))

    def _connect(self) -> Any:
        """Connect if necessary, check that the broker answers, and return a producer."""
        if self._connection is None:
            # kombu's own confirms wait after each message, which is slow. ConfirmingProducer waits
            # once for the whole batch instead.
            self._connection = broker_connection(self._app, _TIMEOUT_SECONDS, confirm=False)
        connection = self._connection
        # One try for each failover URL.
        connection.ensure_connection(**_RETRY_POLICY | {"max_retries": len(connection.alt)})
        if connection.transport.driver_type == "kafka":
            # kombu lists the topics before the first message to a queue, without a timeout. Listing
            # them here first detects an unreachable broker without hanging.
            connection.default_channel.client.list_topics(timeout=_TIMEOUT_SECONDS)
        producer = self._app.amqp.Producer(connection, auto_declare=False)
        if connection.transport.driver_type != "amqp":
            return producer
        channel = connection.default_channel
        # Make a round trip (basic_qos) to detect an unresponsive broker before any message is sent.
        # A broker that recovers could otherwise deliver a message that was already reported as not
        # sent.
        channel.basic_qos(0, 0, False)
        if self._confirming is None or self._confirming.channel is not channel:
            self._confirming = ConfirmingProducer(producer)
        return self._confirming

    def close(self) -> None:
        """Drop the connection without waiting for the broker."""
        connection = self._connection
        self._connection = self._confirming = None
        if connection is not None:
            # Ignore errors: collect() raises if the transport is not installed, but connecting has
            # already reported that.
            with contextlib.suppress(Exception):
                connection.collect()


class ConfirmingProducer:
    """Wraps a kombu producer, which must be the only one on its channel. It never reconnects."""

    def __init__(self, producer: Any) -> None:
        self._producer = producer
        channel = producer.channel
        self._count = 0
        # Maps delivery tags to task ids. Tags count every message, including Celery's events.
        self._unconfirmed: dict[int, str] = {}
        self._returned: set[str] = set()
        self._accepted: set[str] = set()
        channel.events["basic_ack"].add(self._on_ack)
        channel.events["basic_nack"].add(self._settle)
        channel.events["basic_return"].add(self._on_return)
        channel.confirm_select()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._producer, name)

    def publish(self, body: Any, **options: Any) -> Any:
        task_id = options.get("correlation_id", "")
        # Without "mandatory", the broker confirms a task even if no queue receives it.
        result = self._producer.publish(
            body, **options | {"retry": False, "mandatory": bool(task_id)}
        )
        self._count += 1
        self._unconfirmed[self._count] = task_id
        return result

    def wait(self) -> None:
        """Wait until the broker has answered each message. Raise OSError if it falls silent."""
        connection = self._producer.connection
        while self._unconfirmed:
            connection.drain_events(timeout=connection.transport_options["read_timeout"])

    def take_accepted(self) -> set[str]:
        """Return the task ids that were confirmed since the last call."""
        accepted, self._accepted = self._accepted - self._returned, set()
        return accepted

    def _on_ack(self, tag: int, multiple: bool) -> None:
        self._accepted.update(self._settle(tag, multiple))

    def _on_return(self, error: Exception, exchange: str, routing_key: str, message: Any) -> None:
        self._returned.add(message.properties["correlation_id"])

    def _settle(self, tag: int, multiple: bool) -> list[str]:
        tags = [each for each in self._unconfirmed if each <= tag] if multiple else [tag]
        return [self._unconfirmed.pop(each, "") for each in tags]


class Sender(NamedTuple):
    """The node that sent a message.

    ``database`` is a digest of the address that the node connects to, which stays the same after a
    failover. ``identity`` is a digest of the identity that the database itself reports, which stays
    the same through a connection pooler.
    """

    environment: str
    database: str
    node_id: UUID
    sent_at: datetime
    identity: str

    @classmethod
    def of(cls, node_id: UUID) -> Sender:
        """Return the sender of a message that this process sends now. Two queries."""
        return cls(current_environment().name, _database(), node_id, database_now(), _identity())

    @classmethod
    def from_headers(cls, headers: Any) -> Sender | None:
        """Parse the sender header, or return None.

        Celery hides the header if a tracing library, such as Sentry's, has added nested headers.
        """
        try:
            environment, database, node_id, at, identity = headers[_HEADER].split(",")
            return cls(environment, database, UUID(node_id), datetime.fromisoformat(at), identity)
        except AttributeError, KeyError, TypeError, ValueError:
            return None

    def headers(self) -> dict[str, str]:
        return {_HEADER: ",".join(map(str, self))}

    def is_in_this_environment(self) -> bool:
        """Return whether the sender is in this worker's environment, so its runs may start here.

        Finding the run in the database is not enough: a restored copy of the database can contain
        the same run with the same token.
        """
        name = current_environment().name
        if self.environment == name:
            return True
        # Unless schedules are restricted to environments, the name is only a label. The nodes and
        # workers of one database may then use different names, so compare the databases instead.
        is_binding = self.environment and name and Schedule.objects.are_restricted()
        return not is_binding and (self.database == _database() or self.identity == _identity())

    def is_in_this_database(self) -> bool:
        """Return whether the sender held a lease in this database when it sent. One query."""
        return Node.objects.filter(pk=self.node_id, expires_at__gte=self.sent_at).exists()


def _database() -> str:
    return _digest([str(connection.settings_dict[name]) for name in ("HOST", "PORT", "NAME")])


def _identity() -> str:
    return _digest(database_identity())


def _digest(values: list[str]) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:16]
