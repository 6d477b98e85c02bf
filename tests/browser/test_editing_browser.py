"""Back, reloading and a second editor on each form of the admin, in Chromium."""

from datetime import date

import pytest
from django.contrib.admin import site
from django.contrib.auth.models import User
from django.urls import reverse
from playwright.sync_api import Page, expect

from distcron_app.models import ApiToken, Calendar, ChainLink, Schedule
from distcron_app.operations.tokens import create_token, revoke_token
from tests.browser.conftest import inspect
from tests.factories import make_schedule

pytestmark = pytest.mark.django_db(transaction=True)


def open_form(context, row) -> Page:
    page = context.new_page()
    page.goto(reverse(f"admin:distcron_{row._meta.model_name}_change", args=[row.pk]))
    return page


def save(page: Page) -> None:
    with page.expect_navigation():
        page.click(".submit-row [name=_save]")


def open_deletion(page: Page, row, is_selection: bool) -> None:
    prefix = f"admin:distcron_{row._meta.model_name}"
    if not is_selection:
        page.goto(reverse(f"{prefix}_delete", args=[row.pk]))
        return
    page.goto(reverse(f"{prefix}_changelist"))
    page.check("#action-toggle")
    page.select_option("[name=action]", "delete_selected")
    with page.expect_navigation():
        page.click("[name=index]")


def confirm_deletion(page: Page) -> None:
    with page.expect_navigation():
        page.click("#content [type=submit]")


@pytest.mark.parametrize("has_script", [True, False])
def test_back_shows_the_schedule_that_another_editor_saved(sign_in, has_script):
    schedule, context = make_schedule(cron="5 5 * * *"), sign_in(java_script_enabled=has_script)
    page, other = open_form(context, schedule), open_form(context, schedule)
    page.fill("#id_plain_at", "06:06")
    page.click(".historylink")
    other.fill("#id_plain_at", "11:11")
    save(other)
    page.go_back()
    expect(page.locator("#id_plain_at")).to_have_value("11:11")
    page.fill("#id_name", "Mine")
    save(page)
    assert Schedule.objects.values_list("name", "cron").get() == ("Mine", "11 11 * * *")


def test_back_restores_no_part_of_a_new_schedule(sign_in):
    page = sign_in().new_page()
    page.goto(reverse("admin:distcron_schedule_add"))
    values = "() => [...new FormData(schedule_form)].filter(([key]) => /^(name|plain_)/.test(key))"
    blank = page.evaluate(values)
    page.fill("#id_name", "Report")
    page.check("[name=kind][value=weeks]")
    page.fill("#id_plain_at", "08:00")
    page.click(".breadcrumbs a")
    page.go_back()
    assert page.evaluate(values) == blank


def test_a_deleted_chain_link_is_a_conflict_even_after_a_reload(sign_in):
    parent = make_schedule()
    ChainLink.objects.create(schedule=parent, event="failed", follower=make_schedule(key="next"))
    page = open_form(sign_in(), parent)
    ChainLink.objects.all().delete()
    page.fill("#id_name", "Mine")
    save(page)
    page.reload()
    expect(page.locator(".nonfield")).to_contain_text("next” was deleted")
    page.check("[name=overwrite]")
    save(page)
    assert Schedule.objects.get(pk=parent.pk).name == "Mine"
    assert not ChainLink.objects.exists()


def test_two_tabs_and_back_on_a_calendar(sign_in):
    calendar, context = Calendar.objects.create(name="Holidays"), sign_in()
    calendar.entries.create(first=date(2047, 1, 1), last=date(2047, 1, 1))
    page, other = open_form(context, calendar), open_form(context, calendar)
    other.check("[name=weekdays][value='7']")
    other.check("[name=entries-0-DELETE]")
    save(other)
    page.fill("#id_name", "Mine")
    save(page)
    expect(page.locator(".nonfield li li")).to_have_count(3)
    assert inspect(page, ".nonfield") == []
    page.go_back()
    page.fill("#id_entries-0-first", "2047-05-01")
    save(page)
    assert Calendar.objects.get().weekdays == "7"
    assert [str(day) for day in calendar.entries.all()] == ["2047-05-01"]


