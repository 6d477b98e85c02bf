"""Run state for Celery queues. A dispatched run stays claimed, without a node, until it starts.

Node recovery does not cover such runs. Instead, unanswered messages are resent with the same
tokens, so a delayed original is still valid.
"""

from collections.abc import Iterable, Sequence
from datetime import timedelta
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import BigIntegerField, CharField, QuerySet

from distcron_app.clock import utc_now
from distcron_app.conf import Environment, current_environment, get_config
from distcron_app.conf.environments import EVERYWHERE
from distcron_app.database.compiled import Placeholder, compiled
from distcron_app.database.connection import atomic, connection
from distcron_app.database.instants import DatabaseNow
from distcron_app.database.prepared import execute_prepared
from distcron_app.database.rowlocks import lock_available
from distcron_app.lifecycle.attempts.ownership import lock_owned, tokens_of
from distcron_app.lifecycle.attempts.starting import NODE_IS_ALIVE, START_ASSIGNMENTS
from distcron_app.lifecycle.claims.claim_loading import RUN_FIELDS, SCHEDULE_FIELDS, to_claimed_runs
from distcron_app.lifecycle.new_code import SYNC_FIELDS
from distcron_app.lifecycle.types import ClaimedRun
from distcron_app.models import Run, Schedule

# Messages resent per call.
_BATCH = 500
# The columns are in the model's order, which ``from_db`` requires. The fields that are added here
# determine the run's lock.
_RUN_COLUMNS = [
    field.attname
    for field in Run._meta.concrete_fields
    if field.attname in {*RUN_FIELDS, "concurrency_key"}
]
_SCHEDULE_COLUMNS = [
    field.attname
    for field in Schedule._meta.concrete_fields
    if field.attname in {*SCHEDULE_FIELDS, *SYNC_FIELDS, "lock_level", "overlap", "max_active"}
]
_COLUMNS = [*_RUN_COLUMNS, *(f"schedule__{name}" for name in _SCHEDULE_COLUMNS)]
# CASE and the subquery make the planner use the primary keys. With a join condition, it may read
# all schedules while the tables are empty, and a prepared statement would keep that plan.
_START_ONE_SQL = f"""
UPDATE distcron_run r SET {START_ASSIGNMENTS}
FROM distcron_schedule s
WHERE r.id = %(id)s AND s.id = (SELECT schedule_id FROM distcron_run WHERE id = %(id)s)
AND CASE WHEN
  s.id = r.schedule_id AND r.state = 'claimed' AND r.owner_token = %(token)s AND r.attempt = 0
  AND r.job = ANY (string_to_array(%(jobs)s, ' ')) AND s.lock_level = ANY (%(levels)s)
  AND coalesce(r.requested_in = %(environment)s, s.environments = ANY (%(here)s))
  AND (s.defined_in = '' OR s.updated_at < %(synced_by)s)
  AND {NODE_IS_ALIVE} THEN true END
RETURNING {", ".join(f'r."{name}"' for name in _RUN_COLUMNS)},
          {", ".join(f's."{name}"' for name in _SCHEDULE_COLUMNS)}
"""  # noqa: S608


class CeleryMessage(NamedTuple):
    """A Celery message that allows a run to start. Only the first worker to use it can."""

    run_id: int
    owner_token: str
    queue: str


def mark_dispatched(runs: Sequence[ClaimedRun]) -> None:
    """Record that claimed runs are dispatched to Celery, by clearing their node.

    Runs that a worker has already started are left alone.
    """
    with atomic():
        waiting = lock_owned(tokens_of(runs), [Run.State.CLAIMED])
        Run.objects.filter(pk__in=waiting).update(node=None, claimed_at=DatabaseNow())


def read_dispatched(run_id: int, owner_token: str) -> tuple[ClaimedRun, Run] | None:
    """Return the run for a message, and its row with the fields that determine its lock.

    Return None if it has started or was claimed again.
    """
    rows = _waiting(current_environment()).rows(run_id=run_id, owner_token=owner_token)
    return _to_run(rows[0]) if rows else None


def read_started(run_id: int, owner_token: str) -> tuple[ClaimedRun, Run] | None:
    """Return a run and its row like ``read_dispatched``, once the run has started.

    ``owner_token`` is the new token that the start gave it.
    """
    started = Run.objects.filter(pk=run_id, owner_token=owner_token, state=Run.State.RUNNING)
    row = started.values_list(*_COLUMNS).first()
    return _to_run(row) if row else None


