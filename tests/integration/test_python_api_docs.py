"""Execute the guide "Managing schedules from Python". ``tests/hosts`` runs its customer model."""

from datetime import UTC, datetime, timedelta

import pytest

from distcron_app import schedules
from distcron_app.testing import frozen_clock, run_until
from tests.code import Code
from tests.docs import example, schedulerctl_calls
from tests.factories import make_schedule
from tests.integration.schedulerctl import ctl

PAGE = "docs/how-to/python-api.md"


@pytest.mark.tier("ci")
def test_schedule_is_created_changed_and_deleted(db, monkeypatch):
    Code(monkeypatch)
    exec(example(PAGE, "shop/jobs.py"), {"__name__": "shop.jobs"})

    with frozen_clock(datetime(2027, 1, 4, tzinfo=UTC)):
        exec(example(PAGE, "In a view, a job or the shell"), {})
        (run,) = run_until(timedelta(days=1), only="digest-42")
        assert (run.scheduled_at.hour, run.result) == (1, "sent to customer 42")

        exec(example(PAGE, "Other operations"), {})
        (run,) = run_until(timedelta(days=3), only="welcome-43")
        assert run.result == "sent to customer 43"


def test_tag_pauses_one_customer(db):
    for number in (42, 420):
        make_schedule(f"digest-{number}", tags=f"customer-{number}")
    (call,) = schedulerctl_calls(PAGE)
    assert ctl(*call, "--yes").code == 0
    assert [schedules.get(f"digest-{n}").state for n in (42, 420)] == ["paused", "active"]
