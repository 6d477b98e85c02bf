"""Schedules defined in code can be run and paused; only arguments and notes are editable."""

import re
from typing import Any

import pytest
from django.contrib.admin.models import LogEntry
from django.test import Client
from django.urls import reverse
from django.utils import translation

from distcron_app import cron
from distcron_app.models import AuditEntry, Schedule
from distcron_app.transfer.sync import synchronizer
from tests.code import Code
from tests.factories import make_schedule, make_user
from tests.integration.admin.form_data import inputs
from tests.integration.admin.schedule_pages import LIST, change_form_data, url

pytestmark = pytest.mark.django_db

KEY = "shop-close-books"
ACT = "admin:distcron_schedule_act"


@pytest.fixture
def code(monkeypatch: pytest.MonkeyPatch) -> Code:
    code = Code(monkeypatch)
    code.define(cron("0 2 * * *", timezone="Asia/Jakarta", notes="Ask <b>Ratna</b>."))
    synced()
    return code


def synced() -> None:
    synchronizer.sync("cli:deploy")


def row() -> Schedule:
    return Schedule.objects.get(key=KEY)


def text_of(page: Any) -> list[str]:
    return [str(message) for message in page.context["messages"]]


def code_form_data(**values: str) -> dict[str, Any]:
    """Return the form data of a schedule defined in code."""
    return {"seen_version": row().version, "_save": "Save", **values}


def test_its_page_says_where_it_is_defined_and_has_inputs_for_arguments_and_notes(
    code: Code, admin: Client
) -> None:
    page = admin.get(url(row()))
    assert page.status_code == 200
    assert "<code>shop.jobs:42</code>" in page.text
    form = page.text.partition('id="schedule_form"')[2]
    names = {name for name in re.findall(r'name="(\w[\w.]*)"', form) if name[0] != "_"}
    assert names - {"csrfmiddlewaretoken", "seen_version", "idempotency_key"} == {
        *("argument.batch", "argument.day", "arguments", "notes"),
        *("arguments_of", "arguments_shown", "arguments_kept"),
    }
    assert 'name="_saveasnew"' not in page.text and 'name="_preview"' not in page.text
    assert "Ask &lt;b&gt;Ratna&lt;/b&gt;." in page.text
    assert f'href="{reverse(ACT, args=["pause"])}?ids={row().pk}"' in page.text


def test_the_advice_for_changing_the_time_survives_a_sync(code: Code, admin: Client) -> None:
    def act(verb: str, schedule: Schedule) -> None:
        sent = {"confirm": "yes", "ids": schedule.pk, "reason": "Later"}
        sent["idempotency_key"] = f"{verb}-12345678"
        assert admin.post(reverse(ACT, args=[verb]), sent).status_code == 302

    assert "edit and resume the copy, and pause the original" in admin.get(url(row())).text
    act("duplicate", row())
    copy = Schedule.objects.exclude(key=KEY).get()
    sent = inputs(admin.get(url(copy)).text) | {"plain_at": ["03:30"]}
    assert admin.post(url(copy), sent).status_code == 302
    act("resume", copy)
    act("pause", row())

    synced()

    active = Schedule.objects.get(state="active")
    assert (active.pk, active.job, active.cron) == (copy.pk, row().job, "30 3 * * *")


def test_arguments_label_is_translated(code: Code, admin: Client) -> None:
    with translation.override("id"):
        page = admin.get(url(row()), headers={"Accept-Language": "id"})
    assert ">Argumen:<" in page.text


def test_view_only_user_gets_no_editable_fields(code: Code) -> None:
    client = Client()
    client.force_login(make_user("distcron.view_schedule", is_staff=True))
    page = client.get(url(row())).text
    assert "Ask &lt;b&gt;Ratna&lt;/b&gt;." in page
    assert 'name="notes"' not in page and 'name="_save"' not in page
    assert client.post(url(row()), code_form_data(notes="mine")).status_code == 403


def test_arguments_and_notes_are_changed_here_and_a_sync_leaves_them(
    code: Code, admin: Client
) -> None:
    sent = code_form_data(notes="Ask Budi.", arguments="{}", arguments_shown="{}")
    sent |= {"arguments_of": "shop.close_books", "argument.batch": "7"}
    assert admin.post(url(row()), sent).status_code == 302

    synced()

    assert (row().arguments, row().notes, row().is_in_code) == ({"batch": 7}, "Ask Budi.", True)
    entry = AuditEntry.objects.latest("id")
    assert (entry.via, entry.before, entry.after) == (
        "admin",
        {"arguments": {}, "notes": "Ask <b>Ratna</b>.", "overridden": None},
        {
            "arguments": {"batch": 7},
            "notes": "Ask Budi.",
            "overridden": {"arguments": {}, "notes": "Ask <b>Ratna</b>."},
        },
    )


