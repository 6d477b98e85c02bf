"""A finished run triggers each follower once, in the same transaction."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.core.exceptions import ValidationError
from django.db import IntegrityError, connection, transaction
from django.test.utils import CaptureQueriesContext

from distcron_app import ParentRun, lifecycle
from distcron_app.database.instants import database_now
from distcron_app.errors import ChainCycle
from distcron_app.lifecycle import Skip
from distcron_app.lifecycle.chains import MAX_CHAIN_DEPTH
from distcron_app.lifecycle.pauses import skip_dropped
from distcron_app.lifecycle.policies.overlap import REPLACE_CAUSE
from distcron_app.lifecycle.sent_tasks import finish_sent
from distcron_app.locks.base import new_owner_token
from distcron_app.models import ChainLink, ChainStart, Node, Run, RunQuerySet, Schedule
from distcron_app.models.chains import find_path
from distcron_app.models.replanning import Dropped
from distcron_app.scheduler.housekeeping.replanning import plan_unplanned
from distcron_app.timetable.rules import Span
from tests.factories import make_manual_schedule, make_node, make_run
from tests.integration.concurrency import at_once
from tests.integration.lifecycle.fixtures import (
    decide,
    decide_portably,
    due_schedule,
    make_due,
    report,
    start_next,
)
from tests.integration.manual_retries import queue_retry
from tests.sizes import size

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


def link(schedule: Schedule, event: str, then: Schedule) -> ChainLink:
    return ChainLink.objects.create(schedule=schedule, event=event, follower=then)


def claim_queued(run: Run, node: Node) -> lifecycle.Claimed:
    return lifecycle.claim_queued({run.pk: new_owner_token()}, node.pk)


def children(schedule: Schedule) -> RunQuerySet:
    return Run.objects.filter(schedule=schedule).order_by("pk")


def follower_per_event(parent: Schedule) -> dict[str, Schedule]:
    """Return one follower for each event of ``parent``."""
    found = {event: make_manual_schedule() for event in ChainLink.Event.values}
    for event, schedule in found.items():
        link(parent, event, schedule)
    return found


def started(followers: dict[str, Schedule]) -> dict[str, int]:
    counts = {event: children(schedule).count() for event, schedule in followers.items()}
    return {event: count for event, count in counts.items() if count}


def lose(run: lifecycle.ClaimedRun) -> None:
    mark_dead(Node.objects.get())
    lifecycle.recover()


def cut_off(run: lifecycle.ClaimedRun, reason: str, state: str) -> None:
    lifecycle.recover_owned([run], reason=reason, final_state=state, detail="")


ENDINGS: dict[str, tuple[str, Callable[[lifecycle.ClaimedRun], object]]] = {
    "node died": ("lost", lose),
    "returned": ("succeeded", lambda run: lifecycle.finish([report(run)])),
    "committed": ("succeeded", lambda run: lifecycle.finish_in_transaction(report(run))),
    "raised": (
        "failed",
        lambda run: lifecycle.finish(
            [report(run, "failed", failure=lifecycle.Failure(exceptions=()))]
        ),
    ),
    "timed out": (
        "failed",
        lambda run: lifecycle.finish([report(run, "failed", reason="timeout")]),
    ),
    "worker died": ("failed", lambda run: cut_off(run, "worker_died", "failed")),
    "shutdown": ("lost", lambda run: cut_off(run, "shutdown", "lost")),
    "lock released": ("lost", lambda run: lifecycle.release(run.schedule.schedule_id)),
    "late report": ("succeeded", lambda run: (lose(run), lifecycle.finish([report(run)]))),
    "task failed": ("failed", lambda run: finish_sent(report(run, "failed"))),
    "task lost": ("lost", lambda run: finish_sent(report(run, "lost", reason="timeout"))),
}


@pytest.mark.parametrize("delivery", ["at_least_once", "at_most_once", "transactional"])
@pytest.mark.parametrize("ending", list(ENDINGS))
def test_no_link_fires_after_a_cancellation_was_requested(ending: str, delivery: str) -> None:
    parent = due_schedule(max_attempts=2)
    followers = follower_per_event(parent)
    run = start_next(parent, make_node())
    children(parent).update(delivery=delivery)
    lifecycle.request_cancel([run.run_id], cause="wrong data")
    state, end = ENDINGS[ending]

    end(run)

    assert (children(parent).get().state, started(followers)) == (state, {})


def test_a_replaced_run_that_succeeds_fires_its_links() -> None:
    parent = due_schedule()
    followers = follower_per_event(parent)
    run = start_next(parent, make_node())
    lifecycle.request_cancel([run.run_id], cause=REPLACE_CAUSE)
    lifecycle.finish([report(run)])
    assert started(followers) == {"succeeded": 1}


class TestTriggerEvents:
    """The followers that each outcome triggers."""

    @pytest.mark.parametrize(
        ("state", "events"),
        [
            ("succeeded", {"succeeded": 1}),
            ("failed", {"failed": 1}),
            ("cancelled", {}),
        ],
    )
    def test_a_report(self, state: str, events: dict[str, int]) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        lifecycle.finish([report(start_next(parent, node), state)])
        assert started(followers) == events

    def test_the_child_knows_its_parent(self) -> None:
        node, parent = make_node(), due_schedule()
        then = make_manual_schedule(delivery="at_least_once", arguments={})
        link(parent, "succeeded", then)
        run = start_next(parent, node)
        lifecycle.finish([report(run, result={"rows": 3})])
        (child,) = children(then)
        assert (child.state, child.reason, child.trigger) == ("queued", "", "chain")
        assert (child.parent_id, child.scheduled_at) == (run.run_id, None)
        (owned,) = claim_queued(child, node).runs
        assert owned.parent == ParentRun(
            run_id=run.run_id,
            attempt=1,
            schedule_key=parent.key,
            state="succeeded",
            reason="",
            scheduled_at=run.scheduled_at,
            result={"rows": 3},
        )
        assert owned.scheduled_at == run.scheduled_at
        (again,) = lifecycle.committed_claims([owned.owner_token], node.pk)
        assert again == owned

    def test_the_context_is_of_the_end_and_not_of_later(self) -> None:
        node, parent = make_node(), due_schedule()
        then = make_manual_schedule()
        link(parent, "failed", then)
        run = start_next(parent, node)
        mark_dead(node)
        lifecycle.recover()
        lifecycle.finish([report(run, result=1)])
        (owned,) = claim_queued(children(then).get(), make_node()).runs
        assert owned.parent is not None
        assert (owned.parent.state, owned.parent.reason) == ("lost", "node_died")
        assert owned.parent.result is None

    def test_nothing_before_the_last_attempt(self) -> None:
        node, parent = make_node(), due_schedule(max_attempts=2, backoff_delays="0")
        followers = follower_per_event(parent)
        failure = lifecycle.Failure(exceptions=("builtins.ValueError",))
        lifecycle.finish([report(start_next(parent, node), "failed", failure=failure)])
        assert started(followers) == {}
        (run,) = claim_queued(children(parent).get(), node).runs
        lifecycle.start([run], node.pk)
        lifecycle.finish([report(run, "failed", failure=failure)])
        assert started(followers) == {"failed": 1}

    def test_a_recovered_run_has_not_ended(self) -> None:
        node, parent = make_node(), due_schedule(delivery="at_least_once")
        followers = follower_per_event(parent)
        start_next(parent, node)
        mark_dead(node)
        lifecycle.recover()
        assert started(followers) == {}

    def test_a_lost_run_has_failed_and_its_late_success_succeeds_too(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        run = start_next(parent, node)
        mark_dead(node)
        assert lifecycle.recover().lost == (run.run_id,)
        assert started(followers) == {"failed": 1}
        lifecycle.finish([report(run)])
        assert started(followers) == {"failed": 1, "succeeded": 1}

    def test_a_late_failure_of_a_lost_run_starts_nothing_again(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        run = start_next(parent, node)
        mark_dead(node)
        lifecycle.recover()
        lifecycle.finish([report(run, "failed")])
        assert started(followers) == {"failed": 1}

    def test_one_follower_of_both_events_starts_once_for_a_late_report(self) -> None:
        node, parent, then = make_node(), due_schedule(), make_manual_schedule(overlap="allow")
        link(parent, "failed", then)
        link(parent, "succeeded", then)
        run = start_next(parent, node)
        mark_dead(node)
        lifecycle.recover()
        lifecycle.finish([report(run)])
        assert children(then).count() == 1

    def test_a_dead_worker(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        run = start_next(parent, node)
        lifecycle.recover_owned([run], reason="worker_died", final_state="failed", detail="")
        assert started(followers) == {"failed": 1}

    def test_a_run_that_stopped_on_request(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        run = start_next(parent, node)
        lifecycle.recover_owned([run], reason="shutdown", final_state="cancelled", detail="")
        assert started(followers) == {}

    def test_a_released_lock(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        start_next(parent, node)
        lifecycle.release(parent.pk)
        assert started(followers) == {"failed": 1}

    def test_a_stray(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        start_next(parent, node)
        lifecycle.recover_untracked(node.pk, (), timedelta(0))
        assert started(followers) == {"failed": 1}

    def test_a_request_to_cancel(self) -> None:
        parent = due_schedule()
        followers = follower_per_event(parent)
        run = make_run(schedule=parent, state="queued")
        lifecycle.request_cancel([run.pk], cause="by a person")
        assert started(followers) == {}

    def test_an_overlap(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        make_run(schedule=parent, state="running", attempt=1)
        lifecycle.claim([decide(parent)], node.pk)
        assert started(followers) == {"skipped": 1}
        (child,) = children(followers["skipped"])
        start = ChainStart.objects.get(run=child)
        assert (start.state, start.reason) == ("skipped", "overlap")
        assert start.scheduled_at == parent.next_run_at

    @pytest.mark.parametrize("reason", ["misfire", "coalesced", "calendar", "expired"])
    def test_a_span_fires_once(self, reason: str) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        assert parent.next_run_at is not None
        skip = Skip(scheduled_at=parent.next_run_at, reason=reason, details={"count": 1000})
        lifecycle.claim([decide(parent, run_at=None, skips=(skip,))], node.pk)
        assert started(followers) == {"skipped": 1}

    def test_a_run_replaced_by_a_newer_one(self) -> None:
        node, parent = make_node(), due_schedule(overlap="replace")
        followers = follower_per_event(parent)
        make_run(schedule=parent, state="running", attempt=1)
        waiting = make_run(schedule=parent, state="queued", reason="overlap")
        lifecycle.claim([decide(parent)], node.pk)
        assert started(followers) == {"skipped": 1}
        assert children(followers["skipped"]).get().parent_id == waiting.pk

    def test_a_jittered_run_that_meets_an_active_run(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        make_run(schedule=parent, state="running", attempt=1)
        spread = jittered_run(parent)
        assert [run.run_id for run in claim_queued(spread, node).skipped] == [spread.pk]
        assert started(followers) == {"skipped": 1}

    def test_a_replacement_by_a_jittered_run(self) -> None:
        node, parent = make_node(), due_schedule(overlap="replace")
        followers = follower_per_event(parent)
        make_run(schedule=parent, state="running", attempt=1)
        make_run(schedule=parent, state="queued", reason="overlap")
        claim_queued(jittered_run(parent), node)
        assert started(followers) == {"skipped": 1}

    def test_the_end_of_the_time_to_start(self) -> None:
        parent = due_schedule(start_deadline_seconds=1)
        followers = follower_per_event(parent)
        long_ago = database_now() - timedelta(minutes=1)
        make_run(schedule=parent, state="queued", scheduled_at=long_ago, due_at=long_ago)
        assert lifecycle.expire() == 1
        assert started(followers) == {"skipped": 1}

    def test_a_pause_fires_nothing(self) -> None:
        parent = due_schedule()
        followers = follower_per_event(parent)
        now = database_now()
        held = jittered_run(parent)
        missed = Span(first=now + timedelta(hours=1), last=now + timedelta(hours=2), count=2)
        skip_dropped(dropped=[Dropped(parent, missed, Run.Reason.PAUSED, now)])
        Schedule.objects.filter(pk=parent.pk).update(state="paused")
        claim_queued(held, make_node())
        assert started(followers) == {}

    def test_a_manual_run_fires_as_well(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        (run,) = claim_queued(lifecycle.queue_manual(parent, by="siti"), node).runs
        lifecycle.start([run], node.pk)
        lifecycle.finish([report(run)])
        assert started(followers) == {"succeeded": 1}


def mark_dead(node: Node) -> None:
    Node.objects.filter(pk=node.pk).update(state="dead")


def jittered_run(schedule: Schedule) -> Run:
    at = schedule.next_run_at
    assert at is not None
    return make_run(
        schedule=schedule, state="queued", scheduled_at=at, due_at=at + timedelta(seconds=1)
    )


class TestOnce:
    """Repeated reports, crashes and second nodes."""

    def test_a_repeated_report(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        outcome = report(start_next(parent, node))
        lifecycle.finish([outcome])
        assert lifecycle.finish([outcome]).rejected
        assert started(followers) == {"succeeded": 1}

    def test_a_crash_before_the_commit_leaves_neither(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        outcome = report(start_next(parent, node))
        with pytest.raises(RuntimeError), transaction.atomic():
            lifecycle.finish([outcome])
            raise RuntimeError
        assert Run.objects.get(pk=outcome.run_id).state == "running"
        assert started(followers) == {}
        lifecycle.finish([outcome])
        assert started(followers) == {"succeeded": 1}

    def test_the_database_refuses_a_second_start(self) -> None:
        node, parent, then = make_node(), due_schedule(), make_manual_schedule()
        link(parent, "succeeded", then)
        run = start_next(parent, node)
        lifecycle.finish([report(run)])
        row = ChainStart.objects.get(parent=run.run_id)
        row.pk = make_run(schedule=then).pk
        with pytest.raises(IntegrityError), transaction.atomic():
            row.save(force_insert=True)

    def test_run_again_ends_again(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        run = start_next(parent, node)
        lifecycle.finish([report(run, "failed")])
        for state, events in (
            ("failed", {"failed": 2}),
            ("succeeded", {"failed": 2, "succeeded": 1}),
        ):
            for child in Run.objects.filter(state="queued"):
                lifecycle.request_cancel([child.pk], cause="by a test")
            queued = queue_retry(run.run_id)
            assert queued is not None
            (again,) = claim_queued(queued, node).runs
            lifecycle.start([again], node.pk)
            lifecycle.finish([report(again, state)])
            assert started(followers) == events

    @pytest.mark.django_db(transaction=True)
    def test_two_nodes_that_settle_one_run_start_one_child(self) -> None:
        node, parent = make_node(), due_schedule()
        followers = follower_per_event(parent)
        outcome = report(start_next(parent, node), "failed")
        mark_dead(node)
        at_once([lifecycle.recover, lambda: lifecycle.finish([outcome])])
        assert started(followers) == {"failed": 1}

    @pytest.mark.django_db(transaction=True)
    def test_two_parents_that_end_at_once_meet_the_overlap_policy(self) -> None:
        node, then = make_node(), make_manual_schedule(max_queued=0)
        parents = [due_schedule(), due_schedule()]
        for parent in parents:
            link(parent, "succeeded", then)
        reports = [report(start_next(parent, node)) for parent in parents]
        at_once([lambda outcome=outcome: lifecycle.finish([outcome]) for outcome in reports])  # type: ignore[misc]
        assert sorted(run.state for run in children(then)) == ["queued", "skipped"]


def occupy(schedule: Schedule, kind: str) -> Run:
    if kind == "running":
        return make_run(schedule=schedule, state="running", attempt=1)
    reason = "overlap" if kind == "waiting" else ""
    return make_run(schedule=schedule, state="queued", trigger="chain", reason=reason)


# policy, limit, open runs of the follower -> state and reason of the new one.
CELLS = [
    ("skip", None, [], "queued", ""),
    ("skip", None, ["running"], "queued", "overlap"),
    ("skip", None, ["queued"], "queued", "overlap"),
    ("skip", None, ["running", "waiting", "waiting", "waiting"], "skipped", "overlap"),
    ("skip", 2, ["running"], "queued", ""),
    ("queue_one", None, [], "queued", ""),
    ("queue_one", None, ["running"], "queued", "overlap"),
    ("queue_one", None, ["running", "waiting"], "skipped", "overlap"),
    ("queue_all", None, ["running", "waiting"], "queued", "overlap"),
    ("queue_all", None, ["running", "waiting", "waiting", "waiting"], "skipped", "overlap"),
    ("replace", None, ["running"], "queued", "overlap"),
    ("replace", None, ["running", "waiting"], "queued", "overlap"),
    ("allow", None, ["running", "queued"], "queued", ""),
    ("allow", 1, ["running"], "queued", "overlap"),
]


class TestTheFollower:
    """The effect of the follower's state."""

    @pytest.mark.tier("ci")
    @pytest.mark.parametrize(("policy", "most", "beside", "state", "reason"), CELLS)
    def test_each_cell_of_the_overlap_table(
        self, policy: str, most: int | None, beside: list[str], state: str, reason: str
    ) -> None:
        node, parent = make_node(), due_schedule()
        then = make_manual_schedule(overlap=policy, max_active=most, max_queued=3)
        link(parent, "succeeded", then)
        before = [occupy(then, kind) for kind in beside]
        lifecycle.finish([report(start_next(parent, node))])
        child = children(then).last()
        assert child is not None
        assert (child.state, child.reason, child.trigger) == (state, reason, "chain")
        if reason:
            assert isinstance(child.details, dict)
            assert child.details["blocked_by"] == before[0].pk
        if policy == "replace":
            active = children(then).first()
            assert active is not None
            assert active.cancel_requested_at is not None
            waited = children(then).filter(state="skipped")
            assert [run.details["replaced"] for run in waited if run.details] == [True] * (
                len(beside) - 1
            )

    def test_a_newer_child_replaces_one_that_no_node_has_claimed(self) -> None:
        node, then = make_node(), make_manual_schedule(overlap="replace")
        first, second = due_schedule(), due_schedule()
        # Overdue parents with different times would count as a catch-up.
        make_due(second, first.next_run_at)
        for parent in (first, second):
            link(parent, "succeeded", then)
            lifecycle.finish([report(start_next(parent, node))])
        older, newer = children(then)
        details = {"blocked_by": None, "replaced": True, "by_policy": "replace"}
        assert (older.state, older.details) == ("skipped", details)
        assert [run.run_id for run in claim_queued(newer, node).runs] == [newer.pk]

    def test_several_ends_in_one_report_are_decided_sequentially(self) -> None:
        node, then = make_node(), make_manual_schedule(overlap="queue_one")
        reports = []
        for _ in range(3):
            parent = due_schedule()
            link(parent, "succeeded", then)
            reports.append(report(start_next(parent, node)))
        lifecycle.finish(reports)
        assert [(run.state, run.reason) for run in children(then)] == [
            ("queued", ""),
            ("queued", "overlap"),
            ("skipped", "overlap"),
        ]

    def test_several_ends_in_one_report_replace_each_other(self) -> None:
        node, then = make_node(), make_manual_schedule(overlap="replace")
        reports = []
        for _ in range(2):
            parent = due_schedule()
            link(parent, "succeeded", then)
            reports.append(report(start_next(parent, node)))
        lifecycle.finish(reports)
        assert [run.state for run in children(then)] == ["skipped", "queued"]

    def test_a_child_that_waits_takes_a_place_in_the_queue(self) -> None:
        node, parent, then = make_node(), due_schedule(), due_schedule(overlap="queue_one")
        link(parent, "succeeded", then)
        make_run(schedule=then, state="running", attempt=1)
        lifecycle.finish([report(start_next(parent, node))])
        lifecycle.claim([decide(then)], node.pk)
        newest = children(then).last()
        assert newest is not None
        assert (newest.state, newest.trigger) == ("skipped", "timetable")

    def test_a_newer_occurrence_replaces_a_child_that_waits(self) -> None:
        node, parent, then = make_node(), due_schedule(), due_schedule(overlap="replace")
        link(parent, "succeeded", then)
        make_run(schedule=then, state="running", attempt=1)
        lifecycle.finish([report(start_next(parent, node))])
        lifecycle.claim([decide(then)], node.pk)
        assert [run.state for run in children(then)] == ["running", "skipped", "queued"]

    @pytest.mark.parametrize(
        ("state", "reason"), [("paused", "paused"), ("invalid", "invalid"), ("exhausted", "")]
    )
    def test_one_that_is_not_active(self, state: str, reason: str) -> None:
        node, parent, then = make_node(), due_schedule(), make_manual_schedule()
        link(parent, "succeeded", then)
        Schedule.objects.filter(pk=then.pk).update(state=state)
        lifecycle.finish([report(start_next(parent, node))])
        (child,) = children(then)
        assert (child.state, child.reason) == ("skipped" if reason else "queued", reason)

    def test_a_pause_before_the_claim_skips_it(self) -> None:
        node, parent, then = make_node(), due_schedule(), make_manual_schedule()
        last = make_manual_schedule()
        link(parent, "succeeded", then)
        link(then, "skipped", last)
        lifecycle.finish([report(start_next(parent, node))])
        Schedule.objects.filter(pk=then.pk).update(state="paused")
        (skipped,) = claim_queued(children(then).get(), node).skipped
        assert skipped.reason == "paused"
        assert not children(last).exists()

    def test_a_pause_keeps_no_user_from_running_it_again(self) -> None:
        node, parent, then = make_node(), due_schedule(), make_manual_schedule()
        link(parent, "succeeded", then)
        lifecycle.finish([report(start_next(parent, node))])
        child = children(then).get()
        lifecycle.request_cancel([child.pk], cause="by a person")
        Schedule.objects.filter(pk=then.pk).update(state="paused")
        queued = queue_retry(child.pk)
        assert queued is not None
        (owned,) = claim_queued(queued, node).runs
        assert owned.parent is not None

    def test_one_that_is_deleted_is_followed_by_nothing(self) -> None:
        node, parent, then = make_node(), due_schedule(), make_manual_schedule()
        link(parent, "succeeded", then)
        run = start_next(parent, node)
        then.delete()
        lifecycle.finish([report(run)])
        assert not ChainStart.objects.exists()

    def test_a_skipped_child_triggers_its_skip_followers(self) -> None:
        node, parent, busy, last = (
            make_node(),
            due_schedule(),
            make_manual_schedule(max_queued=0),
            make_manual_schedule(),
        )
        link(parent, "succeeded", busy)
        link(busy, "skipped", last)
        make_run(schedule=busy, state="running", attempt=1)
        run = start_next(parent, node)
        lifecycle.finish([report(run)])
        child = children(last).get()
        start = ChainStart.objects.get(run=child)
        assert (start.parent_key, start.state, start.depth) == (busy.key, "skipped", 2)
        assert start.scheduled_at == run.scheduled_at

    def test_failures_of_children_pause_a_schedule_that_wants_it(self) -> None:
        then = make_manual_schedule(auto_pause_after=2)
        for _ in range(2):
            make_run(schedule=then, state="failed", trigger="chain", finished_at=database_now())
        assert lifecycle.last_consecutive_failure(then, 2) is not None

    def test_pruning_a_child_deletes_its_trigger_record(self) -> None:
        node, parent, then = make_node(), due_schedule(), make_manual_schedule()
        link(parent, "succeeded", then)
        lifecycle.finish([report(start_next(parent, node))])
        long_ago = database_now() - timedelta(days=3000)
        children(then).update(state="succeeded", finished_at=long_ago)
        assert lifecycle.prune().count == 1
        assert not ChainStart.objects.exists()


