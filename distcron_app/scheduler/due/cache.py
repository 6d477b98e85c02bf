"""Cache the parts of schedules that their runs do not change.

Most due schedules have been due before, so a poll needs to read only seven small values. One is
a digest of the cached columns, which shows any change, however it was written.
"""

import functools
import json
from collections.abc import Collection, Mapping
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Func, QuerySet, TextField
from django.db.models.functions import Cast
from django.db.models.sql.compiler import SQLCompiler

from distcron_app.clock import Clock
from distcron_app.database.compiled import AMONG_IDS, compiled
from distcron_app.database.instants import InstantField, Microseconds
from distcron_app.jobs.concurrency_keys import render_key
from distcron_app.lifecycle import ScheduleSnapshot, pk_in
from distcron_app.lifecycle.claims.definitions import DEFINITION_DIGEST, RULE_COLUMNS
from distcron_app.lifecycle.types import SNAPSHOT_COLUMNS
from distcron_app.locks.base import schedule_lock_name, scope_lock_name
from distcron_app.models import TIMETABLE_FIELDS, Schedule, is_exclusive
from distcron_app.models.schedule_queryset import synced_at
from distcron_app.scheduler.due.types import CachedSchedule, from_microseconds
from distcron_app.timetable.planning import SchedulingRules

# The cache is cleared once it exceeds this size. If more schedules than this are due all the time,
# each is therefore read again on every poll.
MAX_CACHED = 50_000
# Entries expire to free the memory of schedules that are no longer due.
CACHE_SECONDS = 300.0

# Arguments are read as text, so equal ones are parsed once.
_SNAPSHOT_COLUMNS = tuple(
    Cast(name, TextField()) if name == "arguments" else name for name in SNAPSHOT_COLUMNS
)
# The indexes of the datetime columns, which are read as microseconds.
_DATETIME_INDEXES = tuple(
    index
    for index, name in enumerate(RULE_COLUMNS)
    if isinstance(Schedule._meta.get_field(name), InstantField)
)


class _RulesKey(Func):
    """A schedule's rule columns as one string, which is the cache key for those rules."""

    function = "JSON_ARRAY"
    output_field = TextField()

    def as_postgresql(
        self, compiler: SQLCompiler, connection: BaseDatabaseWrapper, **options: Any
    ) -> Any:
        return super().as_sql(compiler, connection, template="ROW(%(expressions)s)::text")


_RULES_KEY = _RulesKey(*RULE_COLUMNS)
_CACHED_COLUMNS = (
    *(_RULES_KEY, DEFINITION_DIGEST, "version", "concurrency_key"),
    *_SNAPSHOT_COLUMNS,
    Microseconds(synced_at()),
)
_ID = _CACHED_COLUMNS.index("id")
_ARGUMENTS = SNAPSHOT_COLUMNS.index("arguments")


class ScheduleCache:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._schedules: dict[int, CachedSchedule] = {}
        self._rules: dict[str, SchedulingRules] = {}
        self._expires_at = clock.monotonic() + CACHE_SECONDS

    def load(self, digests: Mapping[int, int | str]) -> Mapping[int, CachedSchedule]:
        """Read the schedules that are not cached with these digests; return the cache by id."""
        cached = self._schedules
        if self._clock.monotonic() >= self._expires_at or len(cached) > MAX_CACHED:
            cached.clear()
            self._rules.clear()
            self._expires_at = self._clock.monotonic() + CACHE_SECONDS
        stale = [pk for pk in digests if pk not in cached or cached[pk].digest != digests[pk]]
        if stale:
            self._refresh(stale)
        return cached

    def may_have_jitter(self, pk: int) -> bool:
        return pk not in self._schedules or self._schedules[pk].rules.spread_seconds > 0

    def _refresh(self, ids: Collection[int]) -> None:
        rows = _schedules().rows(ids=ids)
        # One schedule id for each set of rules that is not cached yet.
        if samples := {row[0]: row[_ID] for row in rows if row[0] not in self._rules}:
            self._rules |= _read_rules(samples.values())
        parse = functools.cache(json.loads)
        for rules_key, digest, version, concurrency_key, *values, synced in rows:
            rules = self._rules.get(rules_key)
            if rules is None:
                continue  # The schedule was edited between the two queries.
            values[_ARGUMENTS] = parse(values[_ARGUMENTS])
            snapshot = ScheduleSnapshot._make(values)
            pk, job = snapshot.schedule_id, snapshot.job
            scope = render_key(concurrency_key, job, snapshot.arguments) if concurrency_key else ""
            lock_name = ""
            if is_exclusive(rules.overlap, rules.max_active):
                lock_name = scope_lock_name(scope) if scope else schedule_lock_name(pk)
            self._schedules[pk] = CachedSchedule(
                digest,
                version,
                rules,
                snapshot,
                scope,
                lock_name,
                synced and from_microseconds(synced),
            )


@compiled
def _schedules() -> QuerySet[Any, Any]:
    return Schedule.objects.filter(AMONG_IDS).order_by().values_list(*_CACHED_COLUMNS)


def _read_rules(ids: Collection[int]) -> dict[str, SchedulingRules]:
    """Read the schedules' rules, indexed by their ``_RulesKey``."""
    columns = [
        Microseconds(name) if index in _DATETIME_INDEXES else name
        for index, name in enumerate(RULE_COLUMNS)
    ]
    found: dict[str, SchedulingRules] = {}
    for rules_key, *values in Schedule.objects.filter(pk_in(ids)).values_list(_RULES_KEY, *columns):
        for index in _DATETIME_INDEXES:
            if values[index] is not None:
                values[index] = from_microseconds(values[index])
        named = dict(zip(RULE_COLUMNS, values, strict=True))
        timing = tuple(named.pop(name) for name in TIMETABLE_FIELDS)
        found[rules_key] = SchedulingRules(**named, columns=timing)
    return found
