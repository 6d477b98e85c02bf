"""The forms say what a choice replaces or skips while the user types."""

from typing import Any

import pytest
from django.urls import reverse
from playwright.sync_api import expect

from tests.browser.conftest import SignIn
from tests.factories import make_schedule

pytestmark = pytest.mark.django_db(transaction=True)


def test_recipients_name_whom_they_replace(sign_in: SignIn, settings: Any) -> None:
    settings.DISTCRON = settings.DISTCRON | {"NOTIFY": ["ops@example.com"]}
    page = sign_in().new_page()
    page.goto(reverse("admin:distcron_schedule_change", args=[make_schedule(notify="nobody").pk]))
    note = page.locator('[data-part="notify"]')

    page.fill("#id_notify", "siti@example.com")
    expect(note).to_contain_text("siti@example.com instead of ops@example.com")
    page.fill("#id_notify", "siti@example.com ops@example.com")
    expect(note).to_be_hidden()


@pytest.mark.parametrize("is_admin", [True, False])
def test_the_end_of_a_pause_names_the_next_run(sign_in: SignIn, is_admin: bool) -> None:
    pk = make_schedule(cron="0 7 * * *").pk
    admin_url = f"{reverse('admin:distcron_schedule_act', args=['pause'])}?ids={pk}"
    page = sign_in().new_page()
    page.goto(admin_url if is_admin else reverse("distcron:pause", args=[pk]))
    note = page.locator("[data-pause-end]")
    expect(note).to_be_hidden()

    page.fill("[name=until_date]", "2090-01-04")
    expect(note).to_have_text("The first run after the pause is on Wed 4 Jan 2090 07:00 WIB.")
    page.fill("[name=until_time]", "07:00")
    expect(note).to_contain_text("earlier. The first run after the pause is on Thu 5 Jan")
    expect(note).to_be_visible()
