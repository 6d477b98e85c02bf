"""The fast path for claims gives the same result as the general one."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import connection, models, transaction

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import node_controls
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Node, Run, Schedule
from tests.factories import make_node, make_run
from tests.integration.lifecycle.fixtures import decide, decide_portably, due_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

_OWN = ("id", "schedule", "schedule_name", "owner_token", "claimed_at", "started_at")
_TIMES = ("first_started_at", "finished_at", "details")


def comparable_rows(model: type[models.Model], *, without: tuple[str, ...], **filters: Any) -> Any:
    """Return the rows' values, except those that differ between schedules."""
    names = [each.name for each in model._meta.concrete_fields if each.name not in without]
    return list(model._default_manager.filter(**filters).order_by("pk").values(*names))


@pytest.mark.databases("postgresql")  # the others have no fast path
@pytest.mark.parametrize("delivery", Schedule.Delivery.values)
@pytest.mark.parametrize("overlap", Schedule.Overlap.values)
@pytest.mark.parametrize("beside", ["", "queued", "running", "overlap"])
@pytest.mark.parametrize("following", [{}, {"next_run_at": None}], ids=["", "last"])
def test_the_rows_are_the_same_either_way(
    delivery: str, overlap: str, beside: str, following: dict[str, Any]
) -> None:
    node = make_node()
    rows = []
    for decision_of in (decide_portably, decide):
        schedule = due_schedule(delivery=delivery, overlap=overlap)
        if beside:
            reason, state = ("overlap", "queued") if beside == "overlap" else ("", beside)
            make_run(schedule=schedule, state=state, reason=reason)
        claimed = lifecycle.claim([decision_of(schedule, **following)], node.pk)
        (row,) = comparable_rows(
            Schedule, without=("id", "key", "name", "updated_at"), pk=schedule.pk
        )
        runs = comparable_rows(
            Run, without=(*_OWN, *_TIMES, "due_at", "scheduled_at"), schedule=schedule
        )
        at = {"next_run_at", "interval_anchor", "planned_from", "created_at"}
        rows.append(
            (
                {name: value for name, value in row.items() if name not in at},
                [{**run, "cancel_requested_at": None} for run in runs],
                [run._replace(**_anonymous(run, schedule)) for run in claimed.runs],
                [each.reason for each in claimed.skipped],
            )
        )
    assert rows[0] == rows[1]


def _anonymous(run: lifecycle.ClaimedRun, schedule: Schedule) -> dict[str, Any]:
    assert (run.schedule.schedule_id, run.schedule.schedule_key) == (schedule.pk, schedule.key)
    assert run.scheduled_at == run.due_at
    snapshot = run.schedule._replace(schedule_id=0, schedule_key="", schedule_name="")
    names = ("owner_token", "run_id", "scheduled_at", "due_at", "first_started_at")
    return {"schedule": snapshot, **dict.fromkeys(names)}


@pytest.mark.parametrize(
    "change",
    [
        {"state": "paused"},
        {"version": 9},
        {"next_run_at": None},
    ],
)
def test_a_schedule_that_changed_since_it_was_read_is_left_alone(change: dict[str, Any]) -> None:
    schedule = due_schedule()
    decision = decide(schedule)
    rows: models.QuerySet[Schedule] = models.QuerySet(Schedule)
    rows.filter(pk=schedule.pk).update(**change)
    assert lifecycle.claim([decision], make_node().pk) == lifecycle.Claimed()


def test_a_node_whose_lease_is_over_claims_nothing() -> None:
    node = make_node()
    Node.objects.update(expires_at=node.started_at - timedelta(seconds=1))
    assert lifecycle.claim([decide(due_schedule())], node.pk) == lifecycle.Claimed()


@pytest.mark.databases(
    "postgresql"
)  # the others only get the times that were due when they were read
@pytest.mark.parametrize("decision_of", [decide_portably, decide])
def test_schedule_not_yet_due_by_the_database_clock_is_not_claimed(decision_of: Any) -> None:
    schedule = due_schedule()
    rows: models.QuerySet[Schedule] = models.QuerySet(Schedule)
    rows.update(next_run_at=database_now() + timedelta(seconds=60))
    schedule.refresh_from_db()
    assert lifecycle.claim([decision_of(schedule)], make_node().pk) == lifecycle.Claimed()


def test_a_run_that_was_claimed_since_the_read_is_not_overlapped() -> None:
    """Its claim has moved the fencing token, whatever the statement's snapshot shows."""
    schedule = due_schedule()
    decision = decide(schedule)
    queued = lifecycle.queue_manual(schedule, by="ada")
    assert lifecycle.claim_queued({queued.pk: new_owner_token()}, make_node().pk).runs

    assert lifecycle.claim([decision], make_node().pk).runs == ()

    waiting = schedule.runs.get(state="queued")
    assert (waiting.reason, waiting.details) == ("overlap", {"blocked_by": queued.pk})


@pytest.mark.databases("postgresql")
def test_claim_does_not_scan_all_due_schedules() -> None:
    """A join that compares the two takes a second if a thousand schedules are due."""
    first = due_schedule()
    values = {each.attname: getattr(first, each.attname) for each in first._meta.concrete_fields}
    due = models.QuerySet(Schedule).bulk_create(
        Schedule(**{**values, "id": None, "key": f"due-{number}"}) for number in range(1_000)
    )
    wanted, rows_scanned = due[::3], []

    def explain(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        if "SKIP LOCKED" in sql:
            with transaction.atomic():
                execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}", params, many, context)
                rows_scanned.append(_rows_of(context["cursor"].fetchone()[0][0]["Plan"]))
                transaction.set_rollback(True)
        return execute(sql, params, many, context)

    rows: models.QuerySet[Schedule] = models.QuerySet(Schedule)
    rows.update(next_run_at=database_now() + timedelta(hours=1))
    with connection.cursor() as cursor:
        # From before they were due: the planner expects few rows, and takes a nested loop.
        cursor.execute("ANALYZE distcron_schedule")
        cursor.execute("SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off")
    rows.update(next_run_at=first.next_run_at)
    with connection.execute_wrapper(explain):
        claimed = lifecycle.claim([decide(each) for each in wanted], make_node().pk)
    assert len(claimed.runs) == len(wanted)
    assert 0 < max(rows_scanned) < 30 * len(wanted)


def _rows_of(plan: dict[str, Any]) -> float:
    """Return how many rows the steps of a plan gave or removed."""
    names = ("Actual Rows", "Rows Removed by Join Filter", "Rows Removed by Filter")
    own: float = sum(plan.get(name, 0) for name in names) * plan["Actual Loops"]
    return own + sum(map(_rows_of, plan.get("Plans", [])))


@pytest.mark.parametrize("decision_of", [decide_portably, decide])
def test_a_paused_node_claims_nothing_either_way(decision_of: Any) -> None:
    def claims(node: Node) -> bool:
        return bool(lifecycle.claim([decision_of(due_schedule())], node.pk).runs)

    paused = make_node("web", environment="")
    for until in (None, database_now() + timedelta(hours=1)):
        node_controls.begin(paused, until=until, reason="kernel", by="siti")
        assert not claims(paused)
    assert claims(make_node("web", environment="staging"))
    node_controls.begin(paused, until=database_now() - timedelta(hours=1), reason="x", by="siti")
    assert claims(paused)
