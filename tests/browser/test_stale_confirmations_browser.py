"""Confirmations in a real Chromium, after their subject has changed, and again after Back."""

import pytest

from distcron_app.models import Backfill, Run
from tests.factories import make_past_run, make_run, make_schedule
from tests.integration.lock_rows import redis_locks
from tests.integration.views.backfills import make_daily, start_backfill
from tests.integration.views.stale_pages import CASES, PREVIEW_CASES, url

pytestmark = pytest.mark.django_db(transaction=True)

PREVIEW_BUTTON = "button[name=expected], button[name=agreed]"


def confirm(page, **fields):
    for name, value in ({"reason": "Test"} | fields).items():
        field = page.locator(f"input[name={name}]")
        field.check() if value == "on" else field.fill(value)
    with page.expect_navigation():
        page.locator("input[name=reason]").press("Enter")


def confirm_preview(page):
    with page.expect_navigation():
        page.locator(PREVIEW_BUTTON).click()


@pytest.mark.parametrize("prepare", CASES)
def test_a_stale_page_asks_again_and_a_reload_repeats_nothing(sign_in, problems, prepare):
    with redis_locks() as namespace:
        case, page = prepare(namespace), sign_in().new_page()
        page.goto(case.url)
        case.change()

        confirm(page, **case.fields)
        assert "changed nothing" in page.locator("#outdated").inner_text()
        assert page.locator("input[name=reason]").input_value() == "Test"
        assert case.count() == 0
        problems[:] = [each for each in problems if "409" not in each]

        confirm(page, **case.fields)
        page.reload()
        assert page.locator("#outdated").count() == 0
        assert case.count() == 1


@pytest.mark.parametrize("prepare", CASES)
def test_back_shows_the_current_subject_and_confirms_only_that(sign_in, prepare):
    with redis_locks() as namespace:
        case, page = prepare(namespace), sign_in().new_page()
        page.goto(case.url)
        shown = page.locator("input[name=shown]").input_value()
        page.goto("/cron/audit/")
        case.change()

        page.go_back()
        assert page.locator("input[name=shown]").input_value() != shown
        confirm(page, **case.fields)
        assert page.locator("#outdated").count() == 0
        assert case.count() == 1


@pytest.mark.parametrize("prepare", PREVIEW_CASES)
def test_a_stale_preview_asks_again_and_a_reload_repeats_nothing(sign_in, problems, prepare):
    case, page = prepare(""), sign_in().new_page()
    page.goto(case.url)
    confirm(page, **case.fields)
    case.change()

    confirm_preview(page)
    assert "changed nothing" in page.locator("#outdated").inner_text()
    assert case.count() == 0

    confirm(page)
    confirm_preview(page)
    page.reload()
    assert case.count() == 1
    problems[:] = [each for each in problems if "409" not in each]


@pytest.mark.parametrize("prepare", PREVIEW_CASES)
def test_back_from_a_preview_and_a_double_click_act_once(sign_in, prepare):
    case, page = prepare(""), sign_in().new_page()
    page.goto(case.url)
    confirm(page, **case.fields)
    case.change()

    page.go_back()
    confirm(page, **case.fields)
    with page.expect_navigation():
        page.locator(PREVIEW_BUTTON).dblclick()
    assert case.count() == 1


@pytest.mark.parametrize("name", ["retry_matching", "retry_job_failures"])
def test_a_stale_bulk_retry_spares_a_later_failure(sign_in, name):
    schedule, page = make_schedule(overlap="allow"), sign_in().new_page()
    shown = make_past_run(schedule, "failed", fingerprint="KeyError in shop.close")
    page.goto(url(name, query=f"?job={schedule.job}&failure=KeyError+in+shop.close"))
    make_past_run(schedule, "failed", fingerprint="KeyError in shop.close")

    confirm(page)
    page.reload()
    page.go_back()
    assert list(Run.objects.open()) == [shown]


def test_a_stale_bulk_cancellation_spares_what_has_started_or_arrived(sign_in):
    schedule, page = make_schedule(overlap="allow"), sign_in().new_page()
    started, waiting = (make_run(schedule, "queued") for _number in range(2))
    page.goto(url("cancel_matching", query="?state=queued"))
    Run.objects.filter(pk=started.pk).update(state="running", owner_token="a" * 32, attempt=1)
    later = make_run(schedule, "queued")

    confirm(page)
    page.get_by_text("Started in the meantime.").wait_for()
    states = dict(Run.objects.filter(cancel_requested_at=None).values_list("pk", "state"))
    assert (states[started.pk], states[later.pk]) == ("running", "queued")
    assert Run.objects.get(pk=waiting.pk).state == "cancelled"

    page.go_back()
    page.get_by_role("heading", name="Cancel runs: 1 run").wait_for()


def test_cancelling_a_backfill_that_has_ended_changes_nothing(sign_in, problems):
    backfill, page = start_backfill(make_daily()), sign_in().new_page()
    page.goto(url("cancel_backfill", backfill.pk))
    Run.objects.update(state="succeeded")
    Backfill.objects.update(state="done")

    confirm(page)
    page.get_by_text("it has ended, so nothing was cancelled").wait_for()
    problems[:] = [each for each in problems if "409" not in each]
    assert Backfill.objects.get().state == "done"
