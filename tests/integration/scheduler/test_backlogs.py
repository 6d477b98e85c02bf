"""Many waiting runs of one schedule start together, within its limits, and beside other work."""

from dataclasses import replace
from datetime import timedelta

import pytest

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.manual_runs import queue_retries
from distcron_app.locks.base import new_owner_token
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Run, Schedule
from distcron_app.queries.monitoring.queue_lines import (
    LEADING_COUNT,
    LONG_LINE,
    MAX_LONG_LINES,
    SAMPLE_SIZE,
    leading_run_ids,
)
from tests.factories import make_node, make_run, make_schedule
from tests.integration.scheduler.loops import Loop
from tests.integration.scheduler.members import CONFIG, Member

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

# A short backlog is read whole, and a long one from its head.
LENGTHS = pytest.mark.parametrize("length", [LONG_LINE - 4, 5 * LONG_LINE], ids=["short", "long"])


def waiting(schedule, count, *, age=10, **values):
    """Queue manual runs that became due at the same instant, and return their ids."""
    values = {
        "trigger": "manual",
        "due_at": database_now() - timedelta(seconds=age),
        "concurrency_key": schedule.scope(),
        "priority": schedule.priority,
    } | values
    first = make_run(schedule, "queued", **values)
    fields = [field.attname for field in Run._meta.concrete_fields if not field.primary_key]
    copied = {name: getattr(first, name) for name in fields}
    Run.objects.bulk_create(Run(**copied) for _ in range(count - 1))
    return list(schedule.runs.filter(pk__gte=first.pk).order_by("pk").values_list("pk", flat=True))


def claim(member, capacity):
    return member.dispatcher.claim_queued(member.row.pk, capacity).runs


def ids(runs):
    return [run.run_id for run in runs]


def finish(member, runs):
    for run in runs:
        member.finish(run)
    member.leases.release_runs(ids(runs))


class TestBatches:
    @LENGTHS
    @pytest.mark.parametrize(
        "origin", [{}, {"trigger": "chain"}, {"trigger": "timetable", "attempt": 1}], ids=str
    )
    def test_a_batch_takes_all_that_the_policy_allows(self, member, length, origin):
        queued = waiting(make_schedule(overlap="allow"), length, **origin)
        assert ids(claim(member, 5)) == queued[:5]
        assert ids(claim(member, 5)) == queued[5:10]

    @LENGTHS
    @pytest.mark.parametrize("key", ["", "uploads"])
    @pytest.mark.parametrize("limit", [1, 3])
    def test_a_limit_holds_across_nodes(self, length, key, limit):
        backend = MemoryLockBackend()
        one, other = Member(backend), Member(backend)
        queued = waiting(make_schedule(max_active=limit, concurrency_key=key), length)
        first = claim(one, 8)
        assert ids(first) == queued[:limit]
        assert claim(other, 8) == claim(one, 8) == ()
        finish(one, first[:1])
        assert ids(claim(other, 8)) == [queued[limit]]

    @LENGTHS
    @pytest.mark.parametrize("recoveries", [0, 1])
    def test_a_catch_up_takes_turns_although_it_may_overlap(self, member, length, recoveries):
        values = {"trigger": "timetable", "attempt": recoveries, "recoveries": recoveries}
        queued = waiting(make_schedule(overlap="allow"), length, reason="catch_up", **values)
        first = claim(member, 8)
        assert ids(first) == queued[:1]
        assert claim(member, 8) == ()
        finish(member, first)
        assert ids(claim(member, 8)) == queued[1:2]

    def test_a_bulk_retry_starts_in_the_given_order(self, member):
        schedule = make_schedule(max_active=2)
        failed = [make_run(schedule, "failed", attempt=1).pk for _ in range(3)]
        queue_retries(failed[::-1], by="ops", behind=True, ended_by=None)
        assert ids(claim(member, 8)) == [failed[2], failed[1]]

    @LENGTHS
    def test_a_run_that_waits_for_its_retry_keeps_its_place(self, member, length):
        schedule = make_schedule(max_active=3)
        queued = waiting(schedule, length)
        waiting(schedule, 1, age=-3600, attempt=1)
        (retry,) = waiting(schedule, 1, age=1, attempt=1)
        assert ids(claim(member, 8)) == [retry, queued[0]]

    def test_no_run_takes_the_place_of_one_whose_lock_another_node_has(self):
        backend = MemoryLockBackend()
        member = Member(backend)
        waiting(make_schedule(max_active=2), 3, age=0)
        first, *_ = member.dispatcher._reader.queued(8, 0, without=())
        backend.acquire({first.lock_name: new_owner_token()}, 60_000)
        assert claim(member, 8) == ()
        assert [lock.name for lock in backend.held()] == [first.lock_name]

    def test_the_database_refuses_a_second_claim_of_a_run(self, member):
        queued = waiting(make_schedule(max_active=2), 4)
        assert ids(claim(member, 8)) == queued[:2]
        tokens = {pk: new_owner_token() for pk in queued}
        assert lifecycle.claim_queued(tokens, make_node().pk).runs == ()


