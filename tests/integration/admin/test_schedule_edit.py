"""Edits never trigger past runs or overwrite concurrent changes.

The database clock is fixed during planning, so that the expected times can be literals.
"""

import re
import threading
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.db import connection
from django.test import Client, override_settings
from django.urls import reverse

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import Decision
from distcron_app.models import AuditEntry, Run, Schedule, schedule_queryset, schedules
from distcron_app.operations import actor, pauses
from distcron_app.operations.pauses import pause
from distcron_app.operations.runs import run_now
from distcron_app.scheduler.housekeeping import sweeper
from distcron_app.scheduler.housekeeping.replanning import plan_unplanned
from distcron_app.testing import frozen_clock
from tests.factories import make_node, make_run, make_schedule, make_user
from tests.integration.admin.schedule_pages import submitted_data, url
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

SetClock = Callable[[str], None]


@pytest.fixture
def set_clock(monkeypatch: pytest.MonkeyPatch) -> SetClock:
    """Fix the planning time at the given UTC time."""

    def set_to(text: str) -> None:
        instant = datetime.fromisoformat(text).replace(tzinfo=UTC)
        for module in (schedules, schedule_queryset, sweeper, pauses, actor):
            monkeypatch.setattr(module, "database_now", lambda using="default": instant)

    return set_to


@pytest.fixture
def editor() -> Client:
    client = Client()
    client.force_login(
        make_user(
            "distcron.view_schedule",
            "distcron.change_schedule",
            "distcron.add_schedule",
            "distcron.pause_schedule",
            username="siti",
        )
    )
    return client


def next_run(schedule: Schedule) -> str:
    schedule.refresh_from_db()
    assert schedule.next_run_at is not None
    return schedule.next_run_at.strftime("%Y-%m-%d %H:%M:%S")


def adopt() -> None:
    sweeper.Sweeper(config=get_config(), clock=Clock())
    plan_unplanned()


def test_a_new_time_does_not_rerun_the_day(editor: Client, set_clock: SetClock) -> None:
    set_clock("2026-12-01 16:00:00")
    schedule = make_schedule(cron="33 16 * * *", timezone="UTC")
    make_run(schedule=schedule, scheduled_at=datetime(2026, 12, 1, 16, 33, tzinfo=UTC))
    set_clock("2026-12-01 16:34:08")
    editor.post(url(schedule), submitted_data(schedule, cron="34 16 * * *"))
    assert next_run(schedule) == "2026-12-02 16:34:00"


def test_an_edit_brings_no_scheduled_time_of_neither_rule(
    editor: Client, set_clock: SetClock
) -> None:
    # Tuesday 21:00 has run; the edit comes on Friday 02:10.
    set_clock("2026-12-01 12:00:00")
    schedule = make_schedule(cron="0 21 * * tue,fri", timezone="UTC")
    make_run(schedule=schedule, scheduled_at=datetime(2026, 12, 1, 21, 0, tzinfo=UTC))
    set_clock("2026-12-04 02:10:00")
    editor.post(url(schedule), submitted_data(schedule, cron="0 23 * * wed,sun"))
    assert next_run(schedule) == "2026-12-06 23:00:00"


def test_a_new_zone_decides_alone_from_the_edit_on(editor: Client, set_clock: SetClock) -> None:
    # 08:00 in Berlin, an hour before the old scheduled time.
    set_clock("2026-12-02 07:00:00")
    schedule = make_schedule(cron="0 9 * * *", timezone="Europe/Berlin")
    assert next_run(schedule) == "2026-12-02 08:00:00"
    editor.post(url(schedule), submitted_data(schedule, timezone="America/New_York"))
    assert next_run(schedule) == "2026-12-02 14:00:00"


@pytest.mark.tier("ci")
def test_list_page_and_form_show_the_scheduled_time_of_the_runner(editor: Client) -> None:
    with frozen_clock(datetime(2096, 12, 2, 7, 0, tzinfo=UTC)):
        schedule = make_schedule(cron="0 9 * * *", timezone="America/New_York")
        shown = re.compile(r'<time datetime="2096-12-02T14:00:00\+00:00"[^>]*>Sun 2 Dec 09:00')
        assert shown.search(editor.get(reverse("admin:distcron_schedule_changelist")).text)
        assert shown.search(editor.get(url(schedule)).text)
        assert schedule.upcoming(1) == [datetime(2096, 12, 2, 14, 0, tzinfo=UTC)]


