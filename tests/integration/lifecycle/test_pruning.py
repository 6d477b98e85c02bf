"""Retention, daily totals, and protection against rerunning pruned occurrences."""

import threading
from datetime import timedelta

import pytest
from django.core.exceptions import ValidationError
from django.db import connections

from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history.pruning import count_prunable_and_protected
from distcron_app.models import Run, RunDay
from distcron_app.queries.history.statistics import daily_counts
from tests.factories import make_schedule
from tests.integration.lifecycle.history import fill_history
from tests.integration.lifecycle.pruning_cases import (  # noqa: F401
    TestDeletedRuns,
    TestRetainedRuns,
    configured,
    find_expired,
    make_finished_run,
    prune_all,
    remaining_run_ids,
    test_a_stale_planner_cannot_run_a_pruned_occurrence_again,
    thirty_and_ninety_days,
)

pytestmark = pytest.mark.django_db


@pytest.mark.every_database
class TestDays:
    def test_totals_are_the_same_before_and_after(self) -> None:
        schedule = make_schedule()
        for days, state in ((32, "succeeded"), (32, "skipped"), (33, "cancelled"), (91, "failed")):
            make_finished_run(schedule, state, days=days)
        make_finished_run(schedule, days=32, started_at=None)
        make_finished_run(
            schedule, "failed", days=32
        )  # kept, although other runs of that day are deleted
        make_finished_run(make_schedule(), days=32)
        before = daily_counts(schedule.pk, days=100)
        assert prune_all() == 6
        assert daily_counts(schedule.pk, days=100) == before
        make_finished_run(schedule, days=32)
        assert prune_all() == 1
        day = {each.day: each for each in daily_counts(schedule.pk, days=100)}[
            (database_now() - timedelta(days=32)).date()
        ]
        assert day.states == {"succeeded": 3, "skipped": 1, "cancelled": 0, "failed": 1, "lost": 0}
        pruned = RunDay.objects.get(schedule=schedule, day=day.day)
        assert (pruned.timed, pruned.total_seconds, pruned.longest_seconds) == (3, 4.5, 1.5)

    def test_each_day_is_there_and_today_is_the_last(self) -> None:
        days = daily_counts(make_schedule().pk, days=3)
        today = database_now().date()
        assert [each.day for each in days] == [today - timedelta(days=ago) for ago in (2, 1, 0)]
        assert [each.count for each in days] == [0, 0, 0]

    def test_a_day_is_one_of_utc(self) -> None:
        schedule = make_schedule(keep_days=1)
        midnight = database_now().replace(hour=0, minute=0, second=0, microsecond=0)
        two_ago = midnight - timedelta(days=2)
        for at in (two_ago - timedelta(microseconds=1), two_ago, two_ago + timedelta(hours=2)):
            make_finished_run(schedule, days=0, finished_at=at, started_at=None)
        wanted = [1, 2, 0, 0]
        assert [each.count for each in daily_counts(schedule.pk, days=4)] == wanted
        assert prune_all() == 3
        assert [each.count for each in daily_counts(schedule.pk, days=4)] == wanted

    def test_the_longest_of_two_batches_is_kept(self) -> None:
        schedule = make_schedule()
        for seconds in (4.0, 0.25):
            run = make_finished_run(schedule, days=31)
            Run.objects.filter(pk=run.pk).update(
                started_at=run.finished_at - timedelta(seconds=seconds)
            )
            assert prune_all() == 1
        day = RunDay.objects.get()
        assert (day.timed, day.total_seconds, day.longest_seconds) == (2, 4.25, 4.0)


@pytest.mark.parametrize(
    ("field", "value", "text"),
    [
        ("keep_days", 36_501, "36500"),
        ("keep_succeeded", 10_000_001, "10000000"),
        ("keep_failed", 10_000_001, "10000000"),
    ],
)
def test_the_form_names_the_limit_that_is_too_large(field: str, value: int, text: str) -> None:
    schedule = make_schedule()
    setattr(schedule, field, value)
    with pytest.raises(ValidationError) as caught:
        schedule.full_clean()
    assert list(caught.value.message_dict) == [field]
    assert text in caught.value.messages[0]


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
def test_two_pruners_at_once_delete_each_run_once() -> None:
    schedules = [make_schedule() for _ in range(20)]
    at = database_now() - timedelta(days=40)
    fill_history(schedules, 3000, at)
    counts: list[int] = []
    barrier = threading.Barrier(2)

    def work() -> None:
        try:
            barrier.wait(30)
            counts.append(prune_all(batch=100))
        finally:
            connections.close_all()

    threads = [threading.Thread(target=work) for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(120)
    rest = prune_all()  # rows that each skipped because the other had locked them

    assert len(counts) == 2
    assert sum(counts) + rest == 3000
    assert Run.objects.count() == 0
    assert sum(day.succeeded for day in RunDay.objects.all()) == 3000


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)  # in one transaction MariaDB can purge nothing
def test_more_runs_than_a_batch_of_each_schedule_are_pruned_and_summed_up() -> None:
    schedules = [make_schedule() for _ in range(3)]
    fill_history(schedules, 3_600, database_now() - timedelta(days=40))
    kept = make_finished_run(schedules[0], days=1)

    assert count_prunable_and_protected()[0] == 3_600
    assert prune_all() == 3_600

    assert remaining_run_ids() == {kept.pk}
    assert sum(day.succeeded for day in RunDay.objects.all()) == 3_600
    assert sum(day.total_seconds for day in RunDay.objects.all()) == 1_800.0
