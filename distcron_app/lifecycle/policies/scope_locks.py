"""Row locks that serialize overlap decisions for schedules with the same concurrency key.

Locking the schedules is not enough, since they are different rows. Each key maps to a ``ScopeLock``
row instead.
"""

from __future__ import annotations

from collections.abc import Collection

from distcron_app.db import connection
from distcron_app.models import ScopeLock, scope_bucket


def lock_scopes(keys: Collection[str], *, wait: bool = False) -> set[str]:
    """Lock concurrency keys until the transaction ends, and return those that were locked.

    Call this before locking any schedule. Keys that another transaction has locked are skipped
    unless ``wait`` is set. Takes no query without keys, and one unless a row is missing or locked.
    """
    buckets = {key: scope_bucket(key) for key in keys if key}
    if not buckets:
        return set()
    required = set(buckets.values())
    locked = _lock(required, wait=wait)
    if locked != required:
        existing = set(ScopeLock.objects.filter(pk__in=required).values_list("pk", flat=True))
        missing = sorted(required - existing)
        ScopeLock.objects.bulk_create(map(ScopeLock, missing), ignore_conflicts=True)
        # Lock the new rows too. If two transactions insert the same row, only the one that locks it
        # proceeds.
        locked |= _lock(missing, wait=wait)
    return {key for key, bucket in buckets.items() if bucket in locked}


def _lock(buckets: Collection[int], *, wait: bool) -> set[int]:
    can_skip = connection.features.has_select_for_update_skip_locked
    rows = ScopeLock.objects.select_for_update(skip_locked=can_skip and not wait)
    return set(rows.filter(pk__in=buckets).order_by("pk").values_list("pk", flat=True))
