"""Claiming due schedules and queued runs."""

import dataclasses
from collections.abc import Collection
from datetime import timedelta
from itertools import pairwise
from typing import Any

import pytest
from django.db import connection, models
from django.test.utils import CaptureQueriesContext

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.lifecycle.nodes import SINGLE_SHARD, Shard
from distcron_app.locks.base import Lease, new_owner_token, schedule_lock_name
from distcron_app.locks.levels import Level
from distcron_app.models import Run, Schedule
from distcron_app.scheduler.claiming import dispatch
from distcron_app.scheduler.claiming.dispatch import Dispatcher
from distcron_app.scheduler.due.reader import HEAD_START, MIN_READ_ROWS, DueReader
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.factories import make_node, make_run, make_schedule
from tests.integration.lifecycle.fixtures import due_schedule, whole_second
from tests.integration.scheduler.members import CONFIG, CountingBackend, Member
from tests.messages import has_terms

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.every_database,
    pytest.mark.usefixtures("frozen_clock"),
]


def read_upcoming(member: Member, count: int, clock) -> set[int]:
    """Let the member read upcoming schedules; return their ids when they are due."""
    herd = {due_schedule(ago=1, interval_seconds=3600).pk for _ in range(count)}
    models.QuerySet(Schedule).update(next_run_at=database_now() + timedelta(seconds=0.5))
    assert member.tick().claimed.runs == ()
    clock.advance(0.505)
    assert member.dispatcher.is_due
    return herd


