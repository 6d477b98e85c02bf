"""Overlap policies."""

from datetime import timedelta

import pytest
from django.core.exceptions import ValidationError

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.policies.overlap import REPLACE_CAUSE, OpenRuns, overlap_action
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Run, Schedule
from tests.factories import make_node, make_run, make_schedule
from tests.integration.lifecycle.fixtures import claim_next, due_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

# policy, active_limit (None: as the policy has it), max_queued, active, waiting -> state.
CELLS = [
    ("skip", None, 100, 0, 0, "claimed"),
    ("skip", None, 100, 1, 0, "skipped"),
    ("skip", 2, 100, 1, 0, "claimed"),
    ("skip", 2, 100, 2, 0, "skipped"),
    ("queue_one", None, 100, 0, 0, "claimed"),
    ("queue_one", None, 100, 1, 0, "queued"),
    ("queue_one", None, 100, 1, 1, "skipped"),
    ("queue_one", None, 100, 0, 1, "skipped"),
    ("queue_one", 2, 100, 1, 0, "claimed"),
    ("queue_one", 2, 100, 2, 0, "queued"),
    ("queue_all", None, 3, 1, 0, "queued"),
    ("queue_all", None, 3, 1, 2, "queued"),
    ("queue_all", None, 3, 1, 3, "skipped"),
    ("queue_all", None, 0, 1, 0, "skipped"),
    ("queue_all", None, 3, 0, 1, "queued"),
    ("queue_all", 2, 3, 1, 1, "queued"),
    ("replace", None, 100, 0, 0, "claimed"),
    ("replace", None, 100, 1, 0, "queued"),
    ("replace", None, 100, 1, 1, "queued"),
    ("replace", None, 100, 0, 1, "claimed"),
    ("allow", None, 100, 5, 0, "claimed"),
    ("allow", 3, 100, 2, 0, "claimed"),
    ("allow", 3, 100, 3, 0, "skipped"),
]


def occupy(schedule: Schedule, active: int, waiting: int) -> list[Run]:
    runs = [make_run(schedule=schedule, state="running", attempt=1) for _ in range(active)]
    runs += [make_run(schedule=schedule, state="queued", reason="overlap") for _ in range(waiting)]
    return runs


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("policy", "most", "places", "active", "waiting", "state"), CELLS)
def test_each_cell_of_the_table(
    policy: str, most: int | None, places: int, active: int, waiting: int, state: str
) -> None:
    schedule = due_schedule(overlap=policy, max_active=most, max_queued=places)
    blocking = occupy(schedule, active, waiting)
    claim_next(schedule, make_node())
    run = Run.objects.get(schedule=schedule, scheduled_at=schedule.next_run_at)
    assert run.state == state
    assert run.reason == ("" if state == "claimed" else "overlap")
    if state != "claimed":
        assert isinstance(run.details, dict)
        assert run.details["blocked_by"] == blocking[0].pk


@pytest.mark.parametrize(("policy", "most", "places", "active", "waiting", "state"), CELLS)
def test_the_pure_table_says_the_same(
    policy: str, most: int | None, places: int, active: int, waiting: int, state: str
) -> None:
    schedule = Schedule(overlap=policy, max_active=most, max_queued=places)
    runs = OpenRuns(
        active=active, waiting=waiting, own_waiting=waiting, own_scheduled=active + waiting
    )
    assert {"start": "claimed", "queue": "queued", "skip": "skipped"}[
        overlap_action(schedule, runs)
    ] == state


def test_a_run_that_waits_for_its_next_attempt_keeps_its_schedule() -> None:
    schedule = due_schedule(overlap="skip")
    make_run(schedule=schedule, state="queued", attempt=1)
    (skipped,) = claim_next(schedule, make_node()).skipped
    assert skipped.reason == "overlap"


def test_a_run_that_waits_is_claimed_when_the_active_one_has_ended() -> None:
    node = make_node()
    schedule = due_schedule(overlap="queue_one")
    (active,) = occupy(schedule, 1, 0)
    claim_next(schedule, node)
    waiting = Run.objects.get(state="queued")
    token = {waiting.pk: new_owner_token()}
    assert list(Run.objects.queued_due().startable()) == []
    assert lifecycle.claim_queued(token, node.pk).runs == ()
    Run.objects.filter(pk=active.pk).update(state="succeeded")
    assert list(Run.objects.queued_due().startable()) == [waiting]
    (run,) = lifecycle.claim_queued(token, node.pk).runs
    assert run.scheduled_at == schedule.next_run_at


