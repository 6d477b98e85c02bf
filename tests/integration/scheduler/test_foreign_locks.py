"""Locks that the nodes of another database hold under the same names."""

import io
from datetime import timedelta

import pytest

from distcron_app.checks.doctor.nodes import check_shared_locks
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.locks.base import (
    named_lock_name,
    new_owner_token,
    occurrence_lock_name,
    schedule_lock_name,
    scope_lock_name,
)
from distcron_app.locks.levels import Level, get_backend
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Run, Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.locks import foreign
from distcron_app.queries.locks.report import held_locks
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.scheduler.claiming.dispatch import Dispatcher
from distcron_app.scheduler.liveness.health import NodeHealth
from distcron_app.scheduler.logging.console import TextConsole
from distcron_app.scheduler.once import left_behind
from tests.factories import make_node, make_run, make_schedule
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import CONFIG, Member
from tests.integration.schedulerctl import ctl

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.every_database,
    pytest.mark.usefixtures("frozen_clock"),
]

LONGEST_BACKOFF = 0.4


def take(backend, name, ttl_ms=15_000):
    """Acquire a lock as a neighbour's node would."""
    return backend.acquire({name: new_owner_token()}, ttl_ms)[name]


def claim_within(seconds, claim, clock):
    """Poll as a node does after a lost race; return the claimed runs."""
    for _poll in range(round(seconds / LONGEST_BACKOFF) + 1):
        if runs := claim().runs:
            return runs
        clock.advance(LONGEST_BACKOFF)
    return ()


def strict_member(backend):
    member = Member(backend)
    member.level = Level(name="standard", parts=("redlock",), backend=backend)
    member.dispatcher = Dispatcher(
        config=CONFIG, clock=member.clock, find_level=lambda _: member.level, leases=member.leases
    )
    return member