class TestOneTick:
    def test_a_due_schedule_is_claimed_and_its_next_run_planned(
        self, backend: CountingBackend
    ) -> None:
        schedule = due_schedule(ago=1)
        at = schedule.next_run_at
        tick = Member(backend).tick()
        assert [run.schedule.schedule_id for run in tick.claimed.runs] == [schedule.pk]
        schedule.refresh_from_db()
        assert at is not None
        assert schedule.next_run_at == at + timedelta(seconds=60)

    def test_nothing_due_costs_one_query_and_no_lock(
        self, backend: CountingBackend, django_assert_num_queries: Any
    ) -> None:
        member = Member(backend)
        make_schedule()
        with django_assert_num_queries(1):
            tick = member.tick()
        assert (tick.claimed.runs, tick.wait_seconds) == ((), 1.0)
        assert backend.calls == []

    def test_the_wait_ends_at_the_next_scheduled_time(self, backend: CountingBackend) -> None:
        schedule = due_schedule(ago=1, interval_seconds=3600)
        soon = database_now() + timedelta(seconds=0.6)
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=soon)
        assert Member(backend).tick().wait_seconds == pytest.approx(0.6, abs=0.002)

    @pytest.mark.tier("ci")
    def test_a_hundred_due_schedules_cost_one_lock_call(self, backend: CountingBackend) -> None:
        for _ in range(100):
            due_schedule(ago=1)
        tick = Member(backend).tick(capacity=100)
        assert len(tick.claimed.runs) == 100
        assert backend.calls == ["acquire"]

    def test_no_more_is_claimed_than_can_start(self, backend: CountingBackend) -> None:
        for _ in range(10):
            due_schedule(ago=1)
        assert len(Member(backend).tick(capacity=3).claimed.runs) == 3

    def test_two_nodes_share_the_due_schedules(self, backend: CountingBackend) -> None:
        schedules = {due_schedule(ago=1).pk for _ in range(10)}
        first, second = Member(backend), Member(backend)
        mine = first.tick(capacity=6).claimed.runs
        theirs = second.tick().claimed.runs
        assert {run.schedule.schedule_id for run in mine + theirs} == schedules
        assert len(mine) + len(theirs) == 10

    def test_each_node_claims_its_own_share_of_a_burst_first(
        self, backend: CountingBackend
    ) -> None:
        herd = {due_schedule(ago=1).pk for _ in range(CONFIG.slots + 2)}
        members = [(Member(backend), Shard(number, 2)) for number in range(2)]
        ticks = [member.dispatcher.tick(member.row.pk, 100, shard=at) for member, at in members]
        parts = [{run.schedule.schedule_id for run in tick.claimed.runs} for tick in ticks]
        assert [len({pk % 2 for pk in part}) for part in parts] == [1, 1]
        assert parts[0] | parts[1] == herd

    def test_another_nodes_unclaimed_share_is_claimed_in_the_next_tick(
        self, backend: CountingBackend
    ) -> None:
        herd = {due_schedule(ago=1).pk for _ in range(CONFIG.slots + 2)}
        member, claimed = Member(backend), set()
        for _ in range(2):
            tick = member.dispatcher.tick(member.row.pk, 100, shard=Shard(0, 2))
            claimed |= {run.schedule.schedule_id for run in tick.claimed.runs}
        assert claimed == herd

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize("number", [0, 1])
    def test_high_priority_schedules_do_not_wait_for_a_specific_node(
        self, backend: CountingBackend, number: int
    ) -> None:
        urgent = due_schedule(ago=1, priority=5)
        for _ in range(2 * CONFIG.slots):
            due_schedule(ago=1)
        member = Member(backend)
        tick = member.dispatcher.tick(member.row.pk, 1, shard=Shard(number, 2))
        assert [run.schedule.schedule_id for run in tick.claimed.runs] == [urgent.pk]

    @pytest.mark.tier("ci")
    def test_an_upcoming_burst_is_read_before_it_is_due(
        self, backend: CountingBackend, django_assert_num_queries: Any
    ) -> None:
        count = MIN_READ_ROWS + 1
        for _ in range(count):
            due_schedule(ago=1, interval_seconds=3600)
        Schedule.objects.update(next_run_at=database_now() + timedelta(seconds=0.9))
        member = Member(backend)
        assert member.tick(capacity=1).claimed.runs == ()
        # Bypass the model's manager, whose update would change the version.
        now = database_now()
        models.QuerySet(Schedule).update(next_run_at=now)
        reader = member.dispatcher._reader
        with django_assert_num_queries(1):  # the rules are already cached
            found = reader.schedules(count, 0, without=(), shard=SINGLE_SHARD, at=now)
        assert len(found) == count

    @pytest.mark.databases("postgresql")
    @pytest.mark.parametrize("is_late", [False, True])
    def test_a_prefetched_schedule_is_claimed_on_time_without_another_poll(
        self, backend: CountingBackend, is_late: bool, frozen_clock
    ) -> None:
        """A node that wakes late reads again, because the occurrence may have finished."""
        schedule = due_schedule(ago=1, interval_seconds=3600)
        at = database_now() + timedelta(seconds=0.5)
        models.QuerySet(Schedule).update(next_run_at=at)
        member = Member(backend)
        with CaptureQueriesContext(connection) as look:
            assert member.tick().claimed.runs == ()
        frozen_clock.advance(0.6 if is_late else 0.505)
        with CaptureQueriesContext(connection) as claim:
            tick = member.tick()
        (run,) = tick.claimed.runs
        assert (run.schedule.schedule_id, run.scheduled_at) == (schedule.pk, at)
        assert Run.objects.get().claimed_at >= at
        looks = {query["sql"][:200] for query in look}
        assert looks
        assert bool(looks & {query["sql"][:200] for query in claim}) is is_late
        # Another may have come meanwhile.
        assert is_late or tick.wait_seconds == 0

    @pytest.mark.databases("postgresql")
    def test_prefetched_schedules_without_a_slot_are_claimed_without_another_poll(
        self, backend: CountingBackend, django_assert_num_queries: Any, frozen_clock
    ) -> None:
        member = Member(backend)
        herd = read_upcoming(member, CONFIG.slots + 3, frozen_clock)
        first = member.tick(capacity=2)
        with django_assert_num_queries(0):
            assert 0 < member.tick(capacity=0).wait_seconds < 1
        with CaptureQueriesContext(connection) as second:
            rest = member.tick().claimed.runs
        assert {run.schedule.schedule_id for run in first.claimed.runs + rest} == herd
        looks = [query for query in second if query["sql"].startswith('SELECT "distcron_schedule"')]
        assert looks == []

    @pytest.mark.databases("postgresql")
    def test_other_nodes_get_time_to_claim_their_share_of_a_burst(
        self, backend: CountingBackend, django_assert_num_queries: Any, frozen_clock
    ) -> None:
        member, shard = Member(backend), Shard(0, 2)
        herd = read_upcoming(member, 2 * CONFIG.slots + 2, frozen_clock)
        own = member.dispatcher.tick(member.row.pk, 100, shard=shard).claimed.runs
        assert 0 < len(own) < len(herd)
        with django_assert_num_queries(0):
            tick = member.dispatcher.tick(member.row.pk, 100, shard=shard)
        assert tick.claimed.runs == ()
        assert 0 < tick.wait_seconds < 1
        frozen_clock.advance(HEAD_START.total_seconds())
        theirs = member.dispatcher.tick(member.row.pk, 100, shard=shard).claimed.runs
        assert {run.schedule.schedule_id for run in own + theirs} == herd

    def test_a_schedule_changed_after_the_prefetch_is_not_claimed(
        self, backend: CountingBackend, frozen_clock
    ) -> None:
        schedule = due_schedule(ago=1, interval_seconds=3600)
        models.QuerySet(Schedule).update(next_run_at=database_now() + timedelta(seconds=0.3))
        member = Member(backend)
        assert member.tick().claimed.runs == ()
        Schedule.objects.filter(pk=schedule.pk).update(state="paused")
        # The earlier read is trusted for only 10 ms after the scheduled time.
        frozen_clock.advance(0.305)
        assert member.dispatcher.is_due
        assert [member.tick().claimed.runs for _ in range(2)] == [(), ()]


