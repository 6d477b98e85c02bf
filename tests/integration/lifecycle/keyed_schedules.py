"""Schedules and runs with a concurrency key, and their job."""

from typing import Any

from distcron_app import job, lifecycle
from distcron_app.models import Node, Run, Schedule
from tests.factories import make_run
from tests.integration.lifecycle.fixtures import decide_portably, due_schedule

KEY = "invoices-{customer}"


@job(name="tests.bill")
def bill(customer: str = "acme", token: str = "") -> str:
    """Do nothing for a customer."""
    return customer


def make_due_for(customer: str = "acme", **values: Any) -> Schedule:
    """Return a due schedule whose concurrency key is the customer's."""
    defaults = {"job": "tests.bill", "arguments": {"customer": customer}, "concurrency_key": KEY}
    return due_schedule(**defaults | values)


def claim(node: Node, *schedules: Schedule) -> lifecycle.Claimed:
    return lifecycle.claim([decide_portably(schedule) for schedule in schedules], node.pk)


def run_of(schedule: Schedule) -> Run:
    return Run.objects.get(schedule=schedule, scheduled_at=schedule.next_run_at)


def occupy(schedule: Schedule, state: str = "running", **values: Any) -> Run:
    active = {"attempt": 1} if state == "running" else {}
    return make_run(
        schedule=schedule, state=state, concurrency_key=schedule.scope(), **active | values
    )