@pytest.fixture
def max_depth(monkeypatch):
    depth = size(5, full=MAX_CHAIN_DEPTH)
    monkeypatch.setattr("distcron_app.lifecycle.chains.MAX_CHAIN_DEPTH", depth)
    return depth


class TestCycles:
    """Cyclic chains."""

    def test_a_schedule_does_not_follow_itself(self) -> None:
        schedule = make_manual_schedule(key="a")
        with pytest.raises(ChainCycle, match="a → a"):
            link(schedule, "failed", schedule)

    def test_the_error_names_the_cycle(self) -> None:
        a, b, c = (make_manual_schedule(key=key) for key in "abc")
        link(b, "succeeded", c)
        link(c, "skipped", a)
        with pytest.raises(ChainCycle) as caught:
            link(a, "failed", b)
        assert caught.value.keys == ("a", "b", "c", "a")
        assert "a → b → c → a" in str(caught.value)
        with pytest.raises(ValidationError, match="a → b → c → a"):
            ChainLink(schedule=a, event="failed", follower=b).full_clean()

    def test_a_diamond_is_not_a_cycle(self) -> None:
        a, b, c, d = (make_manual_schedule() for _ in range(4))
        for source, target in ((a, b), (a, c), (b, d), (c, d)):
            link(source, "succeeded", target)

    def test_a_link_that_is_changed_is_judged_without_itself(self) -> None:
        a, b = make_manual_schedule(key="a"), make_manual_schedule(key="b")
        changed = link(a, "succeeded", b)
        changed.schedule, changed.follower = b, a
        changed.save()
        with pytest.raises(ChainCycle):
            link(a, "succeeded", b)

    @pytest.mark.django_db(transaction=True)
    def test_two_users_who_save_halves_at_once(self) -> None:
        a, b = make_manual_schedule(), make_manual_schedule()
        outcomes: list[str] = []

        def add(source: Schedule, target: Schedule) -> None:
            try:
                link(source, "succeeded", target)
            except ChainCycle:
                outcomes.append("refused")
            else:
                outcomes.append("saved")

        at_once([lambda: add(a, b), lambda: add(b, a)])
        assert sorted(outcomes) == ["refused", "saved"]
        assert ChainLink.objects.count() == 1

    @pytest.mark.tier("ci")
    def test_a_cycle_written_bypassing_the_model_ends(self, max_depth) -> None:
        node, first = make_node(), due_schedule(overlap="allow")
        second = make_manual_schedule(overlap="allow")
        ChainLink.objects.bulk_create(
            ChainLink(schedule=source, event="succeeded", follower=target)
            for source, target in ((first, second), (second, first))
        )
        run = start_next(first, node)
        for _ in range(max_depth):
            lifecycle.finish([report(run)])
            child = Run.objects.filter(state="queued").get()
            (run,) = claim_queued(child, node).runs
            lifecycle.start([run], node.pk)
        lifecycle.finish([report(run)])
        assert not Run.objects.open().exists()
        assert Run.objects.filter(state="skipped", reason="chain_depth").count() == 1

    @pytest.mark.tier("ci")
    def test_a_cycle_of_skips_written_bypassing_the_model_ends_at_once(self, max_depth) -> None:
        node, first = make_node(), due_schedule(max_queued=0)
        second = make_manual_schedule(max_queued=0)
        ChainLink.objects.bulk_create(
            ChainLink(schedule=source, event="skipped", follower=target)
            for source, target in ((first, second), (second, first))
        )
        for schedule in (first, second):
            make_run(schedule=schedule, state="running", attempt=1)
        lifecycle.claim([decide(first)], node.pk)
        skipped = Run.objects.filter(state="skipped")
        assert skipped.filter(reason="chain_depth").count() == 1
        assert skipped.count() == max_depth + 2

    def test_paths(self) -> None:
        links = [(1, 2), (2, 3), (3, 4), (1, 3)]
        assert find_path(links, 1, 4) == [1, 3, 4]
        assert find_path(links, 4, 1) == []
        assert find_path(links, 2, 2) == [2]


