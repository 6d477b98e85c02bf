"""Repeat the workloads on a running node, and measure the node after each round."""

import contextlib
import os
import time

import psutil
from django.db import connection
from post_office import mail

from distcron_app.models import Run, Schedule
from distcron_app.operations.runs import run_now


def queue_mail():
    for name in ("ana", "budi"):
        mail.send(f"{name}@example.com", "shop@example.com", subject="Receipt", message="Thanks")


def play(keys, node_pid):
    if "mail_queue" in keys:
        queue_mail()
    for schedule in Schedule.objects.filter(key__in=keys):
        run_now(schedule, actor="tests", via="cli")
    while Run.objects.filter(state__in=Run.OPEN_STATES).exists():
        time.sleep(0.05)
    return measure(psutil.Process(node_pid))


def measure(node):
    """Return the node's totals, and the descriptors and threads of each of its processes."""
    processes = [node, *node.children(recursive=True)]
    with connection.cursor() as cursor:
        cursor.execute("SELECT FROM pg_stat_activity WHERE datname = current_database()")
        usage = {"connections": cursor.rowcount}
    usage |= {"processes": len(processes), "temporary files": len(os.listdir(os.environ["TMPDIR"]))}
    for process in processes:
        with contextlib.suppress(psutil.Error):  # it is exiting
            usage[f"descriptors of {process.pid}"] = process.num_fds()
            usage[f"threads of {process.pid}"] = process.num_threads()
    return usage
