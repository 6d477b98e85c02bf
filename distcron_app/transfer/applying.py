"""Create, update and remove many schedules by key in one transaction, for the Python API.

All entries are first checked without locks. Only the schedules that change are then locked, so an
unchanged schedule never delays its runs. One that was edited in between is checked again.
"""

from __future__ import annotations

import dataclasses
import functools
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime

from django.core.exceptions import ValidationError
from django.db import connection, transaction
from django.utils.translation import gettext as _

from distcron_app.database.bulk import batches
from distcron_app.database.instants import database_now
from distcron_app.database.rowlocks import reserve_write
from distcron_app.models import Schedule
from distcron_app.models.replanning import may_have_expired
from distcron_app.operations import actions, permissions
from distcron_app.operations.actor import Actor
from distcron_app.transfer.importer import (
    FieldError,
    ImportEntry,
    ImportResult,
    Outcome,
    import_batch,
)
from distcron_app.transfer.upserts import (
    check_key,
    required_permissions,
    validation_error,
    with_queue_limit,
)
from distcron_app.transfer.values import comparable


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """The keys of the schedules that ``apply()`` changed, or would change in a dry run."""

    created: tuple[str, ...] = ()
    updated: tuple[str, ...] = ()
    unchanged: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()


class InvalidEntries(ValidationError):
    """The errors of ``apply()``: ``message_dict`` is by key, and ``by_key[key]`` is by field."""

    def __init__(self, by_key: Mapping[str, ValidationError]) -> None:
        super().__init__({key: list(_with_field_names(error)) for key, error in by_key.items()})
        self.by_key = dict(by_key)
        self.args = (self.by_key,)  # for pickling


def apply_entries(
    given: Sequence[tuple[str, ImportEntry | ValidationError]],
    author: Actor,
    *,
    prefix: str | None,
    dry_run: bool,
) -> Changes:
    """Save the entries, and delete the other schedules whose keys start with ``prefix``.

    ``given`` holds each key with its entry, or with the error in reading it. Raise InvalidEntries
    or MissingPermission, and change nothing.
    """
    if prefix is not None:
        actions.DELETE.check(author.user)
    if connection.in_atomic_block and not dry_run:
        reserve_write(Schedule)
    errors = {key: each for key, each in given if isinstance(each, ValidationError)}
    errors |= _duplicates([key for key, _entry in given])
    entries = {key: e for key, e in given if isinstance(e, ImportEntry) and key not in errors}
    outcomes: dict[str, Outcome] = {}
    pending, ids = [], []
    now = functools.cache(database_now)
    for result in _results(entries.values(), author, errors, dry_run=True):
        outcome = "unchanged" if _has_expired(result, now) else result.outcome
        outcomes[result.wanted.key] = outcome
        if outcome != "unchanged":
            # The entry as it was given, since admission depends on the stored row.
            checked = result.checked
            pending.append(dataclasses.replace(entries[result.wanted.key], checked=checked))
            ids += [result.before.pk] if result.before else []
    others = [] if prefix is None else _others(prefix, outcomes)
    removed = [row.key for row in others]
    if not dry_run and (pending or others):
        with transaction.atomic():
            reserve_write(Schedule)
            _lock([*ids, *(row.pk for row in others)])
            # In one order, so that two calls that create the same keys cannot deadlock.
            pending.sort(key=lambda each: each.key.upper())
            for result in _results(pending, author, errors, dry_run=False):
                outcomes[result.wanted.key] = result.outcome
            removed = _remove(others, author, prefix or "")
    keys = functools.partial(_keys_with, outcomes)
    return Changes(
        created=keys("created"),
        updated=keys("changed"),
        unchanged=keys("unchanged"),
        removed=tuple(sorted(removed)),
    )


def _has_expired(result: ImportResult, now: Callable[[], datetime]) -> bool:
    """Return whether the entry would bring back a one-off that KEEP_ONE_OFF_DAYS deletes."""
    row = result.after
    if result.outcome != "created" or row is None or row.run_at is None:
        return False
    return may_have_expired(row, now())


def _duplicates(keys: Sequence[str]) -> dict[str, ValidationError]:
    uses = Counter(map(comparable, keys))
    message = _("The key %r appears twice. Give each schedule a unique key.")
    return {
        key: ValidationError({"key": ValidationError(message % key, code="duplicate")})
        for key in keys
        if uses[comparable(key)] > 1
    }


def _results(
    entries: Iterable[ImportEntry],
    author: Actor,
    errors: dict[str, ValidationError],
    *,
    dry_run: bool,
) -> Iterator[ImportResult]:
    """Yield the accepted entries. Then raise InvalidEntries if there are ``errors``, old or new."""
    admit = _admission(author)
    for batch in batches(entries):
        results = import_batch(
            batch, author, admit=admit, describe=lambda _row: "", dry_run=dry_run
        )
        for result in results:
            if result.is_accepted:
                yield result
            else:
                errors[result.wanted.key] = validation_error(result.errors)
    if errors:
        raise InvalidEntries(errors)


def _admission(author: Actor) -> Callable[[ImportEntry, Schedule | None], ImportEntry]:
    """Return the checks of ``upsert_schedule()``, which ask for each permission only once."""
    granted: set[str] = set()

    def admit(entry: ImportEntry, stored: Schedule | None) -> ImportEntry:
        if author.user is not None:
            required = required_permissions(entry, stored, is_new=stored is None)
            permissions.require(author.user, [name for name in required if name not in granted])
            granted.update(required)
        check_key(entry, stored, "upsert")
        columns = with_queue_limit(entry.columns, stored)
        return entry if columns is entry.columns else dataclasses.replace(entry, columns=columns)

    return admit


def _others(prefix: str, kept: Mapping[str, Outcome]) -> list[Schedule]:
    rows = Schedule.objects.filter(key__startswith=prefix).order_by()
    return [
        row
        for row in rows.only("key", "defined_in", "left_code_at")
        # SQLite's LIKE ignores case.
        if row.key.startswith(prefix) and row.key not in kept and not row.is_in_code
    ]


def _lock(ids: Sequence[int]) -> None:
    """Lock all rows in primary key order, since the batches of the write follow their keys."""
    for batch in batches(sorted(ids)):
        list(Schedule.objects.filter(pk__in=batch).select_for_update().order_by("pk").values("pk"))


def _remove(others: Sequence[Schedule], author: Actor, prefix: str) -> list[str]:
    reason = author.reason or _("No longer among the schedules with the prefix %s") % prefix[:100]
    result = actions.DELETE.operation(
        others, reason=reason, actor=author.name, user=author.user, via=author.via
    )
    return [row.key for row in result.changed]


def _keys_with(outcomes: Mapping[str, Outcome], outcome: Outcome) -> tuple[str, ...]:
    return tuple(key for key, each in outcomes.items() if each == outcome)


def _with_field_names(error: ValidationError) -> Iterator[ValidationError]:
    for field, errors in error.error_dict.items():
        for each in errors:
            named = FieldError(field, each.code or "", " ".join(each.messages))
            yield ValidationError(str(named), code=each.code)