class TestLocks:
    def test_a_loser_at_the_lock_asks_the_database_nothing_more(
        self, backend: CountingBackend, django_assert_num_queries: Any
    ) -> None:
        schedule = due_schedule(ago=1)
        backend.acquire({schedule_lock_name(schedule.pk): new_owner_token()}, 15_000)
        member = Member(backend)
        with django_assert_num_queries(3):  # due ids, their rows, and uncached rules
            tick = member.tick()
        assert tick.lost_races == (schedule.key,)
        assert not Run.objects.exists()

    def test_a_loser_does_not_ask_again_at_once(self, backend: CountingBackend) -> None:
        schedule = due_schedule(ago=1)
        backend.acquire({schedule_lock_name(schedule.pk): new_owner_token()}, 15_000)
        member = Member(backend)
        member.tick()
        assert member.tick().lost_races == ()
        assert backend.calls.count("acquire") == 2
        member.clock.ahead = 1.0
        member.tick()
        assert backend.calls.count("acquire") == 3

    def test_the_lease_is_held_while_the_run_lives_and_released_after(
        self, backend: CountingBackend
    ) -> None:
        schedule = due_schedule(ago=1)
        member = Member(backend)
        (run,) = member.tick().claimed.runs
        name = schedule_lock_name(schedule.pk)
        assert backend.inspect([name])[name].owner_token == run.owner_token
        member.finish(run)
        assert backend.inspect([name]) == {}

    def test_a_lock_won_for_a_claim_that_was_lost_is_released(
        self, backend: CountingBackend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        schedule = due_schedule(ago=1)
        member = Member(backend)

        def another_node_was_quicker(*args: Any, **options: Any) -> lifecycle.Claimed:
            return lifecycle.Claimed()

        monkeypatch.setattr(lifecycle, "claim", another_node_was_quicker)
        assert member.tick().claimed.runs == ()
        assert backend.inspect([schedule_lock_name(schedule.pk)]) == {}

    def test_without_the_backend_the_database_decides_alone(self, backend: CountingBackend) -> None:
        due_schedule(ago=1)
        backend.is_unavailable = True
        first, second = Member(backend), Member(backend)
        assert len(first.tick().claimed.runs) == 1
        assert first.dispatcher.gate.unavailable == {"standard": "switched off by the test"}
        assert second.tick().claimed.runs == ()
        assert Run.objects.count() == 1

    def test_a_run_without_a_lease_gets_one_when_the_backend_is_back(
        self, backend: CountingBackend
    ) -> None:
        schedule = due_schedule(ago=1)
        backend.is_unavailable = True
        member = Member(backend)
        (run,) = member.tick().claimed.runs
        backend.is_unavailable = False
        assert member.leases.renew() == {}
        name = schedule_lock_name(schedule.pk)
        assert backend.inspect([name])[name].owner_token == run.owner_token

    def test_a_stuck_lock_delays_a_job_and_never_blocks_it(self, backend: CountingBackend) -> None:
        recent, stuck = (
            due_schedule(ago=10, interval_seconds=3600),
            due_schedule(ago=18, interval_seconds=3600),
        )
        for schedule in (recent, stuck):
            backend.acquire({schedule_lock_name(schedule.pk): new_owner_token()}, 3_600_000)
        tick = Member(backend).tick()
        assert [run.schedule.schedule_id for run in tick.claimed.runs] == [stuck.pk]
        assert tick.lost_races == (recent.key,)

    def test_a_wiped_backend_loses_no_run(self, backend: CountingBackend) -> None:
        schedule = due_schedule(ago=1)
        member = Member(backend)
        (run,) = member.tick().claimed.runs
        name = schedule_lock_name(schedule.pk)
        backend.force_release(name)
        assert member.leases.renew() == {}
        assert backend.inspect([name])[name].owner_token == run.owner_token

    def test_a_lease_with_another_holder_is_lost_and_reported_once(
        self, backend: CountingBackend
    ) -> None:
        schedule = due_schedule(ago=1)
        member = Member(backend)
        (run,) = member.tick().claimed.runs
        name = schedule_lock_name(schedule.pk)
        backend.force_release(name)
        backend.acquire({name: new_owner_token()}, 15_000)
        assert set(member.leases.renew()) == {run.run_id}
        assert member.leases.renew() == {}

    def test_a_backend_that_is_down_at_a_renewal_loses_nothing(
        self, backend: CountingBackend
    ) -> None:
        due_schedule(ago=1)
        member = Member(backend)
        member.tick()
        backend.is_unavailable = True
        assert member.leases.renew() == {}
        backend.is_unavailable = False
        assert member.leases.renew() == {}


class TestOverlap:
    def test_the_holder_decides_about_the_next_occurrence_of_its_schedule(
        self, backend: CountingBackend, frozen_clock
    ) -> None:
        schedule = due_schedule(ago=2, interval_seconds=1)
        member = Member(backend)
        (run,) = member.tick().claimed.runs
        soon = database_now() + timedelta(seconds=0.02)
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=soon)
        frozen_clock.advance(0.03)
        (skipped,) = member.tick(capacity=0).claimed.skipped
        assert (skipped.reason, skipped.details) == ("overlap", {"blocked_by": run.run_id})

    def test_an_occurrence_that_was_due_before_the_run_began_waits_its_turn(
        self, backend: CountingBackend
    ) -> None:
        due_schedule(ago=3, interval_seconds=1)
        member = Member(backend)
        ran = []
        for _ in range(3):
            (run,) = member.tick().claimed.runs
            assert member.tick().claimed == lifecycle.Claimed()
            member.finish(run)
            ran.append(run.scheduled_at)
        assert ran[1] - ran[0] == ran[2] - ran[1] == timedelta(seconds=1)
        assert not Run.objects.filter(state="skipped").exists()

    def test_a_long_run_overlaps_the_times_waiting_behind_it(
        self, backend: CountingBackend, frozen_clock
    ) -> None:
        schedule = due_schedule(ago=3, interval_seconds=1)
        member = Member(backend)
        (run,) = member.tick().claimed.runs
        frozen_clock.advance(dispatch.OVERLAP_GRACE_SECONDS)
        assert member.tick().claimed.skipped == ()
        frozen_clock.advance(0.001)
        assert member.tick().claimed.skipped
        row = Run.objects.get(schedule=schedule, state="skipped")
        assert row.details == {"blocked_by": run.run_id}


