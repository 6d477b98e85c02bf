"""Shared test data: due schedules, and runs at each stage of their lifecycle."""

from datetime import datetime, timedelta
from typing import Any

from distcron_app import lifecycle
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.lifecycle import ClaimedRun, Decision, Finished, ScheduleSnapshot, nodes
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Node, Schedule
from tests.factories import make_schedule


def due_schedule(*, ago: float = 2, **values: Any) -> Schedule:
    """Return an every-minute schedule that became due ``ago`` seconds ago."""
    at = whole_second() - timedelta(seconds=ago)
    defaults = {"kind": "interval", "cron": "", "interval_seconds": 60, "interval_anchor": at}
    schedule = make_schedule(**defaults | values)
    make_due(schedule, at)
    return schedule


def whole_second(offset: float = 0) -> datetime:
    return database_now().replace(microsecond=0) + timedelta(seconds=offset)


def make_due(schedule: Schedule, at: datetime) -> None:
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=at)
    schedule.refresh_from_db()


def decide(schedule: Schedule, **values: Any) -> Decision:
    """Return a decision as a node makes it. An ordinary one takes PostgreSQL's fast path."""
    known = {
        name: getattr(schedule, name)
        for name in ScheduleSnapshot._fields
        if hasattr(schedule, name)
    }
    snapshot = ScheduleSnapshot(
        schedule_id=schedule.pk, schedule_key=schedule.key, schedule_name=schedule.name, **known
    )
    given = decide_portably(schedule, **values)
    return given._replace(
        snapshot=snapshot,
        seen_fencing_token=schedule.fencing_token,
        due_at=given.due_at or given.run_at,
    )


def decide_portably(schedule: Schedule, **values: Any) -> Decision:
    """Return a decision without a snapshot, which takes the portable path on every database."""
    seen = schedule.next_run_at
    assert seen is not None
    defaults: dict[str, Any] = {
        "schedule_id": schedule.pk,
        "version": schedule.version,
        "seen_next_run_at": seen,
        "next_run_at": seen + timedelta(minutes=1),
        "owner_token": new_owner_token(),
        "run_at": seen,
        "concurrency_key": schedule.scope(),
    }
    return Decision(**defaults | values)


def claim_next(schedule: Schedule, node: Node, **values: Any) -> lifecycle.Claimed:
    """Claim the next occurrence, leaving the schedule due so that it can be claimed again."""
    defaults = {"next_run_at": schedule.next_run_at + timedelta(seconds=0.5)}
    return lifecycle.claim([decide(schedule, **defaults | values)], node.pk)


def claimed_run(node: Node, **values: Any) -> ClaimedRun:
    (run,) = lifecycle.claim([decide(due_schedule(**values))], node.pk).runs
    return run


def started_run(node: Node, **values: Any) -> ClaimedRun:
    return start_next(due_schedule(**values), node)


def start_next(schedule: Schedule, node: Node) -> ClaimedRun:
    (run,) = lifecycle.claim([decide(schedule)], node.pk).runs
    if run.state == "claimed":
        assert lifecycle.start([run], node.pk) == {run.run_id}
    return run


def report(run: ClaimedRun, state: str = "succeeded", **values: Any) -> Finished:
    defaults: dict[str, Any] = {
        "run_id": run.run_id,
        "fencing_token": run.fencing_token,
        "owner_token": run.owner_token,
        "state": state,
        "finished_at": database_now(),
    }
    return Finished(**defaults | values)


def kill_node(node: Node) -> None:
    """Let the node's lease expire and have it declared dead."""
    Node.objects.filter(pk=node.pk).update(expires_at=DatabaseNow(timedelta(seconds=-1)))
    assert nodes.declare_dead() == [node.pk]