@pytest.mark.tier("ci")
def test_page_shows_code_values_with_secrets_masked(code: Code, admin: Client) -> None:
    said = {"arguments": {"batch": 5, "api_token": "s3cret-1"}}
    Schedule.objects.update(arguments={"batch": 7, "api_token": "s3cret-2"}, overridden=said)
    for address in (row().get_absolute_url(), url(row())):
        page = admin.get(address).text
        assert "&quot;batch&quot;: 5, &quot;api_token&quot;: &quot;••••&quot;" in page
        assert "s3cret" not in page


def test_a_checkbox_reverts_an_override(code: Code, admin: Client) -> None:
    admin.post(url(row()), code_form_data(notes="Ask Budi.", arguments='{"batch": 7}'))
    page = admin.get(url(row())).text
    assert "in code: Ask &lt;b&gt;Ratna&lt;/b&gt;." in page

    # The field's value is then ignored, even if it is invalid.
    sent = code_form_data(notes="Ask Budi.", arguments="{", as_in_code_arguments="on")
    assert admin.post(url(row()), sent).status_code == 302

    assert (row().arguments, row().notes) == ({}, "Ask Budi.")
    assert row().overridden == {"notes": "Ask <b>Ratna</b>."}


def test_a_change_made_here_is_reverted_as_any_other(code: Code, admin: Client) -> None:
    admin.post(url(row()), code_form_data(notes="Ask Budi."))
    entry = AuditEntry.objects.latest("id")
    sent = {"idempotency_key": "a-key-of-it", "reason": ""}
    answer = admin.post(reverse("distcron:revert", args=[row().pk, entry.pk]), sent)
    assert answer.status_code == 302
    assert (row().notes, row().overridden) == ("Ask <b>Ratna</b>.", None)


def test_concurrent_changes_are_not_lost(code: Code, admin: Client) -> None:
    sent = code_form_data(notes="mine")
    admin.post(url(row()), code_form_data(notes="theirs"))
    page = admin.post(url(row()), sent)
    assert "“theirs”, you entered “mine”" in page.text
    assert row().notes == "theirs"


def test_arguments_that_the_job_does_not_take_are_refused_on_their_field(
    code: Code, admin: Client
) -> None:
    page = admin.post(url(row()), code_form_data(arguments='{"size": 1}'))
    assert [*page.context["adminform"].form.errors] == ["arguments"]
    assert row().arguments == {}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("button", ["_save", "_continue", "_preview", "_saveasnew", "_addanother"])
def test_a_posted_change_is_refused_and_says_why(code: Code, admin: Client, button: str) -> None:
    before = Schedule.objects.filter(key=KEY).values().get()
    sent = change_form_data(row(), job="shop.close_books", cron="0 9 * * *", **{button: "1"})

    answer = admin.post(url(row()), sent, follow=True)

    assert answer.redirect_chain == [(url(row()), 302)]
    (message,) = text_of(answer)
    assert "shop.jobs:42" in message and "nothing was saved" in message
    assert list(Schedule.objects.values()) == [before]
    assert LogEntry.objects.count() == 0


def test_user_without_change_permission_gets_no_details(code: Code) -> None:
    client = Client()
    client.force_login(make_user("distcron.view_schedule"))
    assert client.post(url(row()), change_form_data(row())).status_code == 403


def test_its_preview_is_refused_as_its_change_is(code: Code, admin: Client) -> None:
    address = reverse("admin:distcron_schedule_preview")
    assert admin.post(f"{address}?schedule={row().pk}", change_form_data(row())).status_code == 403


