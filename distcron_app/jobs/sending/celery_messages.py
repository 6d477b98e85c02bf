"""The headers and destinations that a schedule must not give to a Celery message.

Celery merges custom headers into its own, and a worker copies all of them onto the task's request.
A custom header could therefore select another task, or give the worker's main process a value of a
type that it does not expect. The reserved names come from the installed Celery, because each
release adds some.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from typing import Any

from django.utils.translation import gettext as _

# RabbitMQ copies a message to the queues that are named in these headers.
_AMQP_ROUTING_HEADERS = ("CC", "BCC")
# The transport options that name the Redis keys in which workers keep their state. A queue is a key
# too, so it must not have one of those names.
_REDIS_KEY_OPTIONS = ("unacked_key", "unacked_index_key", "unacked_mutex_key")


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