class TestCost:
    """A batch without links needs no extra statement, even if other schedules have links."""

    @pytest.fixture
    def linked(self) -> Schedule:
        """Return an unrelated schedule that has followers."""
        schedule = due_schedule()
        follower_per_event(schedule)
        return schedule

    def statements(self, action: Callable[[], Any]) -> list[str]:
        with CaptureQueriesContext(connection) as queries:
            action()
        return [each["sql"] for each in queries]

    @pytest.mark.usefixtures("linked")
    def test_a_finish(self) -> None:
        node = make_node()
        reports = [report(start_next(due_schedule(), node)) for _ in range(3)]
        found = self.statements(lambda: lifecycle.finish(reports))
        # Savepoint, lock, read and write (one or three statements), release.
        assert len(found) == (3 if connection.vendor == "postgresql" else 5)

    @pytest.mark.usefixtures("linked")
    def test_a_claim_with_overlaps(self) -> None:
        node = make_node()
        schedules = [due_schedule() for _ in range(3)]
        make_run(schedule=schedules[0], state="running", attempt=1)
        decisions = [decide_portably(schedule) for schedule in schedules]
        found = self.statements(lambda: lifecycle.claim(decisions, node.pk))
        # One of them checks whether the skipped run was catching up.
        assert len(found) == (11 if connection.vendor == "postgresql" else 12)

    def test_a_batch_with_links_costs_the_same_whatever_its_size(self) -> None:
        node, counts = make_node(), []
        for count in (2, 6):
            reports = []
            for _ in range(count):
                parent = due_schedule()
                for _ in range(3):
                    link(parent, "succeeded", make_manual_schedule())
                reports.append(report(start_next(parent, node)))
            counts.append(len(self.statements(lambda: lifecycle.finish(reports))))  # noqa: B023
        # MySQL returns the id of one new row only, so each additional follower is an INSERT.
        inserts = 0 if connection.features.can_return_rows_from_bulk_insert else 12
        assert counts[1] == counts[0] + inserts


def test_the_sweep_ignores_a_manual_schedule() -> None:
    schedule = make_manual_schedule()
    assert (schedule.state, schedule.next_run_at) == ("active", None)
    assert not Schedule.objects.unplanned().exists()
    assert plan_unplanned() == ()
    schedule.refresh_from_db()
    assert schedule.state == "active"
