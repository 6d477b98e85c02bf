"""The Celery task that executes dispatched runs.

``app.autodiscover_tasks()`` finds it. Huey, Procrastinate and Dramatiq also import ``tasks`` from
every installed app, so this module must be importable without Celery.
"""

import logging
import os
import random
import threading
from typing import Any

from django.db import DatabaseError, InterfaceError

from distcron_app.conf import get_config
from distcron_app.errors import NotYet
from distcron_app.platforms import IS_POSIX
from distcron_app.runtime.lazy import preload
from distcron_app.scheduler.celery.broker import TASK_NAME, Sender
from distcron_app.scheduler.celery.consumer import Consumer

__all__: list[str] = []

logger = logging.getLogger("distcron.consumer")

_DATABASE_RETRY_SECONDS = 5.0
# If deployments share a Celery queue, a worker can receive another deployment's message. It puts
# the message back with the short delay this many times, and with the long delay after that.
_QUICK_RETURNS, _QUICK_SECONDS, _SLOW_SECONDS = 20, 0.1, 2.0
_SHARED_QUEUE_FIX = "Give each deployment its own broker or queue."
_WINDOWS_FIX = "Celery does not support Windows. Empty CELERY_QUEUES to let the node run the jobs."

_lock = threading.Lock()
# The consumer of each process, by process id, because each fork registers as a separate node.
_consumers: dict[int, Consumer] = {}


def _execute(task: Any, run_id: int, owner_token: str) -> str:
    """Execute a run and return its state, or "" for a duplicate or outdated message."""
    sender = Sender.from_headers(task.request.headers)
    try:
        consumer = _get_consumer()
        if state := consumer.execute(run_id, owner_token, sender):
            return state
        is_foreign = consumer.is_foreign(run_id, owner_token, sender)
    except NotYet as error:
        return _retry(task, error, error.seconds)
    except (DatabaseError, InterfaceError) as error:
        return _retry(task, error, _DATABASE_RETRY_SECONDS)
    return "" if is_foreign is False else _return(task, run_id, is_certain=bool(is_foreign))


def _return(task: Any, run_id: int, *, is_certain: bool) -> str:
    """Requeue a message that may belong to another deployment using the same queue.

    ``is_certain`` says whether that is known. After a limited number of tries, the message is
    dropped and "" is returned.
    """
    returns = task.request.retries
    queue = _bound_queue(task) or (task.request.delivery_info or {}).get("routing_key")
    if is_certain and returns % _QUICK_RETURNS == 0:
        logger.warning("foreign_message run=%s queue=%s fix=%s", run_id, queue, _SHARED_QUEUE_FIX)
    is_quick = returns < _QUICK_RETURNS
    if is_quick or is_certain:
        seconds = _QUICK_SECONDS if is_quick else _SLOW_SECONDS
        _retry(task, NotYet(run_id, "it is not this deployment's run", seconds), seconds)
    logger.warning("unknown_message_dropped run=%s queue=%s", run_id, queue)
    return ""


def _retry(task: Any, error: Exception, seconds: float) -> str:
    # Stop retrying after CELERY_RESEND_SECONDS, when a node sends a new message. Retrying this one
    # too would let copies pile up.
    if task.request.retries * seconds >= get_config().celery_resend_seconds:
        return ""
    # Randomize the delay. A fixed one can fall in step with the workers' polling, so that the
    # message reaches the same worker every time.
    countdown = seconds * random.uniform(0.5, 1.5)  # noqa: S311
    if queue := _bound_queue(task):
        # An exchange routed this message, so the retry may use Celery's delayed delivery for quorum
        # queues. That counts whole seconds, so wait at least one. It would also use the routing key
        # of the default queue, so the queue is passed explicitly.
        countdown = max(countdown, 1)
    raise task.retry(exc=error, countdown=countdown, queue=queue) from error


def _bound_queue(task: Any) -> str | None:
    """Return the message's queue if an exchange routed it.

    Otherwise return None, because Celery can work out the queue itself.
    """
    delivery = task.request.delivery_info or {}
    if not (exchange := delivery.get("exchange")):
        return None
    # Match only the end of the routing key, and accept any exchange. Delayed delivery puts the
    # delay in front of the key, and uses an exchange of its own.
    key = f".{delivery.get('routing_key')}"
    matches = [
        (queue.exchange.name == exchange, len(queue.routing_key), str(name))
        for name, queue in task.app.amqp.queues.consume_from.items()
        if queue.exchange is not None and key.endswith(f".{queue.routing_key}")
    ]
    return max(matches)[-1] if matches else None


def _is_prefork_child() -> bool:
    from billiard.process import current_process

    return IS_POSIX and "PoolWorker" in current_process().name


def _get_consumer() -> Consumer:
    with _lock:
        consumer = _consumers.get(os.getpid())
        if consumer is None:
            if not IS_POSIX:
                logger.warning("unsupported_platform fix=%s", _WINDOWS_FIX)
            consumer = Consumer(is_prefork=_is_prefork_child())
            consumer.start()
            _consumers[os.getpid()] = consumer
        return consumer


def _stop_consumer(**_kwargs: object) -> None:
    """Deregister this process, so that other nodes need not wait for its lease to expire."""
    consumer = _consumers.pop(os.getpid(), None)
    if consumer is not None:
        consumer.stop()


try:
    from celery import shared_task, signals
except ImportError:
    pass  # Celery is optional. A system check reports its absence if CELERY_QUEUES needs it.
else:
    execute = shared_task(name=TASK_NAME, bind=True, ignore_result=True, max_retries=None)(_execute)
    signals.worker_init.connect(preload)
    signals.worker_process_shutdown.connect(_stop_consumer)
    signals.worker_shutdown.connect(_stop_consumer)
    __all__ += ["execute"]
