"""Prune the run history manually, change its partitions, and delete expired one-offs."""

from collections.abc import Callable, Sequence
from typing import Literal, Unpack

from distcron_app import lifecycle
from distcron_app.database.bulk import MAX_ROWS
from distcron_app.database.connection import atomic
from distcron_app.lifecycle import Partition
from distcron_app.lifecycle.history import one_offs
from distcron_app.models import Run, Schedule
from distcron_app.operations.actor import Actor, Authorship, identify


def prune_history(
    limits: lifecycle.PruneOptions,
    *,
    batch: int,
    should_continue: Callable[[int], bool],
    **by: Unpack[Authorship],
) -> int:
    """Delete the runs beyond the retention limits in batches, and return their number.

    ``should_continue`` is called with the running total after each batch, and returns False to
    stop. Each batch is its own transaction, so the total is audited even after an error.
    """
    author = identify(**by)
    count, after = 0, 0
    try:
        while True:
            step = lifecycle.prune(after, batch=batch, limits=limits)
            count += step.count
            if not should_continue(count) or step.after is None:
                return count
            after = step.after
    finally:
        if count:
            _record_pruning(limits, count, author)


def prune_one_offs(
    schedule_id: int | None = None,
    *,
    should_continue: Callable[[int], bool],
    **by: Unpack[Authorship],
) -> int:
    """Delete the expired one-offs with their runs in batches, and return their number.

    Each batch has one audit entry, with its keys. ``should_continue`` is called with the running
    total before each batch.
    """
    author = identify(**by)
    expired, count = one_offs.expired_one_offs(schedule_id), 0
    while should_continue(count) and (ids := [*expired.values_list("pk", flat=True)[:MAX_ROWS]]):
        with atomic():
            keys = one_offs.delete_one_offs(ids, expired)
            if not keys:
                break
            author.record("prune", Schedule, after={"deleted": len(keys), "keys": keys})
        count += len(keys)
    return count


def _record_pruning(limits: lifecycle.PruneOptions, count: int, author: Actor) -> None:
    schedule = Schedule.objects.filter(pk=limits.schedule_id or 0).first()
    overrides = {"keep_days": limits.keep_days, "keep_failed": limits.keep_failed}
    author.record(
        "prune",
        schedule or Run,
        after={
            "deleted": count,
            **{name: value for name, value in overrides.items() if value is not None},
        },
    )


def change_partitions(
    change: Literal["made", "dropped", "joined"],
    work: Callable[[], Sequence[Partition]],
    **by: Unpack[Authorship],
) -> Sequence[Partition]:
    """Call ``work``, which changes partitions and returns them, and audit that change.

    The audit entry is written afterwards, because the work may span several transactions.
    """
    author = identify(**by)
    partitions = work()
    if partitions:
        author.record(
            "prune" if change == "dropped" else "change",
            Run,
            after={f"partitions_{change}": [partition.name for partition in partitions]},
        )
    return partitions
