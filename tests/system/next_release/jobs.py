"""A job that other nodes do not know, and project code that can block its node."""

import logging
import os
import threading
from datetime import timedelta

from django.dispatch import receiver

from distcron_app import JobContext, job, schedules, signals
from distcron_app.models import Schedule
from tests.services import wait_for
from tests.system.app.jobs import traced


@job(name="tests.system.app.added")
def added(context: JobContext) -> str:
    with traced(context):
        return "added"


@job(name="tests.system.app.step")
def step(page: int) -> None:
    """Schedule the next page. Odd pages keep running until a node has decided on it."""
    if page < 5:
        schedules.run_once(step, timedelta(0), key="steps", arguments={"page": page + 1})
    if page % 2:
        wait_for(Schedule.objects.filter(key="steps", state="exhausted").exists, 30, "the claim")


@receiver(signals.run_finished)
def block_the_loop(**_):
    if os.environ.get("DISTCRON_SYSTEM_BLOCK_LOOP"):
        threading.Event().wait()


class BlockedHandler(logging.Handler):
    def emit(self, record):
        threading.Event().wait()


if os.environ.get("DISTCRON_SYSTEM_BLOCK_LOGGING"):
    logging.getLogger("distcron.jobs").addHandler(BlockedHandler())
