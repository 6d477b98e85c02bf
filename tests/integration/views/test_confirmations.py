"""An action affects only what its confirmation page showed, in the dashboard and in the admin."""

import pytest
from django.db.models import F

from distcron_app.errors import RunMovedOn
from distcron_app.management.cli.output.console import Console
from distcron_app.models import Run, Schedule
from distcron_app.operations.locks import release_lock
from tests.factories import make_invoice_schedule, make_node, make_past_run, make_run, make_schedule
from tests.integration.lock_rows import hold, is_held
from tests.integration.schedulerctl import ctl
from tests.integration.views.stale_pages import (
    CASES,
    OTHER,
    PREVIEW_CASES,
    backfill,
    backfill_in_admin,
    change_zone_in_admin,
    drain_node,
    edit,
    form_of,
    url,
)
from tests.integration.views.stale_pages import release_lock as held_lock

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("prepare", CASES)
def test_a_page_asks_again_after_a_change_and_then_acts_once(admin_client, namespace, prepare):
    case = prepare(namespace)
    page = admin_client.get(case.url)
    case.change()

    again = admin_client.post(case.url, form_of(page, **case.fields))
    assert 'id="outdated"' in again.text
    assert case.count() == 0

    assert admin_client.post(case.url, form_of(again, **case.fields)).status_code == 302
    repeated = admin_client.post(case.url, form_of(again, **case.fields))
    assert 'id="outdated"' not in repeated.text
    assert case.count() == 1


@pytest.mark.parametrize("prepare", PREVIEW_CASES)
def test_a_preview_asks_again_after_a_change_and_then_acts_once(admin_client, namespace, prepare):
    case = prepare(namespace)
    typed = {"overlap": "one_by_one", "repeat": "none"} | case.fields
    preview = admin_client.post(case.url, form_of(admin_client.get(case.url), **typed))
    case.change()

    again = admin_client.post(case.url, form_of(preview))
    assert 'id="outdated"' in again.text
    preview = admin_client.post(case.url, form_of(again, **typed))
    assert case.count() == 0

    for _click in range(2):
        assert admin_client.post(case.url, form_of(preview)).status_code == 302
    assert case.count() == 1


@pytest.mark.parametrize("prepare", [backfill, backfill_in_admin])
def test_a_new_preview_after_back_queues_what_it_shows(admin_client, namespace, prepare):
    case = prepare(namespace)
    typed = {"overlap": "one_by_one", "repeat": "failed"} | case.fields
    first_step = form_of(admin_client.get(case.url), **typed)
    for _visit in range(2):
        Run.objects.update(state="failed")
        admin_client.post(case.url, form_of(admin_client.post(case.url, first_step)))
    assert case.count() == 2


def test_a_repeated_preview_keeps_what_someone_else_has_changed_since(admin_client):
    moved, other = make_schedule(), make_schedule(timezone="Asia/Makassar")
    address = f"/admin/distcron/schedule/act/zone/?ids={moved.pk},{other.pk}"
    first_step = form_of(admin_client.get(address), timezone="Asia/Makassar")
    confirmed = form_of(admin_client.post(address, first_step))
    admin_client.post(address, confirmed)
    Schedule.objects.filter(pk=other.pk).update(timezone="Europe/Paris", version=F("version") + 1)

    assert 'id="outdated"' in admin_client.post(address, confirmed).text
    assert Schedule.objects.get(pk=other.pk).timezone == "Europe/Paris"


def test_a_form_with_an_error_is_a_new_confirmation_after_back(admin_client):
    address = url("run_now", make_schedule().pk)
    invalid = form_of(admin_client.get(address), arguments="{")
    for _visit in range(2):
        admin_client.post(address, form_of(admin_client.post(address, invalid)))
        Run.objects.update(state="succeeded")
    assert Run.objects.count() == 2


@pytest.mark.parametrize("prepare", [backfill, change_zone_in_admin])
def test_other_values_after_back_are_applied_too(admin_client, namespace, prepare):
    case = prepare(namespace)
    typed = {"overlap": "one_by_one", "repeat": "none"} | case.fields
    first_step = form_of(admin_client.get(case.url), **typed)
    admin_client.post(case.url, form_of(admin_client.post(case.url, first_step)))

    page = admin_client.post(case.url, first_step)  # Back posts the first step again.
    if 'name="change"' in page.text:
        page = admin_client.post(case.url, form_of(page, change="yes"))
    typed |= {"timezone": "Asia/Jayapura", "last_at_date": "2026-06-03"}
    admin_client.post(case.url, form_of(admin_client.post(case.url, form_of(page, **typed))))
    assert case.count() == 2


