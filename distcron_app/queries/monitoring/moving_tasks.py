"""Decide whether a task's own recent calls show that its overdue ones are only waiting."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from datetime import datetime
from uuid import UUID

from django.db.models import Case, Q

from distcron_app.database.bulk import inline_ids
from distcron_app.db import connection
from distcron_app.models import Node, Run
from distcron_app.models.runs import IS_TASK, unindexed


def have_different_queues(queue_lists: Iterable[Collection[str]]) -> bool:
    """Return whether a task's calls can move on one node while they are stuck on another."""
    return len({frozenset(queues) for queues in queue_lists}) > 1


def moving_calls(run_ids: Collection[int], nodes: Collection[Node], since: datetime) -> set[int]:
    """Return those of the overdue runs whose task has made progress that could reach them.

    That is a call that has ended after ``since`` on a node that may serve their queue, or one that
    has started since then and now waits for its retry.
    """
    runs = Run.objects.filter(unindexed(IS_TASK), pk__in=inline_ids(run_ids)).order_by()
    lines: dict[tuple[int, str], list[int]] = {}
    for pk, schedule_id, queue in runs.values_list("pk", "schedule_id", "queue"):
        lines.setdefault((schedule_id, queue), []).append(pk)
    moving: set[int] = set()
    # Usually there is no new retry at all, which saves a query for each task.
    has_retries = bool(lines) and _has_new_retry(since)
    for (schedule_id, queue), ids in lines.items():
        others = [node.pk for node in nodes if not node.serves(queue)]
        if _has_ended(schedule_id, since, others) or (
            has_retries and _has_new_retry(since, _of_task(schedule_id), unindexed(Q(queue=queue)))
        ):
            moving.update(ids)
    return moving


def _has_ended(schedule_id: int, since: datetime, without_nodes: Collection[UUID]) -> bool:
    states = (*Run.ENDED_STATES, *Run.BROKEN_STATES)
    ended = Run.objects.filter(schedule=schedule_id, state__in=states, finished_at__gte=since)
    return ended.exclude(node__in=without_nodes).exists()


def _of_task(schedule_id: int) -> Q | Case:
    # Without statistics, SQLite would search the task's whole history by this condition.
    return (unindexed if connection.vendor == "sqlite" else Q)(Q(schedule=schedule_id))


def _has_new_retry(since: datetime, *conditions: Q | Case) -> bool:
    is_new = unindexed(Q(started_at__gte=since))
    # exists() would drop the index's order, and PostgreSQL might then read the whole table.
    return bool(Run.objects.in_lines().filter(is_new, *conditions, attempt__gt=0).values("pk")[:1])
