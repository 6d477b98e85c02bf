"""Forms have at most one short sentence for each field, and fold their rare fields."""

import re
from typing import Any

import pytest
from django import forms
from django.contrib.admin.utils import flatten
from django.test import Client
from django.urls import reverse
from django.utils.html import strip_tags

from distcron_app.forms.actions import ActionForm
from distcron_app.forms.calendars import CalendarForm
from distcron_app.forms.tokens import TokenForm
from distcron_app.models import Schedule
from tests.factories import make_schedule, make_user
from tests.integration.admin.form_data import ADD, new_schedule_data
from tests.integration.admin.schedule_pages import url

pytestmark = pytest.mark.django_db

MAX_WORDS = 16
REQUIRED = {
    "SendTestAlertForm": {"recipients": []},
    "ReleaseForm": {"names": ["export"]},
}


def long_help_texts(form: forms.BaseForm) -> dict[str, str]:
    texts = {name: strip_tags(str(field.help_text)) for name, field in form.fields.items()}
    return {
        name: text
        for name, text in texts.items()
        if re.search(r"[.?!;] \S", text) or len(text.split()) > MAX_WORDS
    }


def collapsed_sections(page: Any) -> set[str]:
    sections = page.context["adminform"]
    return {x.name for x in sections if x.is_collapsible and "advanced" not in x.classes}


@pytest.mark.parametrize("form_class", [ActionForm, *ActionForm.__subclasses__()])
def test_action_forms_have_one_short_sentence_per_field(form_class: type[ActionForm]) -> None:
    options = REQUIRED.get(form_class.__name__, {})
    assert (
        long_help_texts(form_class(schedules=[make_schedule()], user=make_user(), **options)) == {}
    )


@pytest.mark.parametrize("form_class", [CalendarForm, TokenForm])
def test_admin_forms_have_one_short_sentence_per_field(form_class: type[forms.BaseForm]) -> None:
    assert long_help_texts(form_class()) == {}


def test_schedule_form_has_one_short_sentence_per_everyday_field(admin_client: Client) -> None:
    sections = admin_client.get(reverse(ADD)).context["adminform"]
    everyday = {name for x in sections if "advanced" not in x.classes for name in flatten(x.fields)}
    # The job picker shows its text only if a search finds nothing.
    assert long_help_texts(sections.form).keys() & everyday == {"job"}


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({}, {"Retries and timeout", "Alerts"}),
        ({"max_attempts": 3}, {"Alerts"}),
        ({"run_timeout_seconds": 60}, {"Alerts"}),
        ({"notify_on": "failed"}, {"Retries and timeout"}),
        ({"fail_on_logged_error": True}, {"Retries and timeout"}),
    ],
)
def test_retries_and_alerts_are_folded_without_values(
    admin_client: Client, values: dict[str, Any], expected: set[str]
) -> None:
    assert collapsed_sections(admin_client.get(url(make_schedule(**values)))) == expected


def test_entered_values_and_errors_unfold_a_section(admin_client: Client) -> None:
    page = admin_client.post(reverse(ADD), new_schedule_data(name="", notify="ops@example.org"))
    assert collapsed_sections(page) == {"Retries and timeout"}
    assert collapsed_sections(
        admin_client.post(reverse(ADD), new_schedule_data(max_attempts="many"))
    ) == {"Alerts"}


def test_a_script_can_still_save_and_add_another(admin_client: Client) -> None:
    assert admin_client.post(reverse(ADD), new_schedule_data(_addanother="1"))[
        "Location"
    ] == reverse(ADD)
    assert Schedule.objects.count() == 1


@pytest.mark.parametrize("in_admin", [False, True])
def test_run_now_folds_its_rare_fields(admin_client: Client, in_admin: bool) -> None:
    schedule = make_schedule()
    address = reverse("distcron:run_now", args=[schedule.pk])
    if in_admin:
        address = f"{reverse('admin:distcron_schedule_act', args=['run'])}?ids={schedule.pk}"

    def is_open(page: Any) -> bool:
        found = re.search(r"<details([^>]*)>\s*<summary>More options(.*)", page.text, re.DOTALL)
        assert found and 'name="behind"' in found[2] and "id_nominal_at" in found[2]
        assert page.text.count('name="behind"') == 1
        return " open" in found[1]

    invalid = {
        "confirm": "yes",
        "ids": schedule.pk,
        "idempotency_key": "12345678",
        "arguments": "{",
    }
    assert not is_open(admin_client.get(address))
    assert not is_open(admin_client.post(address, invalid))
    for rare in ({"behind": "on"}, {"nominal_at_date": "2025-01-01"}, {"nominal_at": "soon"}):
        assert is_open(admin_client.post(address, invalid | rare)), rare
    if not in_admin:
        # Queueing behind the active run is the remedy for a busy schedule.
        valid = invalid | {"arguments": ""}
        assert admin_client.post(address, valid).status_code == 302
        assert is_open(admin_client.post(address, valid | {"idempotency_key": "87654321"}))
