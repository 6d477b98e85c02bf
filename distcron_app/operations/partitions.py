"""Audit manual changes to the partitions of the runs table."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Literal

from distcron_app.lifecycle import Partition, audit
from distcron_app.models import Run
from distcron_app.operations.actor import Actor

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


def change_partitions(
    change: Literal["made", "dropped", "joined"],
    work: Callable[[], Sequence[Partition]],
    *,
    reason: str = "",
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
) -> Sequence[Partition]:
    """Call ``work``, which changes partitions and returns them, and audit that change.

    The audit entry is written afterwards, because the work may span several transactions.
    """
    author = Actor(actor, user, via, reason)
    partitions = work()
    if partitions:
        author.record(
            "prune" if change == "dropped" else "change",
            Run,
            after={f"partitions_{change}": [partition.name for partition in partitions]},
        )
    return partitions