def test_a_form_that_was_open_while_the_code_took_over_saves_nothing(
    admin: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    schedule = make_schedule(key=KEY)
    sent = change_form_data(schedule, cron="0 9 * * *")
    code = Code(monkeypatch)
    code.define(cron("0 2 * * *"))
    synchronizer.sync("cli:deploy", adopt=[KEY])

    answer = admin.post(url(schedule), sent, follow=True)

    assert "so nothing was saved" in text_of(answer)[0]
    assert row().cron == "0 2 * * *"


def test_it_is_paused_and_resumed_as_any_other(code: Code, admin: Client) -> None:
    sent = {"ids": row().pk, "idempotency_key": "first-key", "confirm": "yes", "reason": "books"}
    admin.post(reverse(ACT, args=["pause"]), sent)
    assert (row().state, row().state_reason) == ("paused", "books")
    admin.post(reverse(ACT, args=["resume"]), sent | {"idempotency_key": "second-key"})
    assert row().state == "active"


def test_it_is_not_deleted_and_the_page_says_why(code: Code, admin: Client) -> None:
    mine = make_schedule()
    sent = {"ids": f"{row().pk},{mine.pk}", "idempotency_key": "a-key-of-it", "reason": "old"}
    assert "defined in code, in shop.jobs:42" in admin.get(url(row(), "delete"), follow=True).text

    answer = admin.post(reverse(ACT, args=["delete"]), sent | {"confirm": "yes"}, follow=True)

    assert [each.key for each in Schedule.objects.all()] == [KEY]
    deleted, kept = text_of(answer)
    assert deleted.startswith("1 ") and "defined in code" in kept


@pytest.mark.tier("ci")
def test_editing_a_schedule_removed_from_code_makes_it_user_managed(
    code: Code, admin: Client
) -> None:
    code.define()
    synced()
    page = admin.get(url(row()))
    assert "<code>shop.jobs:42</code>, removed on " in page.text
    assert 'name="cron"' in page.text

    sent = change_form_data(row(), job="shop.close_books", cron="0 9 * * *")
    assert admin.post(url(row()), sent).status_code == 302

    assert (row().cron, row().defined_in, row().left_code_at) == ("0 9 * * *", "", None)
    entry = AuditEntry.objects.latest("id")
    assert entry.before is not None and entry.before["defined_in"] == "shop.jobs:42"
    code.define(cron("0 2 * * *"))
    synced()
    assert row().cron == "0 9 * * *"


def test_deleting_is_offered_only_after_removal_from_code(code: Code, admin: Client) -> None:
    def offers() -> tuple[bool, bool]:
        confirmation = admin.get(url(row(), "delete"), follow=True).text
        return "deletelink" in admin.get(url(row())).text, "distcron-delete" in confirmation

    assert offers() == (False, False)
    code.drop()
    synced()
    assert offers() == (True, True)


def test_schedule_removed_from_code_can_be_deleted(code: Code, admin: Client) -> None:
    code.drop()
    synced()
    sent = {"ids": row().pk, "idempotency_key": "a-key-of-it", "reason": "old", "confirm": "yes"}
    admin.post(reverse(ACT, args=["delete"]), sent)
    assert Schedule.objects.count() == 0


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("value", "keys"), [("yes", [KEY]), ("left", ["gone"]), ("no", ["mine"]), ("x", [])]
)
def test_the_list_is_filtered_by_definition_source(
    code: Code, admin: Client, value: str, keys: list[str]
) -> None:
    make_schedule(key="mine")
    code.define(cron("0 2 * * *", key="gone"), name="shop.gone")
    synced()
    code.drop("shop.gone")
    synced()
    page = admin.get(reverse(LIST), {"in_code": value})
    shown = sorted(each.key for each in page.context["cl"].result_list)
    assert shown == keys


@pytest.mark.tier("ci")
def test_the_schedule_page_says_where_it_is_defined(code: Code, admin: Client) -> None:
    page = admin.get(row().get_absolute_url()).text
    assert "<dt>Defined in code</dt><dd><code>shop.jobs:42</code></dd>" in page
    assert "value in code" not in page
    Schedule.objects.mark_invalid("Job 'x': not registered.")
    page = admin.get(row().get_absolute_url()).text
    assert "deploy and sync" in page


@pytest.mark.tier("ci")
def test_page_shows_when_the_schedule_was_removed_from_code(code: Code, admin: Client) -> None:
    code.drop()
    synced()
    page = admin.get(row().get_absolute_url()).text
    assert "<code>shop.jobs:42</code><span" in page
    assert "was shop.jobs:42" in page
    make_schedule(key="mine")
    other = Schedule.objects.get(key="mine")
    assert "Defined in code" not in admin.get(other.get_absolute_url()).text
