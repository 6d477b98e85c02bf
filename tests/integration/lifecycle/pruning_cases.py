"""Retention tests that run on both a plain and a partitioned runs table."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.conf import settings
from django.db import connection
from django.test import override_settings
from django.test.utils import CaptureQueriesContext

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import Decision, PruneOptions
from distcron_app.lifecycle.history import expired_runs
from distcron_app.lifecycle.history.pruning import count_prunable_and_protected, delete_runs
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Attempt, Run, RunDay, RunOutput, Schedule
from tests.factories import make_node, make_run, make_schedule
from tests.integration.lifecycle.history import fill_history


def configured(**keys: int) -> Any:
    return override_settings(DISTCRON=settings.DISTCRON | keys)


@pytest.fixture(autouse=True)
def thirty_and_ninety_days() -> Iterator[None]:
    with configured(KEEP_DAYS=30, KEEP_FAILED_DAYS=90):
        yield


def make_finished_run(
    schedule: Schedule, state: str = "succeeded", *, days: float, **values: Any
) -> Run:
    """Return a 1.5-second run that ended the given number of days ago."""
    at = database_now() - timedelta(days=days)
    facts = {"due_at": at, "started_at": at - timedelta(seconds=1.5), "finished_at": at}
    return make_run(schedule=schedule, state=state, **facts | values)


def remaining_run_ids() -> set[int]:
    return set(Run.objects.values_list("pk", flat=True))


def prune_all(**options: Any) -> int:
    """Prune until the pass over the schedules is complete; return the number of deleted rows."""
    count, after = 0, 0
    while True:
        step = lifecycle.prune(after, **options)
        count += step.count
        if step.after is None:
            return count
        after = step.after


def find_expired(schedule_id: Any) -> dict[int, str]:
    searches = expired_runs.searches([schedule_id], PruneOptions())
    return dict(run for search in searches for run in search.find(10).items())


@pytest.mark.every_database
class TestDeletedRuns:
    def test_runs_older_than_the_projects_days(self) -> None:
        schedule = make_schedule()
        for state in ("succeeded", "skipped", "cancelled"):
            make_finished_run(schedule, state, days=31)
        young = make_finished_run(schedule, days=29)
        assert prune_all() == 3
        assert remaining_run_ids() == {young.pk}

    def test_failed_and_lost_runs_stay_longer(self) -> None:
        schedule = make_schedule()
        kept = {make_finished_run(schedule, state, days=89).pk for state in ("failed", "lost")}
        for state in ("failed", "lost"):
            make_finished_run(schedule, state, days=91)
        assert prune_all() == 2
        assert remaining_run_ids() == kept

    def test_failed_runs_are_never_kept_shorter_than_the_others(self) -> None:
        schedule = make_schedule(keep_days=365)
        make_finished_run(schedule, "failed", days=360)
        make_finished_run(schedule, "failed", days=366)
        assert prune_all() == 1

    def test_days_of_the_schedule_come_before_the_projects(self) -> None:
        short, forever = make_schedule(keep_days=7), make_schedule(keep_days=0)
        make_finished_run(short, days=8)
        kept = {
            make_finished_run(forever, days=4000).pk,
            make_finished_run(forever, "failed", days=4000).pk,
        }
        assert prune_all() == 1
        assert remaining_run_ids() == kept

    def test_zero_days_in_the_settings_keep_everything(self) -> None:
        make_finished_run(make_schedule(), "failed", days=4000)
        make_finished_run(make_schedule(), days=4000)
        with configured(KEEP_DAYS=0):
            assert prune_all() == 0
        assert prune_all() == 2

    def test_only_the_newest_n_runs_are_kept(self) -> None:
        schedule = make_schedule(keep_succeeded=2, keep_failed=1)
        make_finished_run(schedule, days=3)
        make_finished_run(schedule, "skipped", days=2)
        make_finished_run(schedule, "failed", days=2)
        kept = [
            make_finished_run(schedule, days=1),
            make_finished_run(schedule, "cancelled", days=1),
            make_finished_run(schedule, "lost", days=1),
        ]
        assert prune_all() == 3
        assert remaining_run_ids() == {run.pk for run in kept}

    def test_numbers_of_the_settings_hold_for_schedules_without_their_own(self) -> None:
        plain, own = make_schedule(), make_schedule(keep_succeeded=0)
        for schedule in (plain, own):
            make_finished_run(schedule, days=2)
            make_finished_run(schedule, days=1)
        with configured(KEEP_SUCCEEDED=1):
            assert prune_all() == 1
        assert Run.objects.filter(schedule=own).count() == 2

    def test_runs_of_a_deleted_schedule_follow_the_projects_days(self) -> None:
        schedule = make_schedule(keep_days=0)
        make_finished_run(schedule, days=31, scheduled_at=datetime(2026, 1, 2, tzinfo=UTC))
        young = make_finished_run(schedule, days=29)
        schedule.delete()
        assert prune_all() == 1
        assert remaining_run_ids() == {young.pk}

    def test_output_and_attempts_go_with_the_run(self) -> None:
        run = make_finished_run(make_schedule(), days=31)
        kept = make_finished_run(make_schedule(), days=1)
        for each in (run, kept):
            RunOutput.objects.create(run=each, output="text")
            Attempt.objects.create(
                run=each, number=1, fencing_token=1, ended_at=each.due_at, reason="error"
            )
        assert prune_all() == 1
        assert list(RunOutput.objects.values_list("run", flat=True)) == [kept.pk]
        assert list(Attempt.objects.values_list("run", flat=True)) == [kept.pk]

    def test_a_backlog_larger_than_the_sample_leaves_the_newest_runs(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(expired_runs, "_CLAIMABLE_MARGIN", 0)
        monkeypatch.setattr(expired_runs, "_RETAINED_PER_SEARCH", 6)
        schedules = [make_schedule(keep_succeeded=3) for _ in range(3)]
        # The index is in a different order than the ids.
        runs = [
            make_finished_run(schedule, Run.ENDED_STATES[number % 3], days=number % 4)
            for number in range(9)
            for schedule in schedules
        ]
        assert count_prunable_and_protected()[0] == 18
        assert prune_all(batch=2) == 18
        assert remaining_run_ids() == {run.pk for run in runs[-9:]}

    def test_the_number_of_queries_does_not_grow_with_the_schedules(self) -> None:
        counts = []
        for size in (1, 10):
            fill_history(
                [make_schedule(keep_succeeded=1) for _ in range(size)], 3 * size, database_now()
            )
            with CaptureQueriesContext(connection) as queries:
                assert prune_all() == 2 * size
            counts.append(len(queries))
        assert counts[1] <= counts[0]

    def test_a_run_over_both_limits_is_counted_once(self) -> None:
        fill_history([make_schedule(keep_succeeded=1)], 3, database_now() - timedelta(days=31))
        assert count_prunable_and_protected()[0] == 3
        assert prune_all() == 3

    def test_many_schedules_are_walked_in_steps(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(expired_runs, "SCHEDULES_PER_STEP", 50)
        schedules = [make_schedule() for _ in range(55)]
        for schedule in schedules:
            make_finished_run(schedule, days=31)
        first = lifecycle.prune()
        assert (first.count, first.after) == (50, schedules[49].pk)
        rest = lifecycle.prune(schedules[49].pk)
        assert (rest.count, rest.after) == (5, None)

    def test_a_step_deletes_one_batch_and_does_not_advance_if_more_remain(self) -> None:
        schedule = make_schedule()
        for _ in range(5):
            make_finished_run(schedule, days=31)
        step = lifecycle.prune(batch=3)
        assert (step.count, step.after) == (3, 0)
        step = lifecycle.prune(batch=3)
        assert (step.count, step.after) == (2, None)

    def test_one_schedule_with_other_limits(self) -> None:
        wanted, other = make_schedule(), make_schedule()
        for schedule in (wanted, other):
            make_finished_run(schedule, days=6)
            make_finished_run(schedule, "failed", days=2)
            make_finished_run(schedule, "failed", days=1)
        limits = PruneOptions(schedule_id=wanted.pk, keep_days=5, keep_failed=1)
        assert count_prunable_and_protected(limits)[0] == 2
        assert prune_all(limits=limits) == 2
        assert Run.objects.filter(schedule=other).count() == 3


@pytest.mark.every_database
class TestRetainedRuns:
    @pytest.mark.parametrize("state", ["queued", "claimed", "running"])
    def test_open_runs_stay_however_old(self, state: str) -> None:
        make_finished_run(
            make_schedule(keep_succeeded=1, keep_failed=1), state, days=4000, finished_at=None
        )
        assert count_prunable_and_protected()[0] == 0
        assert prune_all() == 0

    def test_a_scheduled_time_that_may_still_be_planned_stays(self) -> None:
        schedule = make_schedule()
        at = database_now() - timedelta(days=40)
        runs = [
            make_finished_run(schedule, days=31, scheduled_at=at + timedelta(days=number))
            for number in range(3)
        ]
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=at + timedelta(days=1))
        assert count_prunable_and_protected()[0] == 1
        assert prune_all() == 1
        assert remaining_run_ids() == {runs[1].pk, runs[2].pk}

    def test_the_newest_scheduled_time_of_a_schedule_stays(self) -> None:
        schedule = make_schedule()
        newest = make_finished_run(
            schedule, days=31, scheduled_at=database_now() - timedelta(days=31)
        )
        make_finished_run(schedule, days=32, scheduled_at=database_now() - timedelta(days=32))
        assert prune_all() == 1
        assert remaining_run_ids() == {newest.pk}

    def test_planning_after_a_raw_change_does_not_return_to_pruned_times(self) -> None:
        schedule = make_schedule(kind="interval", cron="", interval_seconds=86_400)
        start = database_now() - timedelta(days=40)
        for number in range(10):
            make_finished_run(schedule, days=31, scheduled_at=start + timedelta(days=number))
        assert prune_all() == 9
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=None, planned_from=start)
        schedule.refresh_from_db()
        assert schedule.planning_start(database_now()) == start + timedelta(days=9)

    def test_a_run_that_became_claimable_after_the_search_stays(self) -> None:
        schedule, now = make_schedule(keep_succeeded=1), database_now()
        older = make_finished_run(schedule, days=2, scheduled_at=now - timedelta(days=2))
        make_finished_run(schedule, days=1, scheduled_at=now - timedelta(days=1))
        found = find_expired(schedule.pk)
        assert set(found) == {older.pk}
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=older.scheduled_at)
        assert delete_runs(found) == 0
        assert find_expired(schedule.pk) == {}
        assert not RunDay.objects.exists()

    def test_a_run_that_a_user_started_again_meanwhile_stays(self) -> None:
        run = make_finished_run(make_schedule(), "failed", days=91)
        found = find_expired(run.schedule_id)
        assert set(found) == {run.pk}
        Run.objects.filter(pk=run.pk).update(state="queued", finished_at=None)
        assert delete_runs(found) == 0
        Run.objects.filter(pk=run.pk).update(state="failed", finished_at=database_now())
        assert delete_runs(found) == 0
        assert remaining_run_ids() == {run.pk}


def test_a_stale_planner_cannot_run_a_pruned_occurrence_again() -> None:
    node = make_node()
    schedule = make_schedule(
        kind="interval",
        cron="",
        interval_seconds=86_400,
        interval_anchor=datetime(2026, 1, 1, tzinfo=UTC),
    )
    at = database_now().replace(microsecond=0) - timedelta(days=40)
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=at)
    schedule.refresh_from_db()
    stale = Decision(
        schedule_id=schedule.pk,
        version=schedule.version,
        seen_next_run_at=at,
        next_run_at=at + timedelta(days=1),
        owner_token=new_owner_token(),
        run_at=at,
    )
    make_finished_run(schedule, days=39, scheduled_at=at)
    make_finished_run(schedule, days=38, scheduled_at=at + timedelta(days=1))
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=at + timedelta(days=2))
    Schedule.objects.filter(pk=schedule.pk).update(version=stale.version)
    assert prune_all() == 1
    assert not Run.objects.filter(scheduled_at=at).exists()

    assert lifecycle.claim([stale], node.pk).runs == ()
    assert not Run.objects.filter(scheduled_at=at).exists()
