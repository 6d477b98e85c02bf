"""Rows and pipes of sleeping nodes."""

import contextlib
import os
from datetime import timedelta

from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import nodes
from distcron_app.locks.wakeup_pipes import PipeListener
from distcron_app.models import Node
from tests.factories import make_node

HOUR = timedelta(hours=1)


def make_sleeper(duration=HOUR, **values):
    node = make_node(get_config().label, **values)
    assert nodes.fall_asleep(get_config(), node.pk, until=database_now() + duration)
    Node.objects.filter(pk=node.pk).update(heartbeat_at=database_now() - HOUR)
    return Node.objects.get(pk=node.pk)


@contextlib.contextmanager
def held_pipe(node_id=None):
    """Hold a pipe as a sleeping node's parent does."""
    with contextlib.closing(PipeListener(lambda: None)) as listener:
        listener.start(node_id)
        listener.stop()
        yield listener


def kill(node):
    """Leave the pipe of a killed process, and return the node."""
    with held_pipe(node.pk) as listener:
        path = listener.path
    os.mkfifo(path)
    return node