def test_back_and_reload_in_an_import_save_nothing(sign_in):
    page = sign_in().new_page()
    page.goto(reverse("admin:distcron_calendar_add"))
    for attempt in range(2):
        page.fill("#id_name", "Holidays")
        page.fill("#id_dates", "2047-01-01 New Year")
        save(page)
        page.reload()
        assert not Calendar.objects.exists()
        if not attempt:
            page.go_back()
    page.click(".distcron-main")
    expect(page.locator("#result_list")).to_contain_text("2047-01-01")
    assert Calendar.objects.get().entries.count() == 1


def test_reloading_a_new_token_creates_no_other(sign_in):
    page = sign_in().new_page()
    page.goto(reverse("admin:distcron_apitoken_add"))
    page.fill("#id_name", "Deploys")
    save(page)
    page.reload()
    expect(page.locator(".messagelist")).to_contain_text("shown only once")
    assert ApiToken.objects.count() == 1


def test_a_second_tab_cannot_save_the_list_over_the_first(sign_in, monkeypatch):
    model_admin = site.get_model_admin(Schedule)
    monkeypatch.setattr(model_admin, "list_display", (*model_admin.list_display, "owner"))
    monkeypatch.setattr(model_admin, "list_editable", ("owner",))
    make_schedule()
    context = sign_in()
    page, other = context.new_page(), context.new_page()
    for tab in (page, other):
        tab.goto(reverse("admin:distcron_schedule_changelist"))
    for tab, owner in ((other, "Theirs"), (page, "Mine")):
        tab.fill("[name=form-0-owner]", owner)
        with tab.expect_navigation():
            tab.click("[name=_save]")
    expect(page.locator(".messagelist")).to_contain_text("saved as “Theirs”, you entered “Mine”")
    expect(page.locator("[name=form-0-owner]")).to_have_value("Theirs")
    page.go_back()
    expect(page.locator("[name=form-0-owner]")).to_have_value("Theirs")
    assert Schedule.objects.get().owner == "Theirs"


@pytest.mark.parametrize("is_selection", [False, True])
def test_deleting_a_calendar_asks_again_after_a_day_was_added(sign_in, is_selection):
    calendar, page = Calendar.objects.create(name="Holidays"), sign_in().new_page()
    open_deletion(page, calendar, is_selection)
    calendar.entries.create(first=date(2047, 1, 1), last=date(2047, 1, 1))
    confirm_deletion(page)
    expect(page.locator(".messagelist")).to_contain_text("changed nothing")
    expect(page.locator("#content")).to_contain_text("2047-01-01")
    assert Calendar.objects.exists()
    confirm_deletion(page)
    assert not Calendar.objects.exists()


def test_back_to_a_deletion_shows_the_added_day(sign_in):
    calendar, page = Calendar.objects.create(name="Holidays"), sign_in().new_page()
    open_deletion(page, calendar, is_selection=False)
    page.click(".breadcrumbs a")
    calendar.entries.create(first=date(2047, 1, 1), last=date(2047, 1, 1))
    page.go_back()
    expect(page.locator("#content")).to_contain_text("2047-01-01")
    confirm_deletion(page)
    assert not Calendar.objects.exists()


@pytest.mark.parametrize("is_selection", [False, True])
def test_deleting_a_token_spares_its_replacement(sign_in, is_selection):
    page = sign_in().new_page()
    owner, by = User.objects.get(), {"actor": "siti", "via": "cli"}
    shown, _secret = create_token(owner, "Deploys", **by)
    open_deletion(page, shown, is_selection)
    revoke_token(shown, **by)
    replacement, _secret = create_token(owner, "Deploys", **by)
    confirm_deletion(page)
    page.reload()
    assert ApiToken.objects.get() == replacement


def test_preview_is_withdrawn_while_the_network_is_down(sign_in, problems):
    context = sign_in()
    page = open_form(context, make_schedule(cron="5 5 * * *"))
    page.wait_for_load_state("networkidle")
    context.set_offline(True)
    page.fill("#id_plain_at", "06:06")
    expect(page.locator(".dc-offline")).to_be_visible()
    expect(page.locator(".distcron-words")).to_be_hidden()
    context.set_offline(False)
    expect(page.locator(".distcron-words")).to_contain_text("06:06")
    expect(page.locator(".dc-offline")).to_be_hidden()
    problems[:] = [each for each in problems if "ERR_INTERNET_DISCONNECTED" not in each]
