"""A run has one scheduled time, in all its attempts, in its chain and on every page."""

import json
from datetime import UTC, datetime

import pytest
from django.urls import reverse

from distcron_app import schedules
from distcron_app.models import Run
from distcron_app.queries.history.run_search import RunSearch
from distcron_app.testing import run_due, run_until
from tests.factories import make_run, make_schedule
from tests.integration.runs.public_jobs import DAY, HOUR, MINUTE, NINE, SECOND, link, recording
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.tier("ci")

REQUESTED = NINE - SECOND
FIRST, THIRD = datetime(2024, 1, 1, 9, tzinfo=UTC), datetime(2024, 1, 3, 9, tzinfo=UTC)


def times(contexts):
    return [ctx.scheduled_at for ctx in contexts]


def retry(run):
    assert ctl("retry", str(run.pk)).code == 0


@pytest.mark.parametrize("is_from_older_release", [False, True])
def test_a_manual_run_keeps_its_time_and_key_in_every_retry(is_from_older_release):
    seen = recording("pay", None, failures=3, max_attempts=3)
    run = schedules.run_now("pay")
    if is_from_older_release:
        Run.objects.update(effective_at=None)
    run_until(NINE + DAY)
    retry(run)
    run_due()
    assert times(seen) == [REQUESTED] * 4
    assert {ctx.idempotency_key for ctx in seen} == {f"{run.schedule_id}:2024-01-08T08:59:59+00:00"}


def test_a_manual_retry_keeps_the_time_of_a_run_from_an_older_release():
    seen = recording("pay", None, failures=1)
    run = schedules.run_now("pay")
    run_due()
    Run.objects.update(effective_at=None)
    run_due(HOUR)
    retry(run)
    run_due()
    assert times(seen) == [REQUESTED] * 2


def test_two_manual_runs_have_different_keys():
    seen = recording("pay", None)
    for _ in range(2):
        schedules.run_now("pay")
        run_due(SECOND)
    assert len({ctx.idempotency_key for ctx in seen}) == 2


@pytest.mark.parametrize(("event", "failures"), [("succeeded", 0), ("failed", 9)])
def test_the_chain_of_a_backfill_runs_for_each_day(event, failures):
    recording("load", failures=failures)
    report, mail = (recording(key, None, overlap="queue_all") for key in ("report", "mail"))
    link("load", "report", event)
    link("report", "mail")
    assert ctl("backfill", "load", "--from", "2024-01-01", "--to", "2024-01-03", "--yes").code == 0
    run_until(SECOND / 2)
    days = [FIRST, FIRST + DAY, THIRD]
    assert times(report) == times(mail) == [ctx.parent.scheduled_at for ctx in mail] == days


def test_a_chain_has_the_time_given_to_a_manual_run():
    recording("load")
    report = recording("report", None, failures=1, max_attempts=2)
    link("load", "report")
    ctl("run", "load", "--at", "2024-01-03T09:00:00Z")
    run_until(NINE + HOUR, only="report")
    assert times(report) == [THIRD, THIRD]


def test_a_chain_has_the_time_of_the_request_after_its_parent_was_retried():
    recording("load", None, failures=1, max_attempts=2)
    report = recording("report", None)
    link("load", "report")
    schedules.run_now("load")
    run_until(NINE + HOUR)
    assert times(report) == [REQUESTED]


def test_a_chained_run_from_an_older_release_keeps_its_inherited_time():
    recording("load")
    report = recording("report", None, failures=1)
    link("load", "report")
    run_due(NINE + MINUTE)
    Run.objects.update(effective_at=None)
    child = Run.objects.get(trigger="chain")
    assert child.scheduled_time == NINE
    retry(child)
    run_due(HOUR)
    assert times(report) == [NINE, NINE]


def test_the_start_deadline_of_a_backfills_child_begins_when_it_is_queued():
    recording("load")
    report = recording("report", None, start_deadline_seconds=60)
    link("load", "report")
    ctl("run", "load", "--at", "2024-01-03T09:00:00Z")
    run_due()
    assert times(report) == [THIRD]


def test_a_manual_retry_of_a_run_that_never_started_gets_a_new_start_deadline():
    seen = recording("pay", start_deadline_seconds=60)
    times_of_run = {"scheduled_at": THIRD, "due_at": THIRD, "finished_at": THIRD}
    retry(make_run(schedules.get("pay"), "cancelled", **times_of_run))
    run_due()
    assert times(seen) == [THIRD]


class TestPages:
    @pytest.fixture
    def retried(self):
        recording("close", failures=1)
        (run,) = run_due(NINE)
        run_due(NINE + 5 * HOUR)
        retry(run)
        run_due()
        return run

    @pytest.mark.parametrize(
        ("period", "count"),
        [
            ({"since": "2024-01-08T08:00:00Z", "until": "2024-01-08T10:00:00Z"}, 1),
            ({"until": "2024-01-08T09:00:00Z"}, 1),
            ({"since": "2024-01-08T13:00:00Z"}, 1),
            ({"since": "2024-01-08T10:00:00Z", "until": "2024-01-08T13:00:00Z"}, 0),
            ({"until": "2024-01-08T08:59:00Z"}, 0),
        ],
    )
    def test_a_retried_run_is_found_when_it_was_scheduled_and_when_it_was_retried(
        self, admin_client, retried, period, count
    ):
        page = admin_client.get(reverse("distcron:runs"), period)
        assert len(page.context["page"].rows) == count
        export = admin_client.get(reverse("distcron:runs_json"), period)
        assert len(json.loads(b"".join(export.streaming_content))["runs"]) == count

    def test_lists_show_the_scheduled_time(self, admin_client, retried):
        for url in (reverse("distcron:runs"), retried.schedule.get_absolute_url()):
            rows = admin_client.get(url).text.partition("dc-table--runs")[2]
            assert 'datetime="2024-01-08T09:00:00' in rows

    def test_json_adds_the_time_of_a_manual_run_under_its_own_key(self):
        recording("pay", None)
        run = ctl("show", str(schedules.run_now("pay").pk), "--json").data["run"]
        assert (run["scheduled_at"], run["scheduled_time"]) == (None, "2024-01-08T08:59:59Z")

    def test_paging_through_a_period_returns_each_run_once_in_order(self):
        schedule, inside = make_schedule(), []
        for number in range(12):
            at, later = FIRST + number * MINUTE, THIRD + number * MINUTE
            values = [
                {"scheduled_at": at, "due_at": at},
                {"scheduled_at": at, "due_at": later},
                {"effective_at": at, "due_at": later},
                {"effective_at": at, "due_at": FIRST - DAY},
            ][number % 4]
            inside.append(make_run(schedule, **values))
            make_run(schedule, due_at=FIRST + DAY)
        expected = sorted(inside, key=lambda run: (run.due_at, run.pk), reverse=True)
        search = RunSearch(since=FIRST, until=FIRST + HOUR)
        assert list(search.matching()) == expected
        pages = [search.page(size=2)]
        while pages[-1].older:
            pages.append(search.page(before=pages[-1].older, size=2))
        assert [run for page in pages for run in page.rows] == expected
        assert search.page(after=expected[5].pk, size=2).rows == expected[3:5]
        assert search.page(is_last=True, size=2).rows == expected[-2:]
        assert search.count_newer(expected[7].pk) == 7
