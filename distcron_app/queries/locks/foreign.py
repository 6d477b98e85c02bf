"""Find foreign locks, which the nodes of another database hold under the same lock names.

A lock name cannot identify the database, because a restored copy has the ids of its original, and
one database can have several addresses. Locks are therefore matched by the holder's owner token,
which every run stores.
"""

import contextlib
from collections.abc import Collection, Iterable, Mapping

from distcron_app.database.bulk import MAX_ROWS
from distcron_app.errors import ConfigurationError, LockUnavailable
from distcron_app.locks.base import LockBackend, LockInfo, run_lock_name
from distcron_app.locks.levels import get_level
from distcron_app.models import Run, Schedule, is_exclusive

# A node of this database holds a lock without an active run only briefly, while it claims or
# finishes the run. A lock must be at least this old to count as foreign.
CERTAIN_MS = 2000


def without_run(infos: Iterable[LockInfo]) -> dict[str, LockInfo]:
    """Return, by name, the locks that a node took and no active run of this database holds."""
    # Consider only locks with a TTL. A database lock, which has none, cannot be shared with another
    # database, and nodes never set a key without a TTL.
    taken = [info for info in infos if info.owner_token and info.ttl_ms is not None]
    tokens = [info.owner_token for info in taken]
    runs = Run.objects.filter(state__in=Run.ACTIVE_STATES, owner_token__in=tokens).order_by()
    own = set(runs.values_list("owner_token", flat=True))
    return {info.name: info for info in taken if info.owner_token not in own}


def is_in_use(info: LockInfo) -> bool:
    """Return whether a lock is at least ``CERTAIN_MS`` old and is still being renewed.

    Such a lock cannot belong to a node that is only just claiming or finishing a run.
    """
    return (info.age_ms or 0) >= CERTAIN_MS and info.is_renewed


def still_without_run(backend: LockBackend, infos: Iterable[LockInfo]) -> dict[str, LockInfo]:
    """Like ``without_run()``, but leave out the locks that have changed hands meanwhile.

    A run may have ended between the inspection and the query, and released or passed on its lock.
    """
    suspects = without_run(infos)
    held = backend.inspect(suspects).values() if suspects else ()
    return {each.name: each for each in held if each.owner_token == suspects[each.name].owner_token}


def foreign_locks(backend: LockBackend, names: Collection[str]) -> list[LockInfo]:
    """Return the locks among ``names`` that the nodes of another database hold.

    Raise LockUnavailable if the backend is down.
    """
    in_use = filter(is_in_use, backend.inspect(names).values())
    return list(still_without_run(backend, in_use).values())


def held_up(waiting: Mapping[int, int]) -> set[int]:
    """Return the ids of the schedules whose lock is held by a node of another database.

    ``waiting`` maps schedule ids to the id of a due run, or to 0 for the next scheduled run.
    """
    schedules = Schedule.objects.in_bulk(list(waiting)[:MAX_ROWS])
    runs = Run.objects.in_bulk([waiting[pk] for pk in schedules if waiting[pk]])
    names: dict[str, dict[int, str]] = {}
    for pk, schedule in schedules.items():
        run = runs.get(waiting[pk])
        if due_at := run.due_at if run else schedule.next_run_at:
            key = run.concurrency_key if run else schedule.scope()
            exclusive = is_exclusive(schedule.overlap, schedule.max_active)
            run_id = run.pk if run and not run.takes_turns else None
            name = run_lock_name(pk, due_at, key, is_exclusive=exclusive, run_id=run_id)
            names.setdefault(schedule.lock_level, {})[pk] = name
    found: set[int] = set()
    for level, wanted in names.items():
        with contextlib.suppress(ConfigurationError, LockUnavailable):
            backend = get_level(level).backend
            held = {info.name for info in foreign_locks(backend, set(wanted.values()))}
            backend.disconnect_if_idle()
            found |= {pk for pk, name in wanted.items() if name in held}
    return found