def by_form(client: Client, schedule: Schedule) -> None:
    resume = reverse("admin:distcron_schedule_act", args=["resume"])
    client.post(
        resume, {"ids": schedule.pk, "idempotency_key": "by-form-1", "reason": "", "confirm": "yes"}
    )


def by_list_action(client: Client, schedule: Schedule) -> None:
    page = client.post(
        reverse("admin:distcron_schedule_changelist"),
        {"action": "resume_selected", "_selected_action": [schedule.pk]},
    )
    key = page.context["form"]["idempotency_key"].value()
    resume = reverse("admin:distcron_schedule_act", args=["resume"])
    client.post(
        resume, {"ids": schedule.pk, "idempotency_key": key, "reason": "", "confirm": "yes"}
    )


def by_queryset_update(client: Client, schedule: Schedule) -> None:
    # The update takes the database's clock, which no test can set.
    at = datetime(2026, 12, 1, 1, 55, 10, tzinfo=UTC)
    Schedule.objects.filter(pk=schedule.pk).update(state="active", state_reason="")
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=None, planned_from=at)
    adopt()


def by_save(client: Client, schedule: Schedule) -> None:
    row = Schedule.objects.get(pk=schedule.pk)
    row.state = Schedule.State.ACTIVE
    row.save()


def by_command(client: Client, schedule: Schedule) -> None:
    assert ctl("resume", schedule.key).code == 0


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "resume", [by_form, by_list_action, by_queryset_update, by_save, by_command]
)
def test_every_way_to_resume_continues_with_the_next_slot(
    editor: Client, set_clock: SetClock, resume: Callable[[Client, Schedule], None]
) -> None:
    """By form, list action, queryset, model and command line alike."""
    set_clock("2026-12-01 00:55:00")
    schedule = make_schedule(cron="0 * * * *", timezone="UTC")
    pause([schedule], reason="release", actor="siti", via="cli")
    set_clock("2026-12-01 01:55:10")
    resume(editor, schedule)
    assert next_run(schedule) == "2026-12-01 02:00:00"
    assert Run.objects.exclude(state="skipped").count() == 0


def test_a_bulk_update_never_plans_a_scheduled_time_before_itself() -> None:
    schedule = make_schedule(kind="interval", interval_seconds=60, state="paused")
    moment = database_now()
    Schedule.objects.filter(pk=schedule.pk).update(state="active")
    adopt()
    schedule.refresh_from_db()
    assert schedule.next_run_at is not None and schedule.next_run_at > moment


def decision(schedule: Schedule) -> Decision:
    """Make the schedule due now, and plan a run for it."""
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=database_now())
    schedule.refresh_from_db()
    assert schedule.next_run_at is not None
    return Decision(
        schedule_id=schedule.pk,
        version=schedule.version,
        seen_next_run_at=schedule.next_run_at,
        next_run_at=schedule.next_run_at + timedelta(hours=1),
        owner_token="a" * 32,
        run_at=schedule.next_run_at,
    )


def test_a_claim_that_was_planned_before_the_pause_gets_nothing() -> None:
    schedule = make_schedule()
    planned = decision(schedule)
    pause([schedule], reason="stop", actor="siti", via="admin")
    claimed = lifecycle.claim([planned], make_node().pk)
    assert claimed.runs == () and Run.objects.count() == 0


def test_a_claim_that_was_planned_before_an_edit_gets_nothing() -> None:
    schedule = make_schedule()
    planned = decision(schedule)
    row = Schedule.objects.get()
    row.arguments = {}
    row.notes = "edited"
    row.save()
    assert lifecycle.claim([planned], make_node().pk).runs == ()


def test_the_same_claim_wins_without_an_edit() -> None:
    schedule = make_schedule()
    assert len(lifecycle.claim([decision(schedule)], make_node().pk).runs) == 1


