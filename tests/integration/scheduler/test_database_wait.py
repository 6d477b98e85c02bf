"""A woken node waits for its database. A host test cuts a real connection."""

from uuid import uuid4

import pytest
from django.db import OperationalError, ProgrammingError, connection

from distcron_app.scheduler.liveness.health import wait_for_database
from tests.clock import ManualClock

pytestmark = pytest.mark.django_db(transaction=True)


class SkippingClock(ManualClock):
    seconds = 0

    def wait(self, event, seconds):
        self.seconds += seconds


def wait(clock):
    """Return the number of polls and the logged events."""
    events, polls = [], []
    wait_for_database(
        uuid4(), clock, log=lambda event, **_: events.append(event), on_poll=lambda: polls.append(1)
    )
    return len(polls), events


@pytest.mark.parametrize(
    ("error", "seconds", "expected"),
    [
        (OperationalError, 0, (0, [])),
        (OperationalError, 46, (46, ["database_away", "database_back"])),
        (OperationalError, 600, (60, ["database_away"])),
        (ProgrammingError, 600, (0, [])),
    ],
)
def test_it_waits_for_up_to_a_minute_if_that_can_help(error, seconds, expected):
    clock = SkippingClock()

    def refuse(execute, *arguments):
        if clock.seconds < seconds:
            raise error("refused")
        return execute(*arguments)

    with connection.execute_wrapper(refuse):
        assert wait(clock) == expected


@pytest.mark.databases("postgresql")
def test_it_reconnects_if_the_server_is_read_only():
    with connection.cursor() as cursor:
        cursor.execute("SET default_transaction_read_only = on")
    assert wait(SkippingClock()) == (1, ["database_away", "database_back"])
