"""Observe and adjust the messages that one call of ``apply_async()`` publishes.

A task class may change the ID, the options or the producer, or send nothing. Only Celery's
``before_task_publish`` signal shows what reaches the broker.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any

_current: ContextVar[Publication | None] = ContextVar("distcron_publication", default=None)


@dataclasses.dataclass(slots=True, kw_only=True)
class Publication:
    """A record of the messages that are published while one Celery task is sent.

    ``proposed_id`` is the task ID that distcron asked for, ``tracked`` says whether nodes will wait
    for the task's outcome, and ``timeout_at`` is when its run stops waiting.
    """

    task: str
    proposed_id: str
    tracked: bool
    timeout_at: datetime | None
    # Called before the task is published under an ID that its class chose.
    on_other_id: Callable[[str], object]
    # The IDs of all published messages, and the ID of the last message for the task itself.
    ids: list[str] = dataclasses.field(default_factory=list)
    task_id: str = ""
    expires_at_timeout: bool = False

    @contextlib.contextmanager
    def observed(self) -> Iterator[None]:
        """Pass each message that this thread publishes inside the block to ``add()``."""
        from celery.signals import before_task_publish

        before_task_publish.connect(_before_publish)
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def add(self, fields: dict[str, Any], properties: dict[str, Any]) -> None:
        self.ids.append(fields["id"])
        if fields["task"] != self.task and fields["id"] != self.proposed_id:
            return
        self.task_id = fields["id"]
        if not self.tracked:
            return
        if fields.get("expires"):
            # Leave expiry to the worker. With the "expiration" property, RabbitMQ would delete the
            # message, and no worker would record that it expired.
            properties.pop("expiration", None)
        # Make the message expire when the run times out. Revoking it is not enough, because a
        # revocation reaches only the workers that are online.
        if self.timeout_at and not _expires_before(fields.get("expires"), self.timeout_at):
            fields["expires"] = self.timeout_at.isoformat()
            self.expires_at_timeout = True
        if self.task_id != self.proposed_id:
            self.on_other_id(self.task_id)


def _before_publish(body: Any, headers: Any, properties: Any, **_kwargs: object) -> None:
    if (publication := _current.get()) is not None:
        # Task protocol 1 has these fields in the body.
        publication.add(body if isinstance(body, dict) else headers, properties)


def _expires_before(expires: str | None, limit: datetime) -> bool:
    if not expires:
        return False
    at = datetime.fromisoformat(expires)
    return at.replace(tzinfo=at.tzinfo or UTC) < limit
