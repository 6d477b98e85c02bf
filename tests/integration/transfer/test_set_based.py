"""Imports and syncs write in batches, with the results of single writes."""

import dataclasses

import pytest
from django.db import connection

from distcron_app import cron
from distcron_app.models import Calendar, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.transfer.importer import ImportEntry
from distcron_app.transfer.plans import apply_plan, import_schedules, plan_import
from distcron_app.transfer.sync.synchronizer import sync
from tests.code import Code
from tests.factories import make_schedule, make_user
from tests.integration.set_based import count_statements, outcome_of

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

AUTHOR = Actor("ana", None, "cli", "Moved")


def mixed_entries(version, prefix="a"):
    Calendar.objects.get_or_create(name="Weekends", weekdays="5,6")
    common = {"job": "project.demo.heartbeat", "cron": f"{version} * * * *"}
    command = {"job": "distcron.management_command", "arguments": {"command": "clearsessions"}}
    variants = [
        {"columns": common | {"calendar": "weekends"}, "is_replacement": True},
        {"columns": common, "paused": "Not yet", "imported_from": {"id": version}},
        {"columns": common | command, "starts": [("succeeded", f"{prefix}-{version - 1}")]},
    ]
    return [
        ImportEntry(key=f"{prefix}-{number}", origin="file", **values)
        for number, values in enumerate(variants)
    ]


def import_planned(entries, author=AUTHOR):
    results = apply_plan(plan_import(entries, author), author, lambda _count: True)
    assert [each.problems for each in results] == [()] * len(entries)


@pytest.fixture(autouse=True)
def _allow_command(settings):
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["clearsessions"]}


def test_planned_import_equals_single_imports(frozen_clock):
    author = Actor("ana", make_user(), "cli", "Moved")
    import_planned(mixed_entries(1))
    frozen_clock.advance(7200)
    entries = [*mixed_entries(2), *mixed_entries(1, "b")]

    together = outcome_of(lambda: import_planned(entries, author))

    assert together == outcome_of(lambda: [import_schedules([each], author) for each in entries])


@pytest.mark.tier("ci")
def test_statements_of_an_import_do_not_grow(frozen_clock):
    import_planned(mixed_entries(1, "warm"))

    def counts(prefixes):
        for version in (1, 2, 2):
            entries = [entry for prefix in prefixes for entry in mixed_entries(version, prefix)]
            yield count_statements(lambda entries=entries: import_planned(entries))
            frozen_clock.advance(7200)

    assert list(counts("ab")) == list(counts("cdefgh"))


def test_edit_after_the_plan_is_kept():
    row = make_schedule("a")
    entries = [ImportEntry(key="a", origin="file", columns={"owner": "billing"})]
    plan = plan_import(entries, AUTHOR)
    row.notes = "Edited meanwhile"
    row.save()

    apply_plan(plan, AUTHOR, lambda _count: True)

    assert Schedule.objects.values_list("owner", "notes").get() == ("billing", "Edited meanwhile")


def test_row_that_the_database_rejects_is_reported_and_the_others_are_written():
    def reject(execute, sql, params, many, context):
        if sql.startswith("INSERT") and "poison" in repr(params):
            context["cursor"].execute("INSERT INTO distcron_schedule (name) VALUES (NULL)")
        return execute(sql, params, many, context)

    first, second, third = mixed_entries(1)
    second = dataclasses.replace(second, columns={**second.columns, "notes": "poison"})
    with connection.execute_wrapper(reject):
        results = import_schedules([first, second, third], AUTHOR)

    assert [each.outcome for each in results] == ["created", "refused", "created"]
    assert [error.code for error in results[1].errors] == ["rejected"]
    assert list(Schedule.objects.values_list("key", flat=True)) == ["a-0", "a-2"]


def test_statements_of_a_sync_do_not_grow(monkeypatch):
    code = Code(monkeypatch)

    def counts(size):
        # Created, changed, removed from the code, and restored.
        for hour, count in ((1, size), (2, size), (2, 0), (3, size)):
            code.define(*(cron(f"0 {hour} * * *", key=f"k{size}-{n}") for n in range(count)))
            yield count_statements(lambda: sync("deploy"))
        assert set(Schedule.objects.values_list("cron", "state")) == {("0 3 * * *", "active")}
        Schedule.objects.all().delete()

    assert list(counts(2)) == list(counts(8))