def start_if_ready(
    run_id: int,
    owner_token: str,
    node_id: UUID,
    new_token: str,
    jobs: Iterable[str],
    lock_levels: Iterable[str],
) -> tuple[ClaimedRun, Run] | None:
    """Start a dispatched run and load it in one statement, or return None if that fails.

    This combines ``start`` and ``read_started``. It requires PostgreSQL and a first
    attempt of one of ``jobs``, at one of ``lock_levels``. The schedule must list at most one
    environment, and must not have been synced just now. If the result is None, call
    ``read_dispatched``.
    """
    if connection.vendor != "postgresql":
        return None
    environment = current_environment()
    with connection.cursor() as cursor:
        execute_prepared(
            cursor,
            _START_ONE_SQL,
            {
                "id": run_id,
                "token": owner_token,
                "node": node_id,
                "new_token": new_token,
                # One string is much cheaper to send than a list. Job names contain no spaces.
                "jobs": " ".join(jobs),
                "synced_by": utc_now() - timedelta(seconds=get_config().deploy_allowance_seconds),
                "levels": list(lock_levels),
                "environment": environment.name,
                "here": list(filter(environment.runs, ("", EVERYWHERE, environment.name))),
            },
        )
        rows = _waiting(environment).convert(cursor.fetchall())
    return _to_run(rows[0]) if rows else None


def require_primary() -> None:
    """Raise DatabaseError if the connection is to a former primary database.

    A new run may not have reached that server, and would wrongly appear to be missing.
    """
    # On MySQL and MariaDB, attempt a write that matches no row, which a read-only server refuses.
    # PostgreSQL needs no such check, because start_if_ready() would already have failed.
    if connection.vendor == "mysql":
        Run.objects.filter(pk=0).update(late=False)


def _to_run(row: Sequence[Any]) -> tuple[ClaimedRun, Run]:
    own, joined = row[: len(_RUN_COLUMNS)], row[len(_RUN_COLUMNS) :]
    run = Run.from_db(connection.alias, _RUN_COLUMNS, own)
    schedule = Schedule.from_db(connection.alias, _SCHEDULE_COLUMNS, joined)
    # A run keeps the id of a deleted schedule, so only a joined column shows whether it exists.
    run.schedule = None if schedule.key is None else schedule
    return to_claimed_runs([run])[0], run


def is_waiting_elsewhere(run_id: int, owner_token: str) -> bool:
    """Return whether the run waits for this message, but another environment must execute it."""
    run = Run.objects.filter(pk=run_id, owner_token=owner_token, state=Run.State.CLAIMED)
    return run.exclude(pk__in=run.here().values("pk")).exists()


def messages_to_resend(older_than: timedelta) -> list[CeleryMessage]:
    """Return the messages whose run no worker has started within ``older_than``.

    Their ``claimed_at`` is reset, so that they are not returned again for the same period.
    """
    unanswered = Run.objects.here().filter(
        state=Run.State.CLAIMED, node=None, claimed_at__lt=DatabaseNow(-older_than)
    )
    with atomic():
        rows = lock_available(unanswered).order_by("pk")
        messages = [
            CeleryMessage(run_id=pk, owner_token=owner_token, queue=queue)
            for pk, owner_token, queue in rows.values_list("pk", "owner_token", "queue")[:_BATCH]
        ]
        Run.objects.filter(pk__in=[each.run_id for each in messages]).update(
            claimed_at=DatabaseNow()
        )
    return messages


def mark_not_resent(messages: Sequence[CeleryMessage], older_than: timedelta) -> None:
    """Undo ``messages_to_resend`` for these messages, so that any node's next call returns them."""
    tokens = {message.run_id: message.owner_token for message in messages}
    waiting = Run.objects.filter(pk__in=tokens, state=Run.State.CLAIMED, node=None).order_by("pk")
    with atomic():
        rows = lock_available(waiting).values_list("pk", "owner_token")
        Run.objects.filter(pk__in=[pk for pk, token in rows if token == tokens[pk]]).update(
            claimed_at=DatabaseNow(-older_than - timedelta(seconds=1))
        )


@compiled
def _waiting(environment: Environment) -> QuerySet[Any, Any]:
    rows = (
        Run.objects.here(environment)
        .order_by()
        .filter(
            pk=Placeholder("run_id", BigIntegerField()),
            owner_token=Placeholder("owner_token", CharField()),
            state=Run.State.CLAIMED,
        )
    )
    return rows.values_list(*_COLUMNS)