def test_a_change_beyond_the_listed_schedules_is_noticed(admin_client, monkeypatch):
    monkeypatch.setattr("distcron_app.admin.actions._MAX_LISTED_SCHEDULES", 1)
    first, second = make_schedule("a"), make_schedule("b")
    address = f"/admin/distcron/schedule/act/delete/?ids={first.pk},{second.pk}"
    page = admin_client.get(address)
    Schedule.objects.filter(pk=second.pk).update(version=F("version") + 1)

    assert 'id="outdated"' in admin_client.post(address, form_of(page)).text
    assert Schedule.objects.count() == 2


def test_a_damaged_page_is_shown_again(admin_client):
    address = url("pause", make_schedule().pk)
    answer = admin_client.post(address, form_of(admin_client.get(address), shown="damaged"))
    assert (answer.status_code, Schedule.objects.get().state) == (409, "active")


def test_cancelling_waiting_runs_spares_one_that_has_started(admin_client):
    schedule = make_schedule(overlap="allow")
    started, waiting = (make_run(schedule, "queued") for _number in range(2))
    shown_running = make_run(schedule, "running", node=make_node())
    address = url("cancel_matching", query="?queue=default")
    page = admin_client.get(address)
    Run.objects.filter(pk=started.pk).update(state="running", owner_token="a" * 32, attempt=1)

    assert "Started in the meantime" in admin_client.post(address, form_of(page), follow=True).text
    assert Run.objects.get(pk=started.pk).cancel_requested_at is None
    assert Run.objects.get(pk=waiting.pk).state == "cancelled"
    assert Run.objects.get(pk=shown_running.pk).cancel_requested_at is not None


@pytest.mark.parametrize(
    ("change", "shown"), [({"arguments": {"batch": 4711}}, "4711"), ({"owner": "ratna"}, "8822")]
)
def test_run_now_keeps_what_was_typed_unless_the_arguments_changed(admin_client, change, shown):
    page = admin_client.get(address := url("run_now", make_invoice_schedule().pk))
    Schedule.objects.update(**change)
    typed = {"arguments": '{"batch": 8822}', "nominal_at": "2026-06-01T02:00"}
    form = admin_client.post(address, form_of(page, **typed)).context["form"]
    assert shown in form["arguments"].value()
    assert (form["reason"].value(), form["nominal_at"].value()) == ("Test", typed["nominal_at"])


@pytest.mark.parametrize(
    "words", [["delete"], ["backfill", "--from", "2026-06-01", "--to", "2026-06-02"]]
)
def test_a_command_refuses_a_schedule_that_was_edited_during_its_prompt(monkeypatch, words):
    monkeypatch.setattr(Console, "confirm", lambda *_args, **_kwargs: edit())
    answer = ctl(*words, make_schedule().key, "--reason", "Test")
    assert "changed by someone else" in answer.error
    assert (Schedule.objects.count(), Run.objects.count()) == (1, 0)


def test_a_release_is_refused_if_its_run_ends_during_the_request(namespace):
    schedule = make_schedule()
    ended = make_past_run(schedule, "succeeded")
    healthy = make_run(schedule, "running", node=make_node())
    hold(f"schedule:{schedule.pk}", "a" * 32, holder="web-2", namespace=namespace)

    with pytest.raises(RunMovedOn, match="no longer holds the lock"):
        release_lock(f"schedule:{schedule.pk}", run=ended, **OTHER)
    assert Run.objects.get(pk=healthy.pk).state == "running"
    assert is_held(f"schedule:{schedule.pk}")


def test_drain_names_the_queues_that_it_leaves_without_a_node(admin_client):
    make_schedule()
    node, _other = make_node("web-1"), make_node("web-2", queues="reports")
    page = admin_client.get(url("drain_node", node.pk)).text
    assert "No other node serves these queues, so their runs will not start: default." in page
    assert "remains active" not in page


def test_the_drain_command_names_those_queues_too(namespace):
    drain_node(namespace).change()
    answer = ctl("drain", "web-1", "--reason", "Test", "--dry-run")
    assert "so their runs will not start: default." in answer.error


def test_a_command_releases_no_lock_that_changed_hands_during_its_prompt(monkeypatch, namespace):
    case = held_lock(namespace)
    monkeypatch.setattr(Console, "confirm", lambda *_args, **_kwargs: case.change())
    answer = ctl("locks", "release", "close", "--reason", "Test")
    assert "another holder now; nothing was changed" in answer.error
    assert sorted(Run.objects.values_list("state", flat=True)) == ["running", "succeeded"]
    assert is_held(f"schedule:{Schedule.objects.get().pk}")
