"""Audit entries as sentences and single arguments."""

from datetime import UTC

import pytest

from distcron_app.models import AuditEntry
from distcron_app.queries.scheduling import changes
from tests.factories import make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

EDITS = (
    ["cron=0 9 * * mon\n30 17 * * mon"],
    ["interval_seconds=5400"],
    [
        "kind=calendar",
        "calendar_every=2",
        "calendar_unit=weeks",
        "calendar_date=2090-01-02",
        "calendar_time=08:00",
    ],
    ["calendar_every=3"],
    ["calendar_unit=months"],
    ["run_at=2090-01-01T00:00Z"],
    ["kind=manual", "timezone=UTC"],
)


def test_each_edit_reads_as_it_did_when_it_was_made(django_assert_num_queries, monkeypatch):
    schedule, expected = make_schedule("close"), {}
    for edit in EDITS:
        before = schedule.in_words()
        assert ctl("edit", "close", *(f"--set={each}" for each in edit)).code == 0
        schedule.refresh_from_db()
        expected[AuditEntry.objects.first()] = [("Schedule", before, schedule.in_words())]

    with django_assert_num_queries(2):
        found = changes.read_changes(expected)
    assert {entry: found[entry.pk].rows for entry in expected} == expected

    assert ctl("delete", "close", "--reason", "done", "--yes").code == 0
    assert {entry: changes.read_changes([entry])[entry.pk].rows for entry in expected} == expected

    monkeypatch.setattr(changes, "_MAX_LATER_EDITS", 1)
    entry = [*expected][3]
    assert changes.read_changes([entry])[entry.pk] == ([], entry.before, entry.after)


@pytest.mark.parametrize("old", ["not cron", "0 9 * * 1"])
def test_cron_stays_if_no_sentence_shows_the_change(old):
    (row,) = changes.describe_changes({"cron": old}, {"cron": "0 9 * * mon"}, {}).differences(UTC)

    assert row[1:] == (old, "0 9 * * mon")


@pytest.mark.parametrize(
    ("old", "new", "row"),
    [
        ({"a": 1, "b": 2}, {"a": True, "b": 2}, ("Argument a", "1", "true")),
        ({}, {"a": None}, ("Argument a", "", "null")),
        ({"a": {"b": "", "c": 1}}, {"a": {"c": 1}}, ("Argument a.b", '""', "")),
        ({"password": "one"}, {"password": "two"}, ("Arguments", "", "a masked value changed")),
    ],
)
def test_only_the_changed_argument_is_listed(old, new, row):
    found = changes.describe_changes({"arguments": old}, {"arguments": new}, {})

    assert found.differences(UTC) == [row]
