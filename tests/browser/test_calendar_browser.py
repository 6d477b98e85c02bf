"""Importing and editing a holiday calendar in Chromium."""

import pytest
from django.urls import reverse
from playwright.sync_api import expect

from distcron_app.models import CalendarEntry
from tests.browser.conftest import inspect

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.mark.parametrize(("locale", "width"), [("en", 1280), ("id", 390)])
def test_import_a_country_and_add_a_day(sign_in, locale, width):
    page = sign_in(locale=locale, viewport={"width": width, "height": 900}).new_page()
    page.goto(reverse("admin:distcron_calendar_add"))
    page.fill("#id_name", "Indonesia")
    page.fill("#id_country", "ID")
    page.fill("#id_years", "4")
    page.click("[name=_continue]")
    toggle = page.locator("[data-select-all]").first
    toggle.wait_for()
    page.wait_for_load_state()  # the toggle needs its script
    toggle.uncheck()
    expect(page.locator("[name=events]:checked")).to_have_count(0)
    toggle.check()
    assert inspect(page, ".distcron-import") == []
    page.click(".distcron-main")
    page.locator("#days").wait_for()
    page.wait_for_load_state()
    assert inspect(page, "#days") == []
    imported = CalendarEntry.objects.count()
    page.locator(".dynamic-entries:not(.has_original) .field-first input").first.fill("2099-02-03")
    page.click("[name=_save]")
    page.locator("#result_list", has_text="2099-02-03").wait_for()
    assert CalendarEntry.objects.count() == imported + 1
