"""Check and observe the messages that a schedule publishes to Celery.

Celery merges custom headers into its own, and a worker copies all of them onto the task's request.
A custom header could therefore select another task, or give the worker's main process a value of a
type that it does not expect. The reserved names come from the installed Celery, because each
release adds some.

A task class may change the ID, the options or the producer, or send nothing. Only Celery's
``before_task_publish`` signal shows what reaches the broker.
"""

import contextlib
import dataclasses
import struct
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any

from django.utils.translation import gettext as _

# RabbitMQ copies a message to the queues that are named in these headers.
_AMQP_ROUTING_HEADERS = ("CC", "BCC")
# The transport options that name the Redis keys in which workers keep their state. A queue is a key
# too, so it must not have one of those names.
_REDIS_KEY_OPTIONS = ("unacked_key", "unacked_index_key", "unacked_mutex_key")

_current: ContextVar[Publication | None] = ContextVar("distcron_publication", default=None)


def message_problems(app: Any, values: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each unsafe argument of ``distcron.celery_task`` with its problem."""
    for name in ("queue", "exchange"):
        if values.get(name) and _is_internal(app, values[name]):
            yield name, _("%.200r is used by Celery itself. Choose another name.") % values[name]
    if not (headers := values.get("headers")):
        return
    if reserved := _reserved_headers(app, set(headers)):
        yield "headers", _("%r is set by Celery. Remove it.") % min(reserved)
    elif unfit := [name for name, value in headers.items() if not _is_carried(app, name, value)]:
        message = _("The broker cannot carry %.60r as a custom header. Pass it in kwargs instead.")
        yield "headers", message % unfit[0]


def _is_internal(app: Any, name: str) -> bool:
    """Return whether Celery or kombu uses this queue or exchange name for its own purposes.

    Those are events, remote control, results and kombu's bookkeeping.
    """
    from celery.backends.base import KeyValueStoreBackend

    conf = app.conf
    keys = [
        conf.broker_transport_options.get(option, option.removesuffix("_key"))
        for option in _REDIS_KEY_OPTIONS
    ]
    prefixes = (f"{conf.event_queue_prefix}.", "_kombu.", KeyValueStoreBackend.task_keyprefix)
    is_named = name in (conf.event_exchange, *keys)
    return is_named or name.startswith(prefixes) or name.endswith(".pidbox")


def _reserved_headers(app: Any, names: set[str]) -> set[str]:
    from celery.app import task

    protocol = app.amqp.as_task_v2("id", "name").headers
    # Reserve the names of methods too, because a header hides the request's attribute of the same
    # name.
    others = names.difference(protocol, dir(task.Context), getattr(task, "X_DEATH_HEADERS", ()))
    # Find the remaining reserved names, such as kombu's "compression", by building a Celery request
    # from the other names. The request keeps only custom names in its ``headers``, so any name that
    # is missing there is reserved.
    return names.difference(task.Context(dict.fromkeys(others)).headers or ())


def _is_carried(app: Any, name: str, value: object) -> bool:
    from amqp.serialization import dumps  # type: ignore[import-untyped]
    from kombu.utils import json

    # Most transports decode the headers as JSON in which a "__type__" key marks an encoded value,
    # and a value that fails to decode would stop the worker. Refuse a header named "__type__",
    # because with task protocol 1 it would make all the headers look like one encoded value. For
    # any other header, check that its value can be decoded.
    if name == "__type__":
        return False
    try:
        json.loads(json.dumps(value))
    except Exception:  # noqa: BLE001 - a marker selects the decoder, which may raise anything
        return False
    try:
        dumps("F", [{name: value}])
        fits_amqp = name not in _AMQP_ROUTING_HEADERS
    except struct.error:  # a key over 255 bytes, or an integer over 64 bits
        fits_amqp = False
    return fits_amqp or app.connection_for_write().transport.driver_type != "amqp"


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

    def observed(self) -> contextlib.AbstractContextManager[object]:
        """Pass each message that this thread publishes inside the block to ``add()``."""
        from celery.signals import before_task_publish

        before_task_publish.connect(_before_publish)
        return _current.set(self)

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
