"""Claim due schedules."""

from __future__ import annotations

import dataclasses
import operator
from collections.abc import Iterable, Sequence
from uuid import UUID

from distcron_app.db import atomic, connection
from distcron_app.lifecycle.claims import claim_portable, claim_postgres
from distcron_app.lifecycle.policies import catching_up
from distcron_app.lifecycle.policies.missed import mark_missed
from distcron_app.lifecycle.policies.scope_locks import lock_scopes
from distcron_app.lifecycle.types import (
    Claimed,
    Decision,
)


def claim(decisions: Sequence[Decision], node_id: UUID) -> Claimed:
    """Claim a batch of due occurrences and return the runs that this node now owns.

    In one transaction:

    1. Lock the concurrency keys, if any.
    2. If the node's lease is valid, lock the schedules that are unchanged since they were read.
    3. Advance their ``next_run_at`` and fencing tokens.
    4. Apply start jitter, the overlap policy and the run limit.
    5. Insert the runs.

    Schedules that another node has locked or advanced are ignored. Only the first decision per
    concurrency key is applied; the others stay due.

    Ordinary runs take one statement on PostgreSQL. After a DatabaseError the result is unknown;
    use ``committed_claims`` to find out.
    """
    if not decisions:
        return Claimed()
    keys = {decision.concurrency_key for decision in decisions} - {""}
    with atomic():
        if keys:
            locked = {"", *lock_scopes(keys)}
            distinct = first_per_scope(decisions)
            decisions = [item for item in distinct if item.concurrency_key in locked]
        ordered = sorted(decisions, key=operator.attrgetter("schedule_id"))
        if not ordered:
            return Claimed()
        claimed = _write(ordered, node_id)
        catching_up.mark_skips(catching_up.blockers_of(claimed.skipped))
        mark_missed(ordered, claimed.skipped)
        return claimed


def _write(decisions: Sequence[Decision], node_id: UUID) -> Claimed:
    is_postgres = connection.vendor == "postgresql"
    ordinary = [each for each in decisions if each.is_ordinary] if is_postgres else []
    runs = claim_postgres.claim_ordinary(ordinary, node_id) if ordinary else []
    claimed_ids = {run.schedule.schedule_id for run in runs}
    rest = [each for each in decisions if each.schedule_id not in claimed_ids]
    claimed = claim_portable.claim(rest, node_id) if rest else Claimed()
    return dataclasses.replace(claimed, runs=(*runs, *claimed.runs))


def first_per_scope(decisions: Iterable[Decision]) -> list[Decision]:
    """Keep the first decision for each concurrency key, and all that have no key."""
    seen: set[str] = set()
    selected: list[Decision] = []
    for decision in decisions:
        if decision.concurrency_key not in seen:
            selected.append(decision)
        if decision.concurrency_key:
            seen.add(decision.concurrency_key)
    return selected