class TestMisfire:
    def test_after_an_outage_the_newest_runs_and_one_row_stands_for_the_rest(
        self, backend: CountingBackend
    ) -> None:
        schedule = due_schedule(ago=200, interval_seconds=60)
        first = schedule.next_run_at
        assert first is not None
        tick = Member(backend).tick()
        (run,) = tick.claimed.runs
        assert run.scheduled_at == first + timedelta(seconds=180)
        (skipped,) = tick.claimed.skipped
        assert (skipped.reason, skipped.scheduled_at) == ("coalesced", first)
        assert skipped.details == {
            "first_at": first.isoformat(),
            "last_at": (first + timedelta(seconds=120)).isoformat(),
            "count": 3,
        }
        schedule.refresh_from_db()
        assert schedule.next_run_at == first + timedelta(seconds=240)

    def test_a_time_older_than_the_catch_up_window_is_a_misfire(
        self, backend: CountingBackend
    ) -> None:
        schedule = due_schedule(ago=1000, interval_seconds=60)
        tick = Member(backend).tick()
        assert len(tick.claimed.runs) == 1
        rows = Run.objects.filter(schedule=schedule, state="skipped")
        assert {row.reason: row.details["count"] for row in rows} == {
            "misfire": 12,
            "coalesced": 4,
        }

    def test_within_the_grace_a_late_occurrence_just_runs(self, backend: CountingBackend) -> None:
        due_schedule(ago=25, interval_seconds=3600)
        tick = Member(backend).tick()
        assert (len(tick.claimed.runs), tick.claimed.skipped) == (1, ())


class TestBadRows:
    def test_a_broken_rule_is_marked_and_the_others_run(self, backend: CountingBackend) -> None:
        good = [due_schedule(ago=1) for _ in range(10)]
        broken = [due_schedule(ago=1), due_schedule(ago=1), due_schedule(ago=1)]
        changes = [{"timezone": "Mars/Phobos"}, {"kind": "cron", "cron": "0 0 31 2 *"}, {"job": ""}]
        for schedule, change in zip(broken, changes, strict=True):
            Schedule.objects.filter(pk=schedule.pk).update(**change, next_run_at=whole_second(-40))
        tick = Member(backend).tick()
        assert {run.schedule.schedule_id for run in tick.claimed.runs} == {row.pk for row in good}
        assert set(tick.invalid) == {schedule.key for schedule in broken}
        for schedule in broken:
            schedule.refresh_from_db()
            assert (schedule.state, schedule.next_run_at) == ("invalid", None)
            assert schedule.state_reason

    def test_a_job_that_this_node_does_not_know_is_left_to_others_for_the_grace(
        self, backend: CountingBackend
    ) -> None:
        schedule = due_schedule(ago=5)
        Schedule.objects.filter(pk=schedule.pk).update(job="billing.new", version=2)
        tick = Member(backend).tick()
        assert (tick.claimed.runs, tick.invalid) == ((), ())
        schedule.refresh_from_db()
        assert schedule.state == "active"

    def test_rows_made_bypassing_the_model_are_planned_or_marked(self) -> None:
        template = {"key": "", "name": "x", "job": "project.demo.heartbeat", "cron": "0 * * * *"}
        good = [Schedule(**template | {"key": f"good-{number}"}) for number in range(10)]
        bad = [
            Schedule(**template | {"key": "never", "cron": "0 0 31 2 *"}),
            Schedule(**template | {"key": "nowhere", "timezone": "Mars/Phobos"}),
            Schedule(**template | {"key": "nothing", "job": ""}),
        ]
        Schedule.objects.bulk_create(good + bad)
        node = make_node()
        swept = Sweeper(config=CONFIG, clock=Clock()).sweep(node.pk, [], 0.0)
        assert set(swept.invalid) == {"never", "nowhere", "nothing"}
        assert Schedule.objects.filter(state="active", next_run_at__isnull=False).count() == 10
        for schedule in Schedule.objects.filter(state="invalid"):
            assert schedule.state_reason

    def test_a_finished_row_at_the_head_does_not_block_later_rows(
        self, backend: CountingBackend
    ) -> None:
        once = make_schedule(kind="once", cron="", run_at=whole_second(3600))
        Schedule.objects.filter(pk=once.pk).update(
            run_at=whole_second(-3), next_run_at=whole_second(-3)
        )
        periodic = [due_schedule(ago=1), due_schedule(ago=1)]
        member = Member(backend)
        tick = member.tick()
        assert {run.schedule.schedule_id for run in tick.claimed.runs} == {
            once.pk,
            *(schedule.pk for schedule in periodic),
        }
        once.refresh_from_db()
        assert once.state == "exhausted"
        Schedule.objects.filter(pk=periodic[0].pk).update(next_run_at=database_now())
        for run in tick.claimed.runs:
            member.finish(run)
        assert len(member.tick().claimed.runs) == 1


