"""No form of the admin saves over another editor's change, or saves one submission twice."""

import html
from datetime import date
from typing import Any

import pytest
from django import forms
from django.contrib.admin import site
from django.template import engines
from django.template.response import TemplateResponse
from django.test import Client
from django.urls import reverse

from distcron_app.admin.editing import _add_inputs
from distcron_app.models import ApiToken, AuditEntry, Calendar, ChainLink, Schedule
from tests.factories import make_schedule
from tests.integration.admin.form_data import inputs
from tests.integration.views.stale_pages import form_of, in_hours

pytestmark = pytest.mark.django_db


def change_url(row: Any) -> str:
    return reverse(f"admin:distcron_{row._meta.model_name}_change", args=[row.pk])


def opened(client: Client, row: Any) -> dict[str, Any]:
    return inputs(client.get(change_url(row)).text, f"{row._meta.model_name}_form")


def overwriting(page: Any, row: Any) -> dict[str, Any]:
    """Return the data of a refused page, with its overwrite checkbox selected."""
    checked = page.text.replace('name="overwrite"', 'name="overwrite" checked')
    return inputs(checked, f"{row._meta.model_name}_form")


@pytest.fixture
def calendar() -> Calendar:
    made = Calendar.objects.create(name="Holidays")
    made.entries.create(first=date(2047, 1, 1), last=date(2047, 1, 1), summary="New Year")
    return made


class OwnForm(forms.ModelForm):
    """A project's form that does not derive from distcron's."""

    ical = dates = date_order = country = years = forms.CharField(required=False)


@pytest.mark.parametrize("own_form", [False, True])
def test_calendar_keeps_the_weekdays_of_another_editor(admin, calendar, monkeypatch, own_form):
    if own_form:
        monkeypatch.setattr(site.get_model_admin(Calendar), "form", OwnForm)
    form = opened(admin, calendar) | {"entries-1-first": "2047-05-01"}
    Calendar.objects.update(weekdays="6,7")
    page = admin.post(change_url(calendar), form)
    assert "Excluded weekdays: saved as “Sat, Sun”, you entered “–”" in page.text
    assert (Calendar.objects.get().weekdays, calendar.entries.count()) == ("6,7", 1)
    admin.post(change_url(calendar), overwriting(page, calendar))
    assert (Calendar.objects.get().weekdays, calendar.entries.count()) == ("", 2)


def test_a_deleted_day_is_named_and_stays_deleted(admin, calendar):
    form = opened(admin, calendar) | {"entries-1-first": "2047-05-01"}
    calendar.entries.all().delete()
    page = admin.post(change_url(calendar), form)
    assert "“2047-01-01 New Year” was deleted" in page.text
    assert admin.post(change_url(calendar), overwriting(page, calendar)).status_code == 302
    assert [str(day) for day in calendar.entries.all()] == ["2047-05-01"]


def test_a_day_that_another_editor_added_is_kept(admin, calendar):
    form = opened(admin, calendar) | {"name": "Mine"}
    calendar.entries.create(first=date(2047, 5, 1), last=date(2047, 5, 1))
    assert admin.post(change_url(calendar), form).status_code == 302
    assert calendar.entries.count() == 2


def test_consent_outlasts_an_error_but_not_another_change(admin, calendar):
    form = opened(admin, calendar)
    calendar.entries.update(summary="Theirs")
    page = admin.post(change_url(calendar), form)
    page = admin.post(change_url(calendar), overwriting(page, calendar) | {"name": ""})
    assert 'name="overwrite"' not in page.text
    calendar.entries.update(summary="Later")
    page = admin.post(change_url(calendar), overwriting(page, calendar) | {"name": "Mine"})
    assert "saved as “Later”, you entered “New Year”" in page.text


def test_a_changed_chain_link_is_not_reverted(admin):
    parent = make_schedule()
    ChainLink.objects.create(schedule=parent, event="succeeded", follower=make_schedule())
    form = opened(admin, parent)
    ChainLink.objects.update(event="failed")
    assert 'name="overwrite"' in admin.post(change_url(parent), form).text
    assert ChainLink.objects.get().event == "failed"


def test_conflict_describes_arguments_one_by_one(admin):
    schedule = make_schedule(job="project.demo.greet", arguments={"name": "Siti"})
    form = opened(admin, schedule)
    Schedule.objects.update(arguments={"name": "Budi"})
    page = admin.post(change_url(schedule), form).text
    assert "Argument name: saved as “Budi”, you entered “Siti”" in page


