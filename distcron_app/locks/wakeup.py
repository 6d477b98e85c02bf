"""Wake-up messages, which make nodes poll immediately.

Redis pub/sub carries them between hosts. Without Redis, PostgreSQL carries those for new tasks.
For a node that is awake, this is only an optimization. It polls every ``POLL_SECONDS`` anyway, so
a lost message or an outage just delays a task, an edit or a manual run.
"""

import contextlib
import functools
import logging
import math
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from django.db import connections
lazy import redis
lazy from redis import exceptions as redis_errors

from distcron_app.clock import Clock, backoff_seconds
from distcron_app.conf import Config, get_config
from distcron_app.database.connection import db_alias
from distcron_app.locks import wakeup_postgres
from distcron_app.locks.redis_clients import get_client
from distcron_app.locks.wakeup_pipes import ANY_CHANGE, NEW_TASK, SUBSCRIBED, wake_host
lazy from distcron_app.locks import redis_connection

logger = logging.getLogger("distcron.wakeup")

# The longest wait for a message. It does not delay wake-ups, but bounds how late the thread notices
# a failover or a stop.
_WAIT_SECONDS = 3.0
_BACKOFF_SECONDS = (0.1, 5.0)
# After a Redis error, new tasks are not announced there for this long. Otherwise, each request that
# enqueues one would wait for a hung Redis.
_TASK_BACKOFF_SECONDS = 10.0
_failed_at = -math.inf

type Messages = Iterator[bytes | None]

_is_muted = ContextVar("distcron_wakeups_muted", default=False)


def muted() -> contextlib.AbstractContextManager[object]:
    """Send no wake-ups to other hosts within the block. Nodes on this host are still woken.

    This is for a caller that knows of no node to wake.
    """
    return _is_muted.set(True)


def uses_postgresql(config: Config) -> bool:
    """Return whether new tasks are announced through the database."""
    is_possible = connections[db_alias()].vendor == "postgresql"
    return is_possible and config.effective_lock_backend != "redis"


def wake_nodes(message: bytes = ANY_CHANGE) -> None:
    """Ask all nodes to poll now. An unavailable server raises no error.

    Blocks for at most one socket timeout.
    """
    global _failed_at
    wake_host(message)
    config = get_config()
    if _is_muted.get():
        return
    if config.effective_lock_backend != "redis":
        if message == NEW_TASK and uses_postgresql(config):
            wakeup_postgres.notify()
        return
    if message == NEW_TASK and Clock().monotonic() < _failed_at + _TASK_BACKOFF_SECONDS:
        return
    try:
        redis_connection.publish(config.redis_source, _channel(config), message)
    except _redis_errors() as error:
        _failed_at = Clock().monotonic()
        logger.info("wakeup_not_sent cause=%r", str(error))


class WakeupListener:
    """Calls ``on_wakeup`` in a background thread for each wake-up message.

    It also does so after a reconnect, since messages may have been missed. For a new task, it calls
    ``on_task`` instead. ``ready`` is set while it is subscribed.
    """

    def __init__(
        self, on_wakeup: Callable[[], None], on_task: Callable[[], None] | None = None
    ) -> None:
        self.ready = threading.Event()
        self._on_wakeup = on_wakeup
        self._on_task = on_task
        self._stopping = threading.Event()
        self._calling = threading.Lock()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the thread, unless nothing can carry messages between hosts."""
        config = get_config()
        connection: Any = connections[db_alias()]
        if config.effective_lock_backend == "redis":
            subscribe, errors = functools.partial(_redis_messages, config), _redis_errors()
        elif self._on_task and uses_postgresql(config):
            subscribe = functools.partial(wakeup_postgres.messages, _WAIT_SECONDS, self._stopping)
            errors = connection.Database.Error, OSError
        else:
            return
        self._thread = threading.Thread(
            target=self._run, args=(subscribe, errors), name="distcron-wakeup", daemon=True
        )
        self._thread.start()

    def stop(self, timeout: float = 0.0) -> None:
        """End the calls of ``on_wakeup``, and wait up to ``timeout`` seconds for the thread."""
        with self._calling:
            self._stopping.set()
        if self._thread is not None:
            self._thread.join(timeout)

    def _run(self, subscribe: Callable[[], Messages], errors: tuple[type[Exception], ...]) -> None:
        delay, failures = 0.0, 0
        while not self._stopping.wait(delay):
            try:
                for message in subscribe():
                    if self._stopping.is_set():
                        return
                    self._handle(message, is_first=delay == 0.0)
                failures = 1
            except errors as error:
                # Reset the backoff if the connection had been working.
                failures = 1 if self.ready.is_set() else failures + 1
                logger.info("wakeup_disconnected cause=%r", str(error))
            except Exception:
                # Ignore any error after a stop, because the process may have closed the connection
                # in the middle of the wait.
                if not self._stopping.is_set():
                    raise
            finally:
                self.ready.clear()
            delay = backoff_seconds(failures - 1, *_BACKOFF_SECONDS)

    def _handle(self, message: bytes | None, *, is_first: bool) -> None:
        if message == SUBSCRIBED:
            self.ready.set()
        if message is None or (message == SUBSCRIBED and is_first):
            return
        try:
            with self._calling:
                if not self._stopping.is_set():
                    (self._on_task if self._on_task and message == NEW_TASK else self._on_wakeup)()
        except Exception:
            # A failing callback must not prevent later wake-ups.
            logger.exception("wakeup_failed")


def _redis_messages(config: Config) -> Messages:
    """Yield messages until a failover, and None after each quiet wait.

    A failover needs a new subscription, because the former primary may keep the old one open.
    """
    failovers = redis_connection.failover_count()
    with get_client(config.redis_source).pubsub() as subscription:
        subscription.subscribe(_channel(config))
        while failovers == redis_connection.failover_count():
            match subscription.get_message(timeout=_WAIT_SECONDS):
                case {"type": "subscribe"}:
                    yield SUBSCRIBED
                case {"type": "message", "data": data}:
                    # The data is text if the project's client decodes responses.
                    yield NEW_TASK if data in (NEW_TASK, NEW_TASK.decode()) else ANY_CHANGE
                case _:
                    yield None


def _channel(config: Config) -> str:
    # Use the locks' hash tag. In a Cluster, the channel then works whenever the locks do, and lock
    # traffic keeps the client informed of which server has the slot.
    return f"{{{config.namespace}:lock}}-wakeup"


def _redis_errors() -> tuple[type[Exception], ...]:
    return redis.RedisError, redis_errors.RedisClusterException, OSError