class TestQueued:
    def test_a_manual_run_is_claimed_under_the_lock_of_its_schedule(
        self, backend: CountingBackend
    ) -> None:
        schedule = make_schedule()
        lifecycle.queue_manual(schedule, by="operator")
        member = Member(backend)
        (run,) = member.dispatcher.claim_queued(member.row.pk, 5).runs
        name = schedule_lock_name(schedule.pk)
        assert backend.inspect([name])[name].owner_token == run.owner_token

    def test_a_lock_held_briefly_by_another_node_is_retried_soon(
        self, backend: CountingBackend
    ) -> None:
        """Otherwise nodes that wake for each scheduled time would never claim its queued runs."""
        schedule = make_schedule(next_run_at=None)
        lifecycle.queue_manual(schedule, by="ada")
        name = schedule_lock_name(schedule.pk)
        lease = backend.acquire({name: new_owner_token()}, 15_000)[name]
        member = Member(backend)
        assert not member.dispatcher.claim_queued(member.row.pk, 5).runs
        assert member.dispatcher.queued_wait_seconds < CONFIG.poll_seconds / 2
        backend.release([lease])
        assert member.dispatcher.claim_queued(member.row.pk, 5).runs

    def test_a_node_that_loses_the_first_runs_to_another_claims_the_next(
        self, backend: CountingBackend
    ) -> None:
        runs = [make_run(state="queued", due_at=whole_second(-ago)) for ago in (9, 7, 5, 3, 1)]
        names = [schedule_lock_name(run.schedule_id) for run in runs[:2]]
        backend.acquire(dict.fromkeys(names, new_owner_token()), 15_000)
        member = Member(backend)
        claimed = member.dispatcher.claim_queued(member.row.pk, 2, shard=Shard(0, 3))
        assert [run.run_id for run in claimed.runs] == [runs[2].pk, runs[3].pk]

    @pytest.mark.every_database
    @pytest.mark.parametrize("blocked", [0, 1, 6])
    def test_the_head_of_a_long_queue_gives_the_same_runs_as_all_of_it(
        self, monkeypatch: pytest.MonkeyPatch, blocked: int
    ) -> None:
        monkeypatch.setattr("distcron_app.scheduler.due.queue.SAMPLE_SIZE", 3)
        monkeypatch.setattr("distcron_app.scheduler.due.reader.MIN_READ_ROWS", 1)
        runs = [make_run(state="queued", due_at=whole_second(ago - 20)) for ago in range(10)]
        reader = DueReader(dataclasses.replace(CONFIG, batch_size=2), Clock())

        def read() -> list[int]:
            return [row.pk for row in reader.queued(3, 0, without=())]

        assert read() == [run.pk for run in runs[:3]]
        Run.objects.filter(pk=runs[-1].pk).update(priority=1)
        for run in runs[:blocked]:
            make_run(schedule=run.schedule, state="running", attempt=1)
        assert read() == [run.pk for run in (runs[-1], *runs[blocked : blocked + 2])]
        Run.objects.update(state="cancelled")
        assert read() == []

    def test_a_run_whose_earlier_attempt_is_still_here_is_left_to_others(
        self, backend: CountingBackend
    ) -> None:
        taken = make_run(schedule=make_schedule(), state="queued", due_at=whole_second(-2))
        other = make_run(schedule=make_schedule(), state="queued", due_at=whole_second(-1))
        member = Member(backend)
        claim = member.dispatcher.claim_queued
        runs = claim(member.row.pk, 5, active_here={taken.pk}).runs
        assert [run.run_id for run in runs] == [other.pk]
        (run,) = claim(member.row.pk, 5).runs
        assert run.run_id == taken.pk

    def test_runs_behind_a_busy_schedule_do_not_keep_others_waiting(
        self, backend: CountingBackend
    ) -> None:
        busy, free = make_schedule(), make_schedule()
        make_run(schedule=busy, state="running", node=make_node())
        backend.acquire({schedule_lock_name(busy.pk): new_owner_token()}, 15_000)
        for _ in range(3):
            make_run(schedule=busy, state="queued", due_at=whole_second(-2))
        wanted = make_run(schedule=free, state="queued", due_at=whole_second(-1))
        member = Member(backend)
        runs = member.dispatcher.claim_queued(member.row.pk, 2).runs
        assert [run.run_id for run in runs] == [wanted.pk]

    @pytest.mark.parametrize("policy", ["queue_one", "queue_all", "replace"])
    def test_a_due_attempt_precedes_the_runs_waiting_for_it(
        self, backend: CountingBackend, policy: str
    ) -> None:
        schedule = make_schedule(overlap=policy)
        between = make_run(
            schedule=schedule, state="queued", attempt=1, reason="retry", due_at=whole_second(-1)
        )
        behind = make_run(
            schedule=schedule, state="queued", reason="overlap", due_at=whole_second(-60)
        )
        member = Member(backend)
        (run,) = member.dispatcher.claim_queued(member.row.pk, 5).runs
        assert run.run_id == between.pk
        member.finish(run)
        (run,) = member.dispatcher.claim_queued(member.row.pk, 5).runs
        assert run.run_id == behind.pk

    def test_runs_waiting_behind_a_retry_do_not_block_others(
        self, backend: CountingBackend
    ) -> None:
        busy = make_schedule(overlap="queue_all")
        make_run(schedule=busy, state="queued", attempt=1, due_at=whole_second(3600))
        for _ in range(MIN_READ_ROWS):
            make_run(schedule=busy, state="queued", reason="overlap", due_at=whole_second(-2))
        wanted = make_run(schedule=make_schedule(), state="queued", due_at=whole_second(-1))
        member = Member(backend)
        runs = member.dispatcher.claim_queued(member.row.pk, 2).runs
        assert [run.run_id for run in runs] == [wanted.pk]

    def test_two_runs_between_attempts_do_not_wait_for_each_other(
        self, backend: CountingBackend
    ) -> None:
        # As if they had run concurrently and the limit was lowered afterwards.
        schedule = make_schedule(overlap="skip")
        for _ in range(2):
            make_run(schedule=schedule, state="queued", attempt=1, due_at=whole_second(-1))
        member = Member(backend)
        (first,) = member.dispatcher.claim_queued(member.row.pk, 5).runs
        assert member.dispatcher.claim_queued(member.row.pk, 5).runs == ()
        member.finish(first)
        assert len(member.dispatcher.claim_queued(member.row.pk, 5).runs) == 1

    def test_without_capacity_nothing_is_read(
        self, backend: CountingBackend, django_assert_num_queries: Any
    ) -> None:
        member = Member(backend)
        lifecycle.queue_manual(make_schedule(), by="operator")
        with django_assert_num_queries(0):
            assert member.dispatcher.claim_queued(member.row.pk, 0) == lifecycle.Claimed()


