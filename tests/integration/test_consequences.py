"""The forms, the CLI and the import report say what a choice replaces or skips."""

from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from django.contrib.messages import get_messages
from django.urls import reverse

from distcron_app import cron
from distcron_app.models import Schedule
from distcron_app.queries.scheduling.consequences import (
    describe_pause_end,
    describe_replaced_recipients,
)
from tests.factories import make_schedule, make_user
from tests.integration.admin.schedule_pages import action_url, add_form_data, url
from tests.integration.import_builders import import_file, report
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db
INSTEAD = "Alerts go to siti@example.com instead of ops, chat."
LEFT_OUT = "no alert is sent for: "
END = datetime(2090, 1, 4, 7, tzinfo=ZoneInfo("Asia/Jakarta"))
UNTIL = {"until_date": "2090-01-04", "until_time": "07:00"}
WEDNESDAY, THURSDAY = "Wed 4 Jan 2090 07:00 WIB", "Thu 5 Jan 2090 07:00 WIB"
AT_END = f"The run on {WEDNESDAY} is skipped too, unless the pause ends a minute earlier."
SKIPPED = f"{AT_END} The first run after the pause is on {THURSDAY}."


@pytest.fixture(autouse=True)
def _recipients(settings):
    channels = {"ops": {"mail": ["ops@example.com"]}, "chat": {"webhook": "https://localhost/x"}}
    settings.DISTCRON = settings.DISTCRON | {
        "NOTIFY_CHANNELS": channels,
        "NOTIFY": ["ops", "chat"],
        "MANAGEMENT_COMMANDS": ["check"],
    }


@pytest.fixture
def daily():
    return make_schedule("daily", cron="0 7 * * *")


@pytest.mark.parametrize(
    ("notify", "expected"),
    [
        ("siti@example.com", INSTEAD),
        ("OPS@example.com", "Alerts go to OPS@example.com instead of chat."),
        ("nobody", "With “nobody”, no alerts go to ops, chat."),
        ("siti@example.com, chat ops", ""),
        ("", ""),
        ("siti@", ""),
    ],
)
def test_only_recipients_that_are_left_out_are_named(notify, expected):
    assert describe_replaced_recipients(notify).partition(" To alert")[0] == expected


def test_the_form_and_its_preview_name_what_is_replaced(admin_client):
    values = {"notify": "siti@example.com", "notify_on": "late"}
    add = reverse("admin:distcron_schedule_add")
    blank = admin_client.get(add).text
    assert "instead of the default (ops, chat)" in blank
    assert "instead of ops" not in blank and LEFT_OUT not in blank
    for response in (
        admin_client.get(url(make_schedule(**values))),
        admin_client.post(add, add_form_data(**values, _preview="1")),
        admin_client.post(reverse("admin:distcron_schedule_preview"), add_form_data(**values)),
    ):
        assert INSTEAD in response.text and LEFT_OUT in response.text


def test_add_and_edit_name_what_a_new_value_replaces():
    added = ctl("add", "a", "manage.py check", "@daily", "--set", "notify=siti@example.com")
    edited = ctl("edit", "a", "--set", "notify_on=late")
    assert (INSTEAD in added.error, LEFT_OUT in added.error) == (True, False)
    assert (INSTEAD in edited.error, LEFT_OUT in edited.error) == (False, True)


@pytest.mark.parametrize(
    ("mailto", "note"), [("siti@example.com", INSTEAD), ('""', "but alerts go to ops, chat")]
)
def test_a_crontab_import_says_how_it_differs_from_cron(tmp_path, mailto, note):
    text = f"MAILTO={mailto}\n0 2 * * * python manage.py check\n"
    answer = import_file("import-crontab", tmp_path / "crontab", text)
    assert note in report(answer)
    assert "overlap=allow" in answer.error


def test_an_override_is_said_to_outlast_deploys(code, admin_client):
    code.define(cron("0 2 * * *", key="close"))
    ctl("sync")
    assert "overrides the code" in admin_client.get(url(Schedule.objects.get())).text
    assert "overrides the code" in ctl("edit", "close", "--set", 'arguments={"batch": 7}').error


@pytest.mark.parametrize(
    ("values", "until", "expected"),
    [
        ({}, END, SKIPPED),
        ({}, END - timedelta(minutes=1), f"is on {WEDNESDAY}."),
        ({"on_resume": "misfire"}, END, f"is on {WEDNESDAY}."),
        ({"kind": "once", "run_at": END}, END, f"{AT_END} No scheduled run follows"),
        ({"ends_at": END - timedelta(days=1)}, END, "No scheduled run follows"),
    ],
)
def test_the_first_run_after_a_pause_is_named(values, until, expected):
    text = describe_pause_end(make_schedule(cron="0 7 * * *", **values), until)
    assert expected in text
    assert ("skipped" in text) == ("The run on" in expected)


def test_the_cli_names_the_run_and_says_when_a_pause_is_kept(daily):
    words = ("pause", "daily", "--reason", "holiday", "--until", "2090-01-04T07:00")
    assert SKIPPED in ctl(*words, "--dry-run").error
    assert SKIPPED in ctl(*words, "--json").error
    assert "keeps its end time" not in ctl(*words).error
    assert "keeps its end time" in ctl(*words[:-1], "2090-02-01").error


@pytest.mark.parametrize("is_admin", [True, False])
def test_the_pause_page_names_the_run_before_and_after(daily, admin_client, is_admin):
    page = action_url("pause") if is_admin else reverse("distcron:pause", args=[daily.pk])
    query = {"ids": daily.pk, "pause_end": ""}
    assert SKIPPED in admin_client.get(page, query | UNTIL).text
    assert admin_client.get(page, query | {"until_date": "2001-01-01"}).text == ""
    assert Schedule.objects.get().state == "active"

    data = {"ids": daily.pk, "confirm": "yes", "reason": "x", "idempotency_key": "12345678"}
    response = admin_client.post(page, data | UNTIL)

    assert SKIPPED in " ".join(map(str, get_messages(response.wsgi_request)))
    later = query | UNTIL | {"until_date": "2090-02-01"}
    assert "keeps its end time" in admin_client.get(page, later).text


def test_a_user_who_may_not_view_schedules_is_told_no_times(daily, client):
    client.force_login(make_user("view_dashboard", "pause_schedule"))
    page = reverse("distcron:pause", args=[daily.pk])
    assert THURSDAY not in client.get(page, UNTIL | {"pause_end": ""}).text
    response = client.post(page, UNTIL | {"reason": "x", "idempotency_key": "12345678"})
    assert THURSDAY not in " ".join(map(str, get_messages(response.wsgi_request)))
