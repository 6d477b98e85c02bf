"""Saving the schedule form keeps each value that its input could show only in part."""

from datetime import UTC, datetime, timedelta

import pytest

from distcron_app import schedules
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.testing import run_due
from tests.factories import make_schedule
from tests.integration.admin.form_data import inputs
from tests.integration.admin.schedule_pages import url

pytestmark = pytest.mark.django_db

EXACT = datetime(2090, 1, 1, 3, 4, 5, 678_901, tzinfo=UTC)
# The second 01:30 of that night.
REPEATED = datetime(2090, 11, 5, 6, 30, tzinfo=UTC)
NEW_YORK = {"timezone": "America/New_York"}
ONCE = {"kind": "once", "cron": ""}


def save(client, schedule, **values):
    shown = inputs(client.get(url(schedule)).text)
    # Browsers send line breaks as CR LF.
    sent = {name: [each.replace("\n", "\r\n") for each in shown[name]] for name in shown}
    answer = client.post(url(schedule), sent | values)
    assert answer.status_code == 302, answer.context["errors"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "values",
    [
        ONCE | {"run_at": EXACT},
        ONCE | NEW_YORK | {"run_at": REPEATED},
        NEW_YORK | {"starts_at": REPEATED},
        {"starts_at": EXACT, "ends_at": EXACT + timedelta(days=9), "max_runs": 4},
        {"ends_at": EXACT.replace(hour=23, minute=59, second=59), "timezone": "UTC"},
        {"kind": "interval", "cron": "", "interval_seconds": 60, "interval_anchor": EXACT},
        {"cron": "0 2 * * *\n0 3 * * 1", "retry_on": "builtins.OSError\nbuiltins.KeyError"},
        {"name": " Close ", "notes": "one\ntwo\n"},
    ],
)
def test_it_changes_nothing(admin_client, values):
    schedule = make_schedule(**values)
    before = Schedule.objects.values().get()
    save(admin_client, schedule)
    assert (Schedule.objects.values().get(), AuditEntry.objects.count()) == (before, 0)


def test_an_edited_time_is_saved(admin_client):
    schedule = make_schedule(**ONCE, run_at=EXACT, timezone="UTC")
    save(admin_client, schedule, run_at="2090-01-01T03:04:06")
    assert Schedule.objects.get().run_at == EXACT.replace(second=6, microsecond=0)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("values", "changes"), [({}, 0), ({"notes": "done"}, 1)])
def test_a_finished_one_off_does_not_run_again(admin_client, values, changes):
    schedule = schedules.run_once("project.demo.heartbeat", timedelta(0))
    run_due()
    save(admin_client, schedule, **values)
    run_due()
    assert (Schedule.objects.get().state, Run.objects.count()) == ("exhausted", 1)
    assert AuditEntry.objects.filter(via="admin").count() == changes


def test_the_checkbox_keeps_or_clears_fail_on_logged_error(admin_client):
    schedule = make_schedule(fail_on_logged_error=True)
    for omitted, expected in ((set(), True), ({"fail_on_logged_error"}, False)):
        data = inputs(admin_client.get(url(schedule)).text)
        data = {key: data[key] for key in data.keys() - omitted}
        assert admin_client.post(url(schedule), data).status_code == 302
        schedule.refresh_from_db()
        assert schedule.fail_on_logged_error is expected
