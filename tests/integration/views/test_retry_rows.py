"""How the pages and commands show a run that is, or was, retried."""

import re
from datetime import timedelta

import pytest
from django.test import Client
from django.utils.html import strip_tags

from distcron_app.database.instants import database_now
from distcron_app.models import Run
from tests.factories import make_past_run, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


def retried(state: str, attempt: int, *, has_started: bool) -> Run:
    """Return a run whose latest retry has started, or is due in a minute."""
    now = database_now()
    first = now - timedelta(minutes=4)
    start = now - timedelta(seconds=20)
    return make_past_run(
        make_schedule("close"),
        state,
        attempt=attempt,
        scheduled_at=first,
        first_started_at=first,
        due_at=start - timedelta(seconds=2) if has_started else now + timedelta(seconds=65),
        claimed_at=start,
        started_at=start,
        finished_at=None if state in Run.OPEN_STATES else start + timedelta(seconds=7),
    )


def list_texts(client: Client, run: Run) -> list[str]:
    """Return the text of each list that has the run, the dashboard's first."""
    paths = ("/cron/runs/", run.schedule.get_absolute_url(), "/admin/distcron/run/")
    bodies = (re.search(r"<tbody>.*?</tbody>", client.get(path).text, re.DOTALL) for path in paths)
    return [*(strip_tags(body[0]) for body in bodies), ctl("runs").out, ctl("show", "close").out]


@pytest.mark.parametrize("state", ["queued", "claimed", "cancelled"])
def test_a_retry_that_has_not_started_has_no_delay_or_duration(
    admin_client: Client, state: str
) -> None:
    run = retried(state, 1, has_started=False)
    assert (run.lag_seconds, run.duration_seconds) == (None, None)
    texts = [*list_texts(admin_client, run), admin_client.get(run.get_absolute_url()).text]
    assert [text for text in texts if "−" in text or "7.0 s" in text] == []
    assert "start delay" not in ctl("show", str(run.pk)).out
    assert ("due" in texts[0]) == (state != "cancelled")


@pytest.mark.parametrize(
    ("state", "attempt", "expected"),
    [
        ("queued", 0, []),
        ("succeeded", 1, []),
        ("queued", 1, ["attempt 2"]),
        ("claimed", 1, ["attempt 2"]),
        ("running", 2, ["attempt 2"]),
        ("succeeded", 3, ["attempt 3"]),
    ],
)
def test_a_row_shows_its_attempt_unless_it_is_the_first(
    admin_client: Client, state: str, attempt: int, expected: list[str]
) -> None:
    run = retried(state, attempt, has_started=state in ("running", "succeeded"))
    for text in list_texts(admin_client, run):
        assert re.findall(r"attempt \d", text) == expected


def test_a_finished_retry_shows_its_delay_but_not_its_due_time(admin_client: Client) -> None:
    row = list_texts(admin_client, retried("succeeded", 3, has_started=True))[0]
    assert "2.0 s" in row
    assert "due" not in row