class TestUnknownCommit:
    def test_a_claim_whose_response_was_lost_is_found_by_its_token(
        self, backend: CountingBackend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        from django.db import OperationalError

        schedule = due_schedule(ago=1)
        member = Member(backend)
        really = lifecycle.claim

        def commit_and_lose_the_response(*args: Any, **options: Any) -> lifecycle.Claimed:
            really(*args, **options)
            raise OperationalError("server closed the connection unexpectedly")

        monkeypatch.setattr(lifecycle, "claim", commit_and_lose_the_response)
        with pytest.raises(OperationalError):
            member.tick()
        (run,) = member.dispatcher.reconcile_claims(member.row.pk)
        assert run.schedule.schedule_id == schedule.pk
        name = schedule_lock_name(schedule.pk)
        assert backend.inspect([name])[name].owner_token == run.owner_token
        assert member.dispatcher.reconcile_claims(member.row.pk) == []

    def test_a_claim_that_was_not_committed_is_dropped_and_its_lock_released(
        self, backend: CountingBackend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        from django.db import OperationalError

        schedule = due_schedule(ago=1)
        member = Member(backend)

        def fail(*args: Any, **options: Any) -> lifecycle.Claimed:
            raise OperationalError("connection refused")

        monkeypatch.setattr(lifecycle, "claim", fail)
        with pytest.raises(OperationalError):
            member.tick()
        assert member.dispatcher.reconcile_claims(member.row.pk) == []
        assert backend.inspect([schedule_lock_name(schedule.pk)]) == {}


class TestSweep:
    def test_no_node_is_declared_dead_before_the_database_was_up_for_a_lease(self) -> None:
        node, silent = make_node(), make_node(expires_at=whole_second(-60))
        sweeper = Sweeper(config=CONFIG, clock=Clock())
        assert sweeper.sweep(node.pk, [], database_up_seconds=14.0).dead == ()
        assert sweeper.sweep(node.pk, [], database_up_seconds=15.0).dead == (silent.pk,)

    def test_the_log_names_the_dead_node(self) -> None:
        node, silent = make_node(), make_node(name="vm-1", expires_at=whole_second(-60))
        events = {}
        swept = Sweeper(config=CONFIG, clock=Clock()).sweep(node.pk, [], 60.0)
        swept.log_to(lambda event, **fields: events.update({event: fields}))
        assert events["node_dead"] == {"node": silent.pk, "dead_node_name": "vm-1"}

    def test_runs_of_a_dead_node_are_recovered_in_the_same_sweep(self) -> None:
        node, silent = make_node(), make_node(expires_at=whole_second(-60))
        run = make_run(state="running", node=silent)
        swept = Sweeper(config=CONFIG, clock=Clock()).sweep(node.pk, [], 60.0)
        assert swept.recovered.lost == (run.pk,)


class Members(Member):
    """A node whose schedules may use a standard, strict or undefined lock level."""

    def __init__(self, gate: CountingBackend, strict: CountingBackend) -> None:
        super().__init__(gate)
        backends = {"standard": (("redis",), gate), "quorum": (("redlock",), strict)}

        def find(name: str) -> Level:
            if name not in backends:
                raise ConfigurationError("LOCK_LEVELS", f"level {name!r} is unknown.", "")
            parts, backend = backends[name]
            return Level(name=name, parts=parts, backend=backend)

        self.dispatcher = Dispatcher(
            config=CONFIG, clock=self.clock, find_level=find, leases=self.leases
        )


class TestLevels:
    @pytest.fixture
    def strict(self) -> CountingBackend:
        return CountingBackend()

    @pytest.fixture
    def member(self, backend: CountingBackend, strict: CountingBackend) -> Members:
        return Members(backend, strict)

    def at(self, level: str, ago: float = 1, **values: Any) -> Schedule:
        schedule = due_schedule(ago=ago, **values)
        Schedule.objects.filter(pk=schedule.pk).update(
            lock_level=level, next_run_at=schedule.next_run_at
        )
        schedule.refresh_from_db()
        return schedule

    def test_each_level_of_a_batch_is_asked_once(
        self, member: Members, backend: CountingBackend, strict: CountingBackend
    ) -> None:
        schedules = {self.at(level).pk for level in ("standard", "quorum") for _ in range(3)}
        assert {run.schedule.schedule_id for run in member.tick().claimed.runs} == schedules
        assert (backend.calls, strict.calls) == (["acquire"], ["acquire"])
        assert len(strict.held()) == len(backend.held()) == 3

    def test_a_strict_level_that_is_down_claims_nothing_and_the_others_continue(
        self, member: Members, strict: CountingBackend
    ) -> None:
        waiting, other = self.at("quorum"), self.at("standard")
        strict.is_unavailable = True
        tick = member.tick()
        assert [run.schedule.schedule_id for run in tick.claimed.runs] == [other.pk]
        assert tick.lost_races == ()
        assert member.dispatcher.gate.unavailable == {"quorum": "switched off by the test"}
        assert Schedule.objects.get(pk=waiting.pk).next_run_at == waiting.next_run_at

    @pytest.mark.tier("ci")
    def test_schedules_waiting_for_a_strict_level_do_not_starve_others(
        self, member: Members, strict: CountingBackend
    ) -> None:
        for _ in range(MIN_READ_ROWS + 6):
            self.at("quorum", ago=5)
        other = self.at("standard")
        strict.is_unavailable, strict.state = True, "open"
        member.dispatcher.gate.unavailable["quorum"] = "known from before"
        (run,) = member.tick(capacity=1).claimed.runs
        assert run.schedule.schedule_id == other.pk

    def test_waiting_schedules_are_claimed_when_their_strict_level_recovers(
        self, member: Members, strict: CountingBackend
    ) -> None:
        schedule = self.at("quorum")
        strict.is_unavailable, strict.state = True, "open"
        assert member.tick().claimed.runs == ()
        assert member.tick().claimed.runs == ()
        strict.is_unavailable, strict.state = False, "closed"
        member.clock.ahead = 1.0
        assert [run.schedule.schedule_id for run in member.tick().claimed.runs] == [schedule.pk]
        assert member.dispatcher.gate.unavailable == {}

    def test_a_restored_level_with_nothing_due_is_not_shown_as_unavailable(
        self, member: Members, strict: CountingBackend
    ) -> None:
        schedule = self.at("quorum")
        strict.is_unavailable, strict.state = True, "open"
        member.tick()
        member.tick()
        Schedule.objects.filter(pk=schedule.pk).update(state="paused")
        strict.is_unavailable, strict.state = False, "closed"
        member.tick()
        assert member.dispatcher.gate.unavailable == {}

    def test_a_strict_lock_is_never_ignored_however_late(
        self, member: Members, backend: CountingBackend, strict: CountingBackend
    ) -> None:
        gate, guarded = (self.at(level, ago=25) for level in ("standard", "quorum"))
        for where, schedule in ((backend, gate), (strict, guarded)):
            where.acquire({schedule_lock_name(schedule.pk): new_owner_token()}, 3_600_000)
        assert [run.schedule.schedule_id for run in member.tick().claimed.runs] == [gate.pk]

    def test_a_level_that_is_not_there_makes_the_row_invalid_and_stops_no_other(
        self, member: Members
    ) -> None:
        bad, good = self.at("money"), self.at("standard")
        tick = member.tick()
        assert tick.invalid == (bad.key,)
        assert [run.schedule.schedule_id for run in tick.claimed.runs] == [good.pk]
        bad.refresh_from_db()
        assert (bad.state, "money" in bad.state_reason) == ("invalid", True)

    def test_a_queued_run_waits_for_its_strict_level(
        self, member: Members, strict: CountingBackend
    ) -> None:
        schedule = self.at("quorum", interval_seconds=3600)
        Schedule.objects.filter(pk=schedule.pk).update(state="paused")
        make_run(schedule=schedule, state="queued", trigger="manual")
        strict.is_unavailable = True
        assert member.dispatcher.claim_queued(member.row.pk, 10).runs == ()
        strict.is_unavailable = False
        (run,) = member.dispatcher.claim_queued(member.row.pk, 10).runs
        name = schedule_lock_name(schedule.pk)
        assert strict.inspect([name])[name].owner_token == run.owner_token

    def test_a_strict_lease_that_was_gone_for_a_moment_is_lost(
        self, member: Members, strict: CountingBackend
    ) -> None:
        schedule = self.at("quorum")
        (run,) = member.tick().claimed.runs
        name = schedule_lock_name(schedule.pk)
        strict.force_release(name)
        lost = member.leases.renew()
        assert list(lost) == [run.run_id]
        assert has_terms(lost[run.run_id], (f"'{name}'", "was lost", "'quorum'"))
        assert strict.inspect([name]) == {}

    def test_a_strict_lease_is_lost_before_it_ends_unrenewed_and_a_gate_is_not(
        self, member: Members, backend: CountingBackend, strict: CountingBackend
    ) -> None:
        self.at("standard")
        guarded = self.at("quorum")
        runs = {run.schedule.schedule_id: run.run_id for run in member.tick().claimed.runs}
        strict.is_unavailable = backend.is_unavailable = True
        member.clock.ahead = 4.0
        assert member.leases.renew() == {}
        member.clock.ahead = 10.5
        assert set(member.leases.renew()) == {runs[guarded.pk]}
        assert member.leases.renew() == {}

    def test_without_its_strict_lock_a_node_decides_only_overlaps(
        self, member: Members, strict: CountingBackend, frozen_clock
    ) -> None:
        schedule = self.at("quorum", interval_seconds=1, ago=2)
        (run,) = member.tick().claimed.runs
        lifecycle.start([run], member.row.pk)
        # Another node declared this one dead. The job still runs here and holds the lock.
        Run.objects.filter(pk=run.run_id).update(state="lost")
        soon = database_now() + timedelta(seconds=0.02)
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=soon)
        frozen_clock.advance(0.03)
        member.clock.ahead = 1.0
        assert member.tick().claimed == lifecycle.Claimed()
        assert Schedule.objects.get(pk=schedule.pk).next_run_at == soon
        Run.objects.filter(pk=run.run_id).update(state="running")
        (skipped,) = member.tick().claimed.skipped
        assert skipped.reason == "overlap"

    def test_a_strict_lease_whose_renewals_hang_is_lost_before_it_ends(
        self, member: Members, strict: CountingBackend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        guarded = self.at("quorum")
        (run,) = member.tick().claimed.runs

        def hang(leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
            member.clock.ahead += 2.0
            raise LockUnavailable("memory", "no answer in 2 s")

        monkeypatch.setattr(strict, "renew", hang)
        # Sent at 6.5, result at 8.5; the next try would fail at 15.5, after expiry at 15.
        member.clock.ahead = 6.5
        assert set(member.leases.renew()) == {run.run_id}
        assert run.schedule.schedule_id == guarded.pk


class TestMissedRuns:
    def late(self, **values: Any) -> Schedule:
        """Return an every-minute schedule that missed its last five times by 90 s or more."""
        return due_schedule(ago=330, interval_seconds=60, **values)

    def rows(self, schedule: Schedule) -> list[tuple[int, str, str]]:
        """Return (minutes after the first scheduled time, state, reason) for each run."""
        first = schedule.next_run_at
        assert first is not None
        return [
            (round((run.scheduled_at - first).total_seconds() / 60), run.state, run.reason)
            for run in Run.objects.filter(schedule=schedule).order_by("scheduled_at")
            if run.scheduled_at is not None
        ]

    def test_run_latest_folds_the_older_ones_into_the_newest(
        self, backend: CountingBackend
    ) -> None:
        schedule = self.late(catchup_window_seconds=3600)
        Member(backend).tick()
        assert self.rows(schedule) == [(0, "skipped", "coalesced"), (5, "claimed", "")]

    def test_run_all_claims_the_oldest_and_queues_the_others(
        self, backend: CountingBackend
    ) -> None:
        schedule = self.late(misfire="run_all", catchup_window_seconds=3600)
        Member(backend).tick()
        assert self.rows(schedule) == [
            (0, "claimed", ""),
            *((minute, "queued", "catch_up") for minute in (1, 2, 3, 4, 5)),
        ]
        stored = Schedule.objects.get(pk=schedule.pk)
        assert (stored.runs_planned, stored.next_run_at) == (
            6,
            schedule.next_run_at + timedelta(minutes=6),  # type: ignore[operator]
        )

    def test_run_all_runs_sequentially(self, backend: CountingBackend) -> None:
        self.late(misfire="run_all", catchup_window_seconds=3600)
        member = Member(backend)
        (run,) = member.tick().claimed.runs
        order = [run.scheduled_at]
        assert member.dispatcher.claim_queued(member.row.pk, 10).runs == ()
        for _ in range(5):
            member.finish(run)
            (run,) = member.dispatcher.claim_queued(member.row.pk, 10).runs
            order.append(run.scheduled_at)
        assert order == sorted(order)
        assert len(set(order)) == 6

    def test_run_all_is_paced(self, backend: CountingBackend) -> None:
        self.late(misfire="run_all", catchup_window_seconds=3600, catchup_per_minute=4)
        Member(backend).tick()
        dues = [run.due_at for run in Run.objects.filter(state="queued").order_by("scheduled_at")]
        assert [(later - earlier).total_seconds() for earlier, later in pairwise(dues)] == [
            15.0
        ] * 4

    def test_skip_leaves_one_row_for_the_span(self, backend: CountingBackend) -> None:
        schedule = self.late(misfire="skip", misfire_grace_seconds=10)
        Member(backend).tick()
        assert self.rows(schedule) == [(0, "skipped", "misfire")]
        (row,) = Run.objects.all()
        assert isinstance(row.details, dict)
        assert row.details["count"] == 6

    def test_the_schedule_s_own_grace_counts(self, backend: CountingBackend) -> None:
        patient = due_schedule(
            ago=45, interval_seconds=3600, misfire="skip", misfire_grace_seconds=60
        )
        strict = due_schedule(ago=45, interval_seconds=3600, misfire="skip")
        Member(backend).tick()
        assert [self.rows(each)[0][1:] for each in (patient, strict)] == [
            ("claimed", ""),
            ("skipped", "misfire"),
        ]

    def test_a_run_past_its_start_deadline_is_skipped_as_expired(
        self, backend: CountingBackend
    ) -> None:
        schedule = due_schedule(ago=25, interval_seconds=3600, start_deadline_seconds=10)
        Member(backend).tick()
        assert self.rows(schedule) == [(0, "skipped", "expired")]

    def test_a_queued_run_expires_when_its_time_to_start_is_over(self) -> None:
        schedule = make_schedule(start_deadline_seconds=10)
        now = database_now()
        old, young, begun = (
            make_run(
                schedule=schedule,
                state="queued",
                reason="overlap",
                scheduled_at=now - timedelta(seconds=seconds),
                due_at=now - timedelta(seconds=seconds),
                attempt=attempt,
            )
            for seconds, attempt in ((11, 0), (3, 0), (60, 1))
        )
        unlimited = make_run(state="queued", due_at=now - timedelta(days=1))
        assert lifecycle.expire() == 1
        states = {run.pk: run.state for run in Run.objects.all()}
        assert states == {
            old.pk: "skipped",
            young.pk: "queued",
            begun.pk: "queued",
            unlimited.pk: "queued",
        }
        assert Run.objects.get(pk=old.pk).reason == "expired"
