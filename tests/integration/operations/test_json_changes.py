"""JSON values that Python calls equal are different arguments, in every writer."""

import json

import pytest

from distcron_app import cron, job, schedules
from distcron_app.models import AuditEntry, Schedule
from distcron_app.transfer.sync import synchronizer
from tests.code import Code
from tests.factories import make_schedule
from tests.integration.admin.schedule_pages import submitted_data, url
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

JOB = "tests.configure"
CHANGES = [(1, True), (False, 0), (1, 1.0), ([{"n": 0}], [{"n": False}])]


@job(name=JOB)
def configure(options: dict) -> None:
    """Take any JSON."""


def arguments(value):
    return {"options": {"v": value}}


def in_python(row, given, client):
    schedules.update(row.key, arguments=given)


def in_a_shell(row, given, client):
    assert ctl("edit", row.key, "--set", f"arguments={json.dumps(given)}").code == 0


def in_the_admin(row, given, client):
    assert (
        client.post(url(row), submitted_data(row, arguments=json.dumps(given))).status_code == 302
    )


def define(value):
    job(name="tests.in_code", schedule=cron("0 2 * * *", arguments=arguments(value)))(configure)
    (entry,) = synchronizer.sync("deploy").entries
    return entry


def assert_stored_and_audited(value):
    expected = json.dumps(arguments(value))
    assert json.dumps(Schedule.objects.get().arguments) == expected
    assert json.dumps(AuditEntry.objects.latest("id").after["arguments"]) == expected


@pytest.mark.tier("ci")
@pytest.mark.parametrize("write", [in_python, in_a_shell, in_the_admin])
@pytest.mark.parametrize(("old", "new"), CHANGES)
def test_a_change_of_type_is_saved(write, old, new, admin_client):
    write(make_schedule(job=JOB, arguments=arguments(old)), arguments(new), admin_client)
    assert_stored_and_audited(new)


@pytest.mark.parametrize(("old", "new"), CHANGES)
def test_a_change_of_type_is_synced_and_can_be_overridden(old, new, monkeypatch):
    code = Code(monkeypatch)
    define(old)
    code.drop("tests.in_code")
    key = define(new).key
    assert_stored_and_audited(new)
    schedules.update(key, arguments=arguments(old))
    code.drop("tests.in_code")
    assert define(new).overridden == ("arguments",)
    assert_stored_and_audited(old)


@pytest.mark.parametrize("value", [1.0, -0.0, 1e16, 1e23, 1.5e300, 1e-7, 0.1 + 0.2, 10**30])
def test_a_number_that_the_database_rewrites_is_no_change(value):
    row = make_schedule(job=JOB, arguments=arguments(value))
    assert schedules.update(row.key, arguments=arguments(value)).version == row.version
