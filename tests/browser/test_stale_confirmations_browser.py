"""Confirmations in a real Chromium, after their subject has changed, and again after Back."""

import pytest

from tests.integration.lock_rows import redis_locks
from tests.integration.views.stale_pages import CASES

pytestmark = pytest.mark.django_db(transaction=True)


def confirm(page, case):
    for name, value in ({"reason": "Test"} | case.fields).items():
        page.locator(f"input[name={name}]").fill(value)
    with page.expect_navigation():
        page.locator("input[name=reason]").press("Enter")


@pytest.mark.parametrize("prepare", CASES)
def test_a_stale_page_asks_again_and_a_reload_repeats_nothing(sign_in, problems, prepare):
    with redis_locks() as namespace:
        case, page = prepare(namespace), sign_in().new_page()
        page.goto(case.url)
        case.change()

        confirm(page, case)
        assert "nothing was changed" in page.locator("#outdated").inner_text()
        assert page.locator("input[name=reason]").input_value() == "Test"
        assert case.count() == 0
        problems[:] = [each for each in problems if "409" not in each]

        confirm(page, case)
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
        confirm(page, case)
        assert page.locator("#outdated").count() == 0
        assert case.count() == 1
