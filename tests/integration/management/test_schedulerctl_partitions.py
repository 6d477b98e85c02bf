"""``schedulerctl partitions``: preview, confirmation and auditing."""

from collections.abc import Iterator
from datetime import timedelta

import pytest
from django.conf import settings
from django.db import connection
from django.test import override_settings

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Run
from tests.factories import make_invoice_schedule, make_past_run
from tests.integration.partitioned import partition_as_if_earlier
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

only_postgresql = pytest.mark.databases("postgresql")


@pytest.fixture(autouse=True)
def thirty_days() -> Iterator[None]:
    with override_settings(DISTCRON=settings.DISTCRON | {"KEEP_DAYS": 30, "KEEP_FAILED_DAYS": 30}):
        yield


def names() -> list[str]:
    return [each.name for each in lifecycle.partitions() or ()]


def test_unpartitioned_table_is_reported() -> None:
    assert "not partitioned" in ctl("partitions").out
    assert ctl("partitions", "--json").data["partitions"] is None


@pytest.mark.parametrize("action", ["extend", "disable"])
def test_without_partitions_it_shows_how_to_enable_them(action: str) -> None:
    answer = ctl("partitions", action, "--yes")
    assert (answer.code, answer.out) == (5, "")
    assert "schedulerctl partitions enable" in answer.error


@pytest.mark.databases("sqlite", "mysql")
def test_partitions_require_postgresql() -> None:
    answer = ctl("partitions", "enable", "--yes")
    assert answer.code == 5
    assert "PostgreSQL" in answer.error
    assert ctl("partitions", "prune", "--yes").out == "Nothing to do.\n"


@only_postgresql
def test_enable_asks_first_and_is_audited() -> None:
    refused = ctl("partitions", "enable")
    assert refused.code == 5
    assert "Add --yes" in refused.error
    planned = ctl("partitions", "enable", "--dry-run", "--json").data
    assert names() == []
    made = ctl("partitions", "enable", "--yes", "--reason", "a billion a day", "--json").data
    assert (planned.pop("dry_run"), made.pop("dry_run")) == (True, False)
    assert made == planned
    assert [each["name"] for each in made["made"]] == names()
    entry = AuditEntry.objects.get()
    assert (entry.verb, entry.object_type, entry.reason) == ("change", "run", "a billion a day")
    assert entry.after == {"partitions_made": names()}


@only_postgresql
def test_extend_makes_as_many_as_are_wanted_once() -> None:
    partition_as_if_earlier(days=40)
    before = names()
    assert len(ctl("partitions", "extend", "--ahead", "5", "--no-header").lines) == 2
    assert len(names()) == len(before) + 2
    assert ctl("partitions", "extend", "--ahead", "5").out == "Nothing to do.\n"


@only_postgresql
def test_prune_drops_expired_partitions() -> None:
    partition_as_if_earlier(days=110)  # The first partition starts up to 32 days later.
    schedule = make_invoice_schedule()
    for days in (1, 70):
        at = database_now() - timedelta(days=days)
        make_past_run(schedule, "succeeded", scheduled_at=at, due_at=at, finished_at=at)
    before = names()
    assert ctl("partitions", "prune").code == 5
    assert names() == before
    answer = ctl("partitions", "prune", "--yes", "--json")
    gone = [each["name"] for each in answer.data["dropped"]]
    assert gone
    assert names() == before[len(gone) :]
    assert f"{gone[0]}: 100 %" in answer.error
    assert Run.objects.count() == 1
    assert AuditEntry.objects.get().after == {"partitions_dropped": gone}


@only_postgresql
def test_disable_leaves_one_table_with_all_runs() -> None:
    partition_as_if_earlier(days=40)
    run = make_past_run(make_invoice_schedule(), "succeeded", scheduled_at=database_now())
    connection.check_constraints()
    assert ctl("partitions", "disable", "--yes").code == 0
    assert "not partitioned" in ctl("partitions").out
    assert Run.objects.get() == run