class TestStandardLevel:
    @pytest.mark.parametrize(
        ("options", "name"),
        [
            ({}, lambda row: schedule_lock_name(row.pk)),
            ({"concurrency_key": "reports"}, lambda row: scope_lock_name("reports")),
            ({"overlap": "allow"}, lambda row: occurrence_lock_name(row.pk, row.next_run_at)),
        ],
    )
    def test_a_scheduled_run_starts_within_a_second(self, backend, frozen_clock, options, name):
        schedule = due_schedule(ago=0, interval_seconds=3600, **options)
        lease = take(backend, name(schedule))
        member = Member(backend)
        (run,) = claim_within(0.8, lambda: member.tick().claimed, frozen_clock)
        assert run.schedule.schedule_id == schedule.pk
        assert member.leases.renew() == {}
        member.finish(run)
        assert backend.inspect([lease.name])[lease.name].owner_token == lease.owner_token

    def test_a_queued_run_starts_within_a_second(self, backend, frozen_clock):
        queued = make_run(make_schedule(), state="queued", due_at=database_now())
        take(backend, schedule_lock_name(queued.schedule_id))
        member = Member(backend)
        claim = lambda: member.dispatcher.claim_queued(member.row.pk, 10)  # noqa: E731
        assert [run.run_id for run in claim_within(0.8, claim, frozen_clock)] == [queued.pk]

    def test_later_runs_do_not_wait_at_all(self, backend, frozen_clock):
        schedule = due_schedule(ago=0, interval_seconds=2)
        take(backend, schedule_lock_name(schedule.pk))
        member = Member(backend)
        member.finish(*claim_within(0.8, lambda: member.tick().claimed, frozen_clock))
        for _ in range(3):
            frozen_clock.advance(2)
            (run,) = member.tick().claimed.runs
            member.finish(run)
        assert member.dispatcher.gate.refused.sharing.level.name == "standard"

    def test_a_neighbours_short_runs_without_a_gap_are_bypassed_too(self, backend, frozen_clock):
        name = schedule_lock_name(due_schedule(ago=0, interval_seconds=3600).pk)
        member = Member(backend)

        def claim():
            backend.force_release(name)
            take(backend, name)
            return member.tick().claimed

        assert len(claim_within(0.8, claim, frozen_clock)) == 1

    def test_two_nodes_that_bypass_the_lock_claim_one_run(self, backend, frozen_clock):
        take(backend, schedule_lock_name(due_schedule(ago=0, interval_seconds=3600).pk))
        members = [Member(backend), Member(backend)]
        for _ in range(4):
            for member in members:
                member.tick()
            frozen_clock.advance(LONGEST_BACKOFF)
        assert Run.objects.count() == 1

    def test_the_lock_of_a_run_in_this_database_is_respected(self, backend, frozen_clock):
        due_schedule(ago=0, interval_seconds=1)
        Member(backend).tick()
        other = Member(backend)
        assert claim_within(6, lambda: other.tick().claimed, frozen_clock) == ()
        assert Run.objects.count() == 1
        assert other.dispatcher.gate.refused.sharing is None

    def test_a_lock_that_is_passed_on_during_the_lookup_is_respected(
        self, backend, frozen_clock, monkeypatch
    ):
        name = schedule_lock_name(due_schedule(ago=0, interval_seconds=3600).pk)
        take(backend, name)
        member, without_run = Member(backend), foreign.without_run

        def pass_on_meanwhile(infos):
            found = without_run(infos)
            backend.force_release(name)
            take(backend, name)
            return found

        monkeypatch.setattr(foreign, "without_run", pass_on_meanwhile)
        assert claim_within(6, lambda: member.tick().claimed, frozen_clock) == ()
        assert member.dispatcher.gate.refused.sharing is None

    def test_races_lost_for_runs_with_one_due_time_do_not_add_up(self, backend, frozen_clock):
        schedule, member, now = make_schedule(), Member(backend), database_now()
        take(backend, schedule_lock_name(schedule.pk))
        for run in [make_run(schedule, state="queued", due_at=now) for _ in range(8)]:
            assert member.dispatcher.claim_queued(member.row.pk, 1).runs == ()
            frozen_clock.advance(LONGEST_BACKOFF)
            run.delete()  # The winner has executed it.
        assert member.dispatcher.gate.refused.sharing is None

    def test_races_lost_for_different_runs_do_not_add_up(self, backend, frozen_clock):
        schedule = due_schedule(ago=0, interval_seconds=1)
        take(backend, schedule_lock_name(schedule.pk))
        member = Member(backend)
        member.tick()
        for _ in range(3):
            frozen_clock.advance(1)
            # The winner has advanced the schedule.
            Schedule.objects.update(next_run_at=database_now())
            member.tick()
        assert not Run.objects.exists()


class TestStrictLevel:
    def test_the_run_waits_and_the_node_names_the_setting(self, backend, frozen_clock):
        schedule = due_schedule(ago=0, interval_seconds=3600)
        lease = take(backend, schedule_lock_name(schedule.pk))
        member, log = strict_member(backend), io.StringIO()
        health = NodeHealth(
            lambda _: member.level,
            TextConsole(log, time_zone="UTC", colour=False, quiet=True),
            clock=member.clock,
            stall_seconds=15,
        )

        def alert():
            health.update_sharing(member.dispatcher.gate.refused.sharing)
            return health.alert(clock_offset_ms=0, broker_error="")

        assert claim_within(1, lambda: member.tick().claimed, frozen_clock) == ()
        assert alert() == ""
        assert claim_within(2, lambda: member.tick().claimed, frozen_clock) == ()
        assert "NAMESPACE" in alert()
        backend.release([lease])
        assert len(claim_within(0.4, lambda: member.tick().claimed, frozen_clock)) == 1
        assert "NAMESPACE" in alert()
        frozen_clock.advance(61)
        assert alert() == ""
        (line,) = log.getvalue().splitlines()
        assert "ERROR" in line
        assert "NAMESPACE" in line

    def test_a_lock_that_nobody_renews_is_not_reported(self, backend, frozen_clock):
        take(backend, schedule_lock_name(due_schedule(ago=0, interval_seconds=3600).pk))
        frozen_clock.advance(8)
        member = strict_member(backend)
        assert claim_within(4, lambda: member.tick().claimed, frozen_clock) == ()
        assert member.dispatcher.gate.refused.sharing is None