@pytest.mark.parametrize(("model", "name"), [(Schedule, "owner"), (Calendar, "weekdays")])
def test_list_editable_saves_and_detects_a_change(admin, calendar, monkeypatch, model, name):
    make_schedule()
    model_admin = site.get_model_admin(model)
    monkeypatch.setattr(model_admin, "list_display", (*model_admin.list_display, name))
    monkeypatch.setattr(model_admin, "list_editable", (name,))
    address = reverse(f"admin:distcron_{model._meta.model_name}_changelist")
    form = inputs(admin.get(address).text, "changelist-form") | {"_save": ""}
    admin.post(address, form | {f"form-0-{name}": "6"})
    page = admin.post(address, form | {f"form-0-{name}": "7"}, follow=True)
    assert "nothing was saved" in page.text
    assert getattr(model.objects.get(), name) == "6"
    assert AuditEntry.objects.get().after == {name: "6"}


@pytest.mark.parametrize(
    ("name", "typed", "stored", "error"),
    [
        ("kind", "interval", {}, "nterval"),
        ("concurrency_key", "x", {"cron": "invalid"}, None),
    ],
)
def test_list_editable_cannot_make_a_schedule_invalid(
    admin, monkeypatch, name, typed, stored, error
):
    Schedule.objects.filter(pk=make_schedule().pk).update(**stored)
    model_admin = site.get_model_admin(Schedule)
    monkeypatch.setattr(model_admin, "list_display", (*model_admin.list_display, name))
    monkeypatch.setattr(model_admin, "list_editable", (name,))
    address = reverse("admin:distcron_schedule_changelist")
    form = inputs(admin.get(address).text, "changelist-form") | {"_save": ""}
    page = admin.post(address, form | {f"form-0-{name}": typed})
    assert (getattr(Schedule.objects.get(), name) == typed) == (error is None)
    if error:
        (message,) = page.context["cl"].formset.forms[0].non_field_errors()
        assert error in message and message in html.unescape(page.text)


@pytest.mark.parametrize("is_selection", [False, True])
def test_a_deletion_asks_again_if_it_would_remove_more(admin, calendar, is_selection):
    if is_selection:
        address = reverse("admin:distcron_calendar_changelist")
        page = admin.post(address, {"action": "delete_selected", "_selected_action": calendar.pk})
    else:
        page = admin.get(address := reverse("admin:distcron_calendar_delete", args=[calendar.pk]))
    calendar.entries.create(first=date(2047, 5, 1), last=date(2047, 5, 1))

    again = admin.post(address, form_of(page))
    assert "changed nothing" in again.text and "2047-05-01" in again.text
    assert calendar.entries.count() == 2
    assert admin.post(address, form_of(again)).status_code == 302
    assert not Calendar.objects.exists()
    assert "changed nothing" not in admin.post(address, form_of(again), follow=True).text


@pytest.mark.parametrize("button", [{}, {"_saveasnew": "", "key": "copy"}])
def test_the_form_cannot_make_a_read_only_field_invalid(admin, monkeypatch, button):
    schedule, model_admin = make_schedule(ends_at=in_hours(48)), site.get_model_admin(Schedule)
    monkeypatch.setattr(model_admin, "readonly_fields", (*model_admin.readonly_fields, "ends_at"))
    form = opened(admin, schedule) | {"starts_at": "2090-01-01"}
    page = admin.post(change_url(schedule), form | button)
    assert "The end date must be after the start date." in page.text
    assert Schedule.objects.get().starts_at is None


@pytest.mark.parametrize("model", [ApiToken, Calendar])
def test_a_repeated_submission_adds_one_object(admin, model):
    address = reverse(f"admin:distcron_{model._meta.model_name}_add")
    form = inputs(admin.get(address).text, f"{model._meta.model_name}_form") | {"name": "Mine"}
    admin.post(address, form)
    assert "was already saved" in admin.post(address, form, follow=True).text
    assert model.objects.count() == 1


def test_a_projects_own_form_gets_the_version_and_its_script_does_not():
    script = """<script>const html = "<form method='post'>";</script>"""
    response = TemplateResponse(None, engines["django"].from_string(f"{script}<form method=post>"))
    _add_inputs(response, {"seen_version": "1"})
    before, form = response.render().text.split("</script>")
    assert "seen_version" in form and "seen_version" not in before
