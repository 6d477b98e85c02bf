"""Chaining a schedule from its own form, in Chromium."""

import pytest
from django.urls import reverse
from playwright.sync_api import expect

from distcron_app.models import ChainLink, Schedule
from tests.browser.conftest import SignIn, inspect
from tests.factories import make_schedule

pytestmark = pytest.mark.django_db(transaction=True)

ADD = "admin:distcron_schedule_add"


@pytest.mark.parametrize("has_script", [True, False])
def test_a_schedule_is_chained_by_its_parents_name(sign_in: SignIn, has_script: bool) -> None:
    Schedule.objects.bulk_create(Schedule(key=f"a{n}", name="Archive") for n in range(150))
    make_schedule("orders", name="Nightly order import")
    page = sign_in(java_script_enabled=has_script).new_page()
    page.goto(reverse(ADD))
    page.fill("#id_name", "Export")
    page.locator("select[name=job]").select_option("project.demo.heartbeat", force=True)
    expect(page.locator(".dc-no-search")).to_be_visible(visible=not has_script)
    parent = page.get_by_label("Runs after")
    expect(parent).to_be_hidden()
    page.get_by_label("Manual or chained").check()
    if has_script:
        preview = page.locator("[data-distcron-preview]")
        expect(preview).to_contain_text("Only manually")
        parent.fill("order imp")
        suggested = page.locator("#distcron-parents option").first
        expect(suggested).to_have_attribute("value", "Nightly order import (orders)")
    parent.fill("Nightly order import")
    page.get_by_label("Outcome", exact=True).select_option("failed")
    if has_script:
        expect(preview).to_contain_text("After Nightly order import fails")
        assert inspect(page, ".distcron-when") == []
    with page.expect_navigation():
        page.locator(".submit-row [name=_continue]").press("Enter")
    assert ChainLink.objects.get().natural_key() == ("orders", "failed", "export")

    # A stored link stays in view, so that it is not overlooked beside other timing.
    page.get_by_label("Daily", exact=True).check()
    expect(parent).to_be_visible()
    expect(parent).to_have_value("Nightly order import (orders)")