@pytest.mark.parametrize("most", [None, 2])
def test_a_retry_precedes_the_runs_waiting_for_it(most: int | None) -> None:
    """The waiting run is due earlier. If it had priority, neither run would ever start."""
    schedule = due_schedule(overlap="queue_all", max_active=most)
    now = database_now()
    for _ in range((most or 1) - 1):
        make_run(schedule=schedule, state="running")
    waiting = make_run(schedule=schedule, state="queued", reason="overlap")
    retry = make_run(schedule=schedule, state="queued", reason="retry", attempt=1)
    Run.objects.filter(pk=waiting.pk).update(due_at=now - timedelta(seconds=9))
    Run.objects.filter(pk=retry.pk).update(due_at=now + timedelta(seconds=9))
    assert list(Run.objects.queued_due().startable()) == []
    Run.objects.filter(pk=retry.pk).update(due_at=now - timedelta(seconds=1))
    assert list(Run.objects.queued_due().startable()) == [retry]
    Run.objects.filter(pk=retry.pk).update(state="failed")
    assert list(Run.objects.queued_due().startable()) == [waiting]


def test_replace_asks_the_active_run_to_stop_and_skips_waiting_runs() -> None:
    schedule = due_schedule(overlap="replace")
    active, older = occupy(schedule, 1, 1)
    claim_next(schedule, make_node())
    active.refresh_from_db()
    assert active.state == "running"
    assert active.cancel_requested_at is not None
    assert active.cancel_cause == REPLACE_CAUSE
    older.refresh_from_db()
    assert (older.state, older.details) == ("skipped", {"blocked_by": active.pk, "replaced": True})
    newest = Run.objects.get(state="queued")
    assert newest.scheduled_at == schedule.next_run_at


@pytest.mark.parametrize("is_spread", [False, True])
def test_waiting_run_is_replaced_by_a_newer_one_that_need_not_wait(is_spread: bool) -> None:
    """Otherwise it would run after the newer one."""
    node = make_node()
    schedule = due_schedule(overlap="replace")
    (older,) = occupy(schedule, 0, 1)
    if is_spread:
        now = database_now()
        newer = make_run(
            schedule=schedule,
            state="queued",
            scheduled_at=now - timedelta(seconds=60),
            due_at=now - timedelta(seconds=1),
        )
        (run,) = lifecycle.claim_queued({newer.pk: new_owner_token()}, node.pk).runs
    else:
        (run,) = claim_next(schedule, node).runs
    assert run.run_id != older.pk
    older.refresh_from_db()
    assert (older.state, older.reason) == ("skipped", "overlap")
    assert older.details == {"blocked_by": None, "replaced": True}


@pytest.mark.parametrize("policy", ["replace", "queue_one"])
def test_manual_run_is_kept_and_does_not_use_a_queue_place(policy: str) -> None:
    schedule = due_schedule(overlap=policy)
    occupy(schedule, 1, 0)
    asked_for = lifecycle.queue_manual(schedule, by="siti", behind=True)
    claim_next(schedule, make_node())
    asked_for.refresh_from_db()
    assert (asked_for.state, asked_for.reason) == ("queued", "overlap")
    assert Run.objects.get(scheduled_at=schedule.next_run_at).state == "queued"


def test_a_full_queue_is_named_on_the_row_that_found_it_full() -> None:
    schedule = due_schedule(overlap="queue_all", max_queued=2)
    active, *_ = occupy(schedule, 1, 2)
    (skipped,) = claim_next(schedule, make_node()).skipped
    assert skipped.details == {"blocked_by": active.pk, "waiting": 2}


def test_an_occurrence_that_waits_counts_towards_the_limit_of_runs() -> None:
    schedule = due_schedule(overlap="queue_one", max_runs=1)
    occupy(schedule, 1, 0)
    claim_next(schedule, make_node())
    stored = Schedule.objects.get(pk=schedule.pk)
    assert (stored.runs_planned, stored.state) == (1, "exhausted")


@pytest.mark.parametrize(
    ("policy", "state"),
    [("skip", "skipped"), ("queue_one", "queued"), ("replace", "queued"), ("allow", "claimed")],
)
def test_a_jittered_run_meets_the_policy_when_it_is_due(policy: str, state: str) -> None:
    node = make_node()
    schedule = due_schedule(overlap=policy)
    (active,) = occupy(schedule, 1, 0)
    now = database_now()
    spread = make_run(
        schedule=schedule,
        state="queued",
        scheduled_at=now - timedelta(seconds=60),
        due_at=now - timedelta(seconds=1),
    )
    assert spread in Run.objects.queued_due().startable()
    lifecycle.claim_queued({spread.pk: new_owner_token()}, node.pk)
    spread.refresh_from_db()
    assert spread.state == state
    active.refresh_from_db()
    assert (active.cancel_requested_at is not None) == (policy == "replace")


def test_concurrent_runs_are_claimed_by_more_than_one_node() -> None:
    schedule = due_schedule(overlap="allow", max_active=2)
    first, second = make_node(), make_node()
    assert len(claim_next(schedule, first).runs) == 1
    schedule.refresh_from_db()
    assert len(claim_next(schedule, second).runs) == 1
    schedule.refresh_from_db()
    (skipped,) = claim_next(schedule, first).skipped
    assert skipped.reason == "overlap"


def test_a_limit_of_no_run_at_all_is_refused() -> None:
    schedule = make_schedule()
    schedule.max_active = 0
    with pytest.raises(ValidationError, match="max_active"):
        schedule.full_clean()