class TestHiddenRuns:
    """The runs behind the head of a long line start if they can."""

    def test_another_concurrency_key(self, member):
        schedule = make_schedule()
        first = waiting(schedule, 5 * LONG_LINE, concurrency_key="acme")
        second = waiting(schedule, 2, age=5, concurrency_key="globex")
        assert ids(claim(member, 8)) == [first[0], second[0]]

    def test_another_queue(self):
        member = Member(MemoryLockBackend(), replace(CONFIG, queues=("new",)))
        schedule = make_schedule(overlap="allow")
        waiting(schedule, 5 * LONG_LINE, queue="old")
        later = waiting(schedule, 2, age=5, queue="new")
        assert ids(claim(member, 8)) == later

    def test_a_higher_priority(self, member):
        schedule = make_schedule()
        waiting(schedule, 5 * LONG_LINE)
        assert waiting(schedule, 1, age=5, priority=1) == ids(claim(member, 8))

    def test_a_run_that_arrives_after_a_search_waits_for_one_poll_interval(self, member):
        schedule = make_schedule()
        waiting(schedule, 5 * LONG_LINE, concurrency_key="acme")
        assert len(claim(member, 8)) == 1
        later = waiting(schedule, 1, age=0, concurrency_key="globex")
        member.clock.ahead += 3600
        assert ids(claim(member, 8)) == later

    @pytest.mark.tier("ci")
    def test_more_long_lines_than_are_remembered(self, member):
        first = [waiting(make_schedule(), LONG_LINE)[0] for _ in range(MAX_LONG_LINES + 2)]
        assert sorted(ids(claim(member, 100))) == first

    def test_a_stall_check_sees_the_head_of_a_backlog_and_all_other_runs(self):
        schedule = make_schedule()
        queued = waiting(schedule, SAMPLE_SIZE + 10)
        others = [make_run(schedule, "running").pk, make_run(state="queued").pk]
        seen = set(leading_run_ids())
        assert seen == {*queued[:LEADING_COUNT], *others}


class TestFairness:
    @LENGTHS
    @pytest.mark.parametrize("overlap", ["allow", "skip"])
    def test_a_run_of_another_schedule_gets_the_next_slot(self, member, length, overlap):
        queued = waiting(make_schedule(overlap=overlap), length)
        finish(member, claim(member, 1))
        others = [waiting(make_schedule(), 1, age=0)[0] for _ in range(2)]
        order = []
        for _ in range(3):
            runs = claim(member, 1)
            order += ids(runs)
            finish(member, runs)
        assert order == [*others, queued[1]]

    @LENGTHS
    def test_two_backlogs_share_a_batch(self, member, length):
        older = waiting(make_schedule(overlap="allow"), length)
        newer = waiting(make_schedule(overlap="allow"), length, age=5)
        assert ids(claim(member, 4)) == [older[0], newer[0], older[1], newer[1]]

    def test_a_backlog_of_a_higher_priority_keeps_the_slots(self, member):
        queued = waiting(make_schedule(overlap="allow", priority=1), 6)
        waiting(make_schedule(), 1, age=20)
        assert ids(claim(member, 2) + claim(member, 2)) == queued[:4]

    def test_a_stream_of_other_runs_does_not_starve_a_backlog(self, member, frozen_clock):
        queued = waiting(make_schedule(overlap="allow"), 6)
        started = []
        for _ in range(5):
            started += ids(claim(member, 1))
            frozen_clock.advance(1)
            waiting(make_schedule(), 1, age=0)
        assert len(set(started) & set(queued)) >= 2

    @pytest.mark.parametrize(("priority", "goes_first"), [(0, True), (-1, False)])
    def test_a_due_schedule_gets_the_next_slot(self, priority, goes_first):
        loop = Loop(1)
        backlog, other = make_schedule(overlap="allow"), make_schedule(priority=priority)
        waiting(backlog, 5)
        (claimer,) = loop.scheduler._claimers
        (first,) = claimer.claim()[0].runs
        claimer._slots.drop([first.run_id])
        Schedule.objects.filter(pk=other.pk).update(next_run_at=database_now())
        queued, tick = claimer.claim()
        (run,) = queued.runs + tick.claimed.runs
        assert run.schedule.schedule_id == (other if goes_first else backlog).pk


@pytest.mark.parametrize(
    ("policy", "is_expected"),
    [({"overlap": "allow"}, False), ({"max_active": 4}, False), ({}, True)],
)
def test_pages_expect_a_schedules_lock_only_if_its_runs_cannot_overlap(
    admin_client, member, policy, is_expected
):
    run = make_run(make_schedule(**policy), "running", attempt=1, node=make_node())
    for row in (run, run.schedule):
        assert ("although the run" in admin_client.get(row.get_absolute_url()).text) == is_expected