class TestReports:
    @pytest.fixture(autouse=True, params=["memory", "file"])
    def backend(self, request, settings, tmp_path):
        settings.DISTCRON = {"LOCK_BACKEND": request.param, "LOCK_DIRECTORY": str(tmp_path / "l")}
        backend = get_backend()
        yield backend
        for info in backend.held():
            backend.force_release(info.name)

    def findings(self):
        return list(check_shared_locks(get_config(), Clock()))

    def test_doctor_and_the_lock_list_name_the_setting(self, backend, frozen_clock):
        lease = take(backend, schedule_lock_name(make_schedule().pk))
        frozen_clock.advance(5)
        backend.renew([lease], 15_000)
        (finding,) = self.findings()
        assert (finding.code, finding.level) == ("nodes.shared_locks", "warning")
        assert "NAMESPACE" in finding.fix
        (lock,) = held_locks(database_now()).locks
        assert "NAMESPACE" in lock.why

    def test_own_runs_and_named_locks_are_not_reported(self, backend, frozen_clock):
        schedule = make_schedule()
        lease = take(backend, schedule_lock_name(schedule.pk))
        make_run(schedule, state="running", node=make_node(), owner_token=lease.owner_token)
        named = take(backend, named_lock_name("export"))
        frozen_clock.advance(5)
        backend.renew([lease, named], 15_000)
        assert self.findings() == []
        assert not any("NAMESPACE" in lock.why for lock in held_locks(database_now()).locks)


class TestStalls:
    @pytest.fixture(autouse=True)
    def backend(self, settings, monkeypatch):
        # Levels that need servers are in the system tests.
        monkeypatch.setattr("distcron_app.conf.defaults.STRICT_PARTS", frozenset({"memory"}))
        settings.DISTCRON = {"LOCK_BACKEND": "memory"}
        backend = get_backend()
        assert isinstance(backend, MemoryLockBackend)
        yield backend
        for info in backend.held():
            backend.force_release(info.name)

    def test_a_wait_for_a_foreign_lock_is_a_stall_before_the_grace_period_ends(
        self, backend, frozen_clock
    ):
        scheduled, only_late = (due_schedule(ago=0, interval_seconds=3600) for _ in range(2))
        manual = make_run(
            make_schedule(), state="queued", due_at=database_now(), concurrency_key="reports"
        )
        take(backend, schedule_lock_name(scheduled.pk))
        take(backend, scope_lock_name("reports"))
        frozen_clock.advance(4)
        make_node()
        stalls = classify_schedules(read_membership()).stalls
        assert {pk: (each.reason, each.run_id) for pk, each in stalls.items()} == {
            scheduled.pk: ("foreign_lock", None),
            manual.schedule_id: ("foreign_lock", manual.pk),
        }
        assert only_late.pk not in stalls
        assert "NAMESPACE" in stalls[scheduled.pk].describe(scheduled)

    def test_explain_names_the_setting(self, backend, frozen_clock, monkeypatch):
        monkeypatch.setattr("distcron_app.locks.levels.STRICT_PARTS", frozenset({"memory"}))
        schedule = make_schedule()
        frozen_clock.advance((schedule.next_run_at - database_now()).total_seconds())
        take(backend, schedule_lock_name(schedule.pk))
        frozen_clock.advance(4)
        at = schedule.next_run_at.isoformat()
        assert "NAMESPACE" in ctl("explain", schedule.key, "--at", at).out


def test_work_left_behind_is_what_was_due_and_no_live_node_continues(frozen_clock):
    due, busy = (due_schedule(ago=5, interval_seconds=3600) for _ in range(2))
    make_run(busy, state="running", node=make_node())
    queued = make_run(make_schedule(), state="queued", due_at=database_now() - timedelta(seconds=5))
    due_schedule(ago=1, interval_seconds=3600)
    stopped_at = database_now() - timedelta(seconds=3)
    assert left_behind(CONFIG, stopped_at) == {due.pk: 0, queued.schedule_id: queued.pk}
