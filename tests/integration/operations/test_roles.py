"""The permissions of the default viewer and operator groups."""

import json
from typing import Any

import pytest
from django.apps import apps
from django.contrib.auth.models import Group, Permission
from django.core.management import call_command
from django.test import Client
from django.urls import reverse

from distcron_app.admin.schedule_actions import ADMIN_ACTIONS
from distcron_app.models import AuditEntry, RunOutput, Schedule
from distcron_app.operations import roles
from tests.factories import make_run, make_schedule, make_user
from tests.integration.admin.schedule_pages import action_url

pytestmark = pytest.mark.django_db

LIST = "admin:distcron_schedule_changelist"
MAY = {roles.VIEWER: set(), roles.OPERATOR: {"run", "pause", "resume", "backfill"}}


def member_of(role: str) -> Client:
    user = make_user()
    user.groups.add(Group.objects.get(name=role))
    client = Client()
    client.force_login(user)
    return client


def confirmation_data(schedule: Schedule) -> dict[str, Any]:
    """Return form data that every confirmation page accepts."""
    return {
        "ids": schedule.pk,
        "idempotency_key": "key-of-the-form",
        "confirm": "yes",
        "reason": "why",
        "timezone": "Europe/Riga",
        "first_at": "2026-01-01",
        "last_at": "2026-01-01",
    }


def test_migrate_has_made_the_groups_with_every_permission_that_they_name() -> None:
    for name, permissions in roles.PERMISSIONS.items():
        held = Group.objects.get(name=name).permissions.select_related("content_type")
        assert {f"{each.content_type.app_label}.{each.codename}" for each in held} == {*permissions}


def test_a_group_that_was_changed_or_deleted_stays_so_at_the_next_migrate() -> None:
    Group.objects.get(name=roles.VIEWER).delete()
    operator = Group.objects.get(name=roles.OPERATOR)
    operator.permissions.set(Permission.objects.filter(codename="view_schedule"))
    call_command("migrate", verbosity=0)
    assert not Group.objects.filter(name=roles.VIEWER).exists()
    assert operator.permissions.count() == 1


@pytest.mark.tier("ci")
@pytest.mark.parametrize("verb", list(ADMIN_ACTIONS))
@pytest.mark.parametrize("role", list(MAY))
def test_a_hidden_button_is_refused_when_it_is_posted_all_the_same(role: str, verb: str) -> None:
    schedule = make_schedule(state="paused" if verb == "resume" else "active")
    client = member_of(role)
    listed = client.get(reverse(LIST)).text
    before = Schedule.objects.values().get()

    answer = client.post(action_url(verb), confirmation_data(schedule))

    is_allowed = verb in MAY[role]
    assert (f'formaction="{action_url(verb)}"' in listed) is is_allowed
    assert answer.status_code in ((200, 302) if is_allowed else (403,))
    if not is_allowed:
        assert Schedule.objects.values().get() == before
        assert AuditEntry.objects.count() == 0


def test_only_an_operator_reads_run_output() -> None:
    run = make_run()
    RunOutput.objects.create(run=run, output="the-output")
    address = reverse("admin:distcron_run_change", args=[run.pk])
    assert "the-output" not in member_of(roles.VIEWER).get(address).text
    assert "the-output" in member_of(roles.OPERATOR).get(address).text


@pytest.mark.parametrize(("enabled", "count"), [(True, 2), (False, 0)])
def test_default_groups_can_be_turned_off(settings, enabled, count):
    settings.DISTCRON = {"CREATE_DEFAULT_GROUPS": enabled, "MISSPELLED": 1}
    Group.objects.all().delete()
    roles.create_default_groups(apps.get_app_config("distcron"), using="default")
    assert Group.objects.count() == count


@pytest.mark.parametrize(("is_testing", "count"), [(True, 0), (False, 2)])
def test_a_test_database_gets_no_groups_by_default(settings, monkeypatch, is_testing, count):
    settings.DISTCRON = {}
    if not is_testing:
        monkeypatch.setattr(roles, "is_testing", lambda: False)
    Group.objects.all().delete()
    roles.create_default_groups(apps.get_app_config("distcron"), using="default")
    assert Group.objects.count() == count


@pytest.mark.parametrize(("name", "keeps"), [("Customers", False), (roles.OPERATOR, True)])
def test_a_fixture_inherits_no_permissions_of_a_default_group(tmp_path, name, keeps):
    pk = Group.objects.get(name=roles.OPERATOR).pk
    fixture = tmp_path / "groups.json"
    fixture.write_text(json.dumps([{"model": "auth.group", "pk": pk, "fields": {"name": name}}]))
    call_command("loaddata", fixture, verbosity=0)
    assert Group.objects.get(name=name).permissions.exists() is keeps
