"""Finished one-offs are deleted with their runs after KEEP_ONE_OFF_DAYS."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app.checks.doctor import schedules as doctor
from distcron_app.conf import get_config
from distcron_app.lifecycle.history import one_offs
from distcron_app.lifecycle.nodes import SINGLE_SHARD
from distcron_app.models import AuditEntry, ChainLink, Run, RunDay, RunOutput, Schedule
from distcron_app.operations import pruning
from distcron_app.scheduler.housekeeping.pruner import Pruner
from tests.clock import ManualClock, days_ago
from tests.factories import make_run, make_schedule
from tests.integration.schedulerctl import ctl
from tests.integration.stored_schedules import schedule_keys

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


@pytest.fixture(autouse=True)
def expiry(settings):
    settings.DISTCRON = {**settings.DISTCRON, "KEEP_ONE_OFF_DAYS": 7}


def finished(key="", *, days=10, outcome="succeeded", **values):
    """Return a one-off that was created, and ran, this many days ago."""
    at = days_ago(days)
    schedule = make_schedule(key, kind="once", cron="", run_at=days_ago(-1))
    stored = {"state": "exhausted", "next_run_at": None, "run_at": at, "updated_at": at}
    Schedule.objects.filter(pk=schedule.pk).update(**stored | values)
    make_run(schedule, outcome, scheduled_at=at, due_at=at, finished_at=at)
    return schedule


def prune():
    return pruning.prune_one_offs(actor="operator", via="cli", should_continue=lambda count: True)


def test_node_deletes_an_old_one_off_with_everything_about_its_runs():
    old, new = finished("old"), finished("new", days=6)
    RunOutput.objects.create(run=old.runs.get())
    RunDay.objects.create(schedule=old, day=days_ago(10).date())
    events = []
    log = lambda event, **fields: events.append((event, fields))  # noqa: E731
    Pruner(clock=ManualClock(), log=log, shard=lambda: SINGLE_SHARD).prune_if_due()
    assert schedule_keys() == {"new"}
    assert Run.objects.get().schedule == new
    assert (RunOutput.objects.count(), RunDay.objects.count()) == (0, 0)
    assert events == [("pruned_one_offs", {"count": 1})]
    entry = AuditEntry.objects.get()
    assert (entry.verb, entry.via, entry.after["keys"]) == ("prune", "scheduler", ["old"])


def test_nothing_expires_by_default(settings, django_assert_num_queries):
    settings.DISTCRON = {k: v for k, v in settings.DISTCRON.items() if k != "KEEP_ONE_OFF_DAYS"}
    finished(days=2000)
    with django_assert_num_queries(0):
        assert prune() == 0


def test_only_one_offs_that_nothing_needs_expire():
    finished("expired")
    finished("failed-long-ago", days=91, outcome="failed")
    finished("own-limit-reached", days=21, keep_days=20)
    finished("removed-from-code", defined_in="shop.jobs:1", left_code_at=days_ago(9))
    expired = schedule_keys()
    finished("failed", days=89, outcome="failed")
    finished("lost", days=89, outcome="lost")
    finished("waits-for-a-retry", outcome="queued")
    finished("edited", updated_at=days_ago(1))
    finished("own-limit", days=19, keep_days=20)
    finished("own-limit-is-lower", days=3, keep_days=1)
    finished("unlimited", days=2000, keep_days=0)
    finished("in-code", defined_in="shop.jobs:1")
    finished("paused", state="paused")
    finished("ended-cron", kind="cron", cron="0 2 * * *")
    make_run(finished("run-again"), finished_at=days_ago(1))
    ChainLink.objects.create(schedule=finished("parent"), follower=finished("follower"))
    kept = schedule_keys() - expired
    assert prune() == len(expired)
    assert schedule_keys() == kept


def test_failures_that_are_kept_forever_keep_their_one_off(settings):
    settings.DISTCRON = {**settings.DISTCRON, "KEEP_FAILED_DAYS": 0}
    finished("failed", days=2000, outcome="failed")
    finished("succeeded")
    prune()
    assert schedule_keys() == {"failed"}


def test_one_off_that_is_used_again_after_the_search_stays():
    schedule, expired = finished(), one_offs.expired_one_offs()
    assert expired.count() == 1
    make_run(schedule, "queued")
    assert one_offs.delete_one_offs([schedule.pk], expired) == []
    assert schedule.runs.count() == 2


def test_statements_do_not_grow_with_the_batch():
    counts = []
    for size in (2, 8):
        for _ in range(size):
            finished()
        with CaptureQueriesContext(connection) as queries:
            assert prune() == size
        counts.append(len(queries))
    assert counts[0] == counts[1]


def test_prune_command_previews_and_deletes_them():
    for key in ("first", "second", "third"):
        finished(key)
    assert "3 finished one-offs would also be deleted" in ctl("prune", "--dry-run").out
    assert len(schedule_keys()) == 3
    result = ctl("prune", "--schedule", "first", "--yes", "--json").data
    assert (result["prunable_one_offs"], result["deleted_one_offs"]) == (1, 1)
    assert "2 finished one-offs deleted" in ctl("prune", "--yes").out
    assert (schedule_keys(), Run.objects.count()) == (set(), 0)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("days", "count", "warns"), [(0, 2, True), (0, 1, False), (7, 2, False)])
def test_doctor_suggests_the_setting_when_they_pile_up(settings, monkeypatch, days, count, warns):
    monkeypatch.setattr(doctor, "_MANY_ONE_OFFS", 2)
    settings.DISTCRON = {**settings.DISTCRON, "KEEP_ONE_OFF_DAYS": days}
    for _ in range(count):
        finished()
    fixes = [finding.fix for finding in doctor.check_schedules(get_config())]
    assert any("KEEP_ONE_OFF_DAYS" in fix for fix in fixes) is warns