@pytest.mark.tier("ci")
@override_settings(TIME_ZONE="Asia/Shanghai")
def test_a_new_schedule_has_the_project_s_zone(editor: Client) -> None:
    page = editor.get(reverse("admin:distcron_schedule_add")).text
    assert 'value="Asia/Shanghai"' in page
    blank = submitted_data(make_schedule(key="old"), key="new", timezone="Asia/Shanghai")
    editor.post(reverse("admin:distcron_schedule_add"), blank)
    schedule = Schedule.objects.get(key="new")
    assert schedule.timezone == "Asia/Shanghai"
    assert "CST" in editor.get(url(schedule)).text


def test_an_edit_survives_a_tick_that_passes_meanwhile(editor: Client) -> None:
    schedule = make_schedule()
    sent = submitted_data(schedule, cron="0 4 * * *")
    assert len(lifecycle.claim([decision(schedule)], make_node().pk).runs) == 1
    editor.post(url(schedule), sent)
    schedule.refresh_from_db()
    assert schedule.cron == "0 4 * * *"
    assert schedule.fencing_token == 1


def test_a_tick_that_passes_meanwhile_survives_an_edit_of_the_notes(editor: Client) -> None:
    schedule = make_schedule()
    sent = submitted_data(schedule, notes="new")
    planned = decision(schedule)
    lifecycle.claim([planned], make_node().pk)
    editor.post(url(schedule), sent)
    schedule.refresh_from_db()
    assert schedule.notes == "new"
    assert schedule.next_run_at == planned.next_run_at


@pytest.mark.tier("ci")
def test_a_stale_form_is_refused_and_names_both_values(editor: Client) -> None:
    schedule = make_schedule(name="Report")
    sent = submitted_data(schedule, name="Mine", cron="0 7 * * *")
    row = Schedule.objects.get()
    row.name = "Theirs"
    row.save()
    page = editor.post(url(schedule), sent)
    assert page.status_code == 200
    assert "“Theirs”, you entered “Mine”" in page.text
    assert "“At 02:30 every day”, you entered “At 07:00 every day”" in page.text
    assert "0 7 * * *</textarea>" in page.text
    schedule.refresh_from_db()
    assert (schedule.name, schedule.cron) == ("Theirs", "30 2 * * *")


@pytest.mark.tier("ci")
def test_a_stale_form_is_refused_again_until_the_user_decides(editor: Client) -> None:
    schedule = make_schedule(name="Report")
    sent = submitted_data(schedule, name="Mine")
    row = Schedule.objects.get()
    row.name = "Theirs"
    row.save()
    editor.post(url(schedule), sent)
    assert editor.post(url(schedule), sent).status_code == 200
    assert editor.post(url(schedule), sent | {"overwrite": row.version}).status_code == 302
    schedule.refresh_from_db()
    assert schedule.name == "Mine"


@pytest.mark.tier("ci")
def test_the_refused_page_offers_one_input_for_the_decision(editor: Client) -> None:
    schedule = make_schedule(name="Report")
    sent = submitted_data(schedule, name="Mine")
    Schedule.objects.update(name="Theirs")
    page = editor.post(url(schedule), sent).text
    assert re.findall(r'<input [^>]*name="overwrite"[^>]*>', page) == [
        '<input type="checkbox" name="overwrite" value="2">'
    ]


@pytest.mark.tier("ci")
def test_a_refused_page_previews_the_entered_schedule(editor: Client) -> None:
    schedule = make_schedule(cron="30 2 1 1 *")
    page = editor.post(url(schedule), submitted_data(schedule, name="", cron="30 4 1 1 *")).text
    assert "At 04:30 on the 1st of January" in page


@pytest.mark.tier("ci")
def test_consent_to_one_change_does_not_cover_a_later_one(editor: Client) -> None:
    schedule = make_schedule(name="Report")
    sent = submitted_data(schedule, name="Mine")
    for name in ("Theirs", "Later"):
        row = Schedule.objects.get()
        row.name = name
        row.save()
    consent = sent | {"overwrite": row.version - 1}
    assert editor.post(url(schedule), consent).status_code == 200
    schedule.refresh_from_db()
    assert schedule.name == "Later"


