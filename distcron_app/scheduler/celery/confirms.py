"""RabbitMQ's publisher confirms for a batch of messages.

kombu's ``confirm_publish`` waits after each message, and a confirmation takes a write to disk.
"""

from __future__ import annotations

from typing import Any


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
