"""Create, pause and resume a schedule in Indonesian."""

import pytest
from django.urls import reverse
from playwright.sync_api import Page, expect

from distcron_app.models import Schedule
from tests.browser.conftest import SignIn
from tests.integration.visible_text import english_in

pytestmark = pytest.mark.django_db(transaction=True)


# Job descriptions come from docstrings and are not translated.
WITHOUT_JOBS = """() => {
  const copy = document.documentElement.cloneNode(true);
  for (const jobs of copy.querySelectorAll("#id_job_found, #id_job_chosen")) jobs.remove();
  return copy.outerHTML;
}"""


def english_on(page: Page) -> set[str]:
    return english_in(page.evaluate(WITHOUT_JOBS))


def press(page: Page, name: str) -> None:
    """Press the button with the keyboard, and read the page that follows."""
    page.get_by_role("button", name=name, exact=True).focus()
    with page.expect_navigation():
        page.keyboard.press("Enter")
    assert english_on(page) == set()


def test_schedule_is_created_paused_and_resumed_in_indonesian(sign_in: SignIn) -> None:
    """No page has English text, and dates and numbers use Indonesian formats."""
    page = sign_in(locale="id").new_page()
    page.goto(reverse("admin:distcron_schedule_add"))
    page.keyboard.type("Laporan pagi")
    page.locator("#id_job").focus()
    page.keyboard.type("heartbeat")
    page.keyboard.press("Tab")
    page.get_by_role("radio", name="Mingguan", exact=True).focus()
    page.keyboard.press("Space")
    for day in ("Sen", "Sel", "Rab", "Kam", "Jum"):
        page.get_by_role("checkbox", name=day, exact=True).check()
    page.fill("#id_plain_at", "09:00")
    expect(page.locator("[data-distcron-preview]")).to_contain_text("Pukul 09:00, Senin s.d. Jumat")
    assert english_on(page) == set()
    press(page, "Simpan")
    expect(page.locator(".success")).to_be_visible()

    schedule = Schedule.objects.get()
    page.goto(schedule.get_absolute_url())
    page.get_by_role("link", name="Jeda…").click()
    page.get_by_label("Alasan").fill("Libur")
    page.get_by_label("Sampai").fill("2090-08-17")
    page.get_by_label("Jam (opsional)").fill("08:30")
    press(page, "Jeda")
    paused = page.locator(".dc-verdict")
    expect(paused).to_contain_text("Dijeda oleh ratna")
    expect(paused).to_contain_text("17 Agu 2090")

    page.get_by_role("link", name="Lanjutkan…").click()
    page.locator("#id_missed").select_option("misfire")
    press(page, "Lanjutkan")
    expect(paused).to_contain_text("Pukul 09:00")
    for path in (schedule.get_absolute_url(), "/cron/schedules/", "/cron/runs/"):
        page.goto(path)
        assert english_on(page) == set(), path