def test_after_a_reload_the_save_works(editor: Client) -> None:
    schedule = make_schedule(name="Report")
    row = Schedule.objects.get()
    row.name = "Theirs"
    row.save()
    reloaded = submitted_data(schedule, name="Mine")
    assert editor.post(url(schedule), reloaded).status_code == 302
    schedule.refresh_from_db()
    assert schedule.name == "Mine"


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.every_database
def test_of_two_saves_at_the_same_moment_one_is_refused() -> None:
    user = make_user(is_superuser=True)
    schedule = make_schedule()
    start = threading.Barrier(2)
    answers: list[int] = []

    def save(name: str, sent: dict[str, Any]) -> None:
        try:
            client = Client()
            client.force_login(user)
            start.wait(60)
            answers.append(client.post(url(schedule), sent | {"name": name}).status_code)
        finally:
            connection.close()

    sent = submitted_data(schedule)
    threads = [threading.Thread(target=save, args=(name, sent)) for name in ("one", "two")]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert sorted(answers) == [200, 302]


@pytest.mark.tier("ci")
def test_a_form_without_a_version_is_refused(editor: Client) -> None:
    schedule = make_schedule(name="Report")
    sent = submitted_data(schedule, name="Mine", seen_version="")
    assert editor.post(url(schedule), sent).status_code == 200
    schedule.refresh_from_db()
    assert schedule.name == "Report"


@pytest.mark.tier("ci")
def test_bad_rows_are_shown_as_invalid_and_good_ones_continue(editor: Client) -> None:
    """In the admin."""
    bad = {
        "never": {"cron": "0 0 31 2 *"},
        "nowhere": {"timezone": "Mars/Phobos"},
        "nothing": {"job": ""},
    }
    rows = [{"key": f"good-{number}"} for number in range(10)]
    rows += [{"key": key, **values} for key, values in bad.items()]
    defaults = {"name": "n", "job": "project.demo.heartbeat", "cron": "* * * * *"}
    Schedule.objects.bulk_create([Schedule(**defaults | row) for row in rows])
    adopt()
    assert Schedule.objects.filter(state="active").exclude(next_run_at=None).count() == 10
    assert set(Schedule.objects.filter(state="invalid").values_list("key", flat=True)) == set(bad)
    page = editor.get(reverse("admin:distcron_schedule_changelist") + "?state__exact=invalid").text
    assert "Unknown time zone &#x27;Mars/Phobos&#x27;" in page
    assert "Job &#x27;&#x27;: not registered" in page
    for schedule in Schedule.objects.filter(state="invalid"):
        assert schedule.state_reason
        assert editor.get(url(schedule)).status_code == 200


def test_fixing_an_invalid_row_in_the_form_makes_it_active(editor: Client) -> None:
    schedule = make_schedule()
    Schedule.objects.update(timezone="Mars/Phobos")
    adopt()
    editor.post(url(schedule), submitted_data(schedule, timezone="Asia/Jakarta"))
    schedule.refresh_from_db()
    assert (schedule.state, schedule.state_reason) == ("active", "")
    assert schedule.next_run_at is not None
    assert AuditEntry.objects.get().after == {
        "timezone": "Asia/Jakarta",
        "state": "active",
        "state_reason": "",
    }


NAMES = ["🚀" * 200, "𝓔" * 100 + "é" * 100]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", NAMES)
def test_astral_names_and_arguments_are_saved_shown_and_run(editor: Client, name: str) -> None:
    sent = submitted_data(
        make_schedule(key="old"),
        key="new",
        name=name,
        job="project.demo.greet",
        arguments='{"name": "🎉 𝓐"}',
    )
    assert editor.post(reverse("admin:distcron_schedule_add"), sent).status_code == 302
    schedule = Schedule.objects.get(key="new")
    assert (schedule.name, schedule.arguments) == (name, {"name": "🎉 𝓐"})
    assert name in editor.get(url(schedule)).text
    assert "🎉 𝓐" in editor.get(url(schedule)).text
    assert name in editor.get(reverse("admin:distcron_schedule_changelist")).text
    run = run_now(schedule, actor="siti", via="cli")
    assert Run.objects.get(pk=run.pk).arguments == {"name": "🎉 𝓐"}
