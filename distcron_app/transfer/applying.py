"""Create, update and remove many schedules by key in one transaction, for the Python API.

All entries are first checked without locks. Only the schedules that change are then locked, so the
runs of an unchanged schedule are never delayed. A call with a prefix or with unchanged entries
relies on schedules that it has not locked. Such calls therefore take turns, and each rechecks the
unchanged schedules that were edited since it read them.
"""

import dataclasses
import functools
import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import get_args

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _

from distcron_app.database.bulk import batches, lock_rows
from distcron_app.database.connection import reserve_write
from distcron_app.database.instants import database_now
from distcron_app.database.rowlocks import lock_numbers
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import ChainGraph, Schedule
from distcron_app.models.replanning import may_have_expired
lazy from distcron_app.models.schedule_batches import in_transaction
lazy from distcron_app.operations import actions, links
lazy from distcron_app.operations.actor import Actor
lazy from distcron_app.queries.scheduling import duplicates, related_rows
lazy from distcron_app.transfer import importer, upserts, values
lazy from distcron_app.transfer.importer import ImportEntry, ImportResult, Outcome

logger = logging.getLogger("distcron.operations")

# The removed keys, and the message for each protected one.
type _Removal = tuple[list[str], dict[str, str]]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """The keys of the schedules that ``apply()`` changed, or would change in a dry run."""

    created: tuple[str, ...] = ()
    updated: tuple[str, ...] = ()
    unchanged: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    # Schedules that were not removed, because the project's objects protect them.
    protected: tuple[str, ...] = ()


class InvalidEntries(ValidationError):
    """The errors of ``apply()``: ``message_dict`` is by key, and ``by_key[key]`` is by field."""

    def __init__(self, by_key: Mapping[str, ValidationError]) -> None:
        super().__init__({key: list(_with_field_names(error)) for key, error in by_key.items()})
        self.by_key = dict(by_key)
        self.args = (self.by_key,)  # Pickle recreates the exception from ``args``.


# Aliases, because the annotation of a field would complete its lazy import.
type _Outcome = Outcome
type _Entry = ImportEntry
type _Actor = Actor


@dataclasses.dataclass(slots=True)
class _Plan:
    """What ``apply()`` has to write (``pending``), and the outcome of each entry by key."""

    outcomes: dict[str, _Outcome] = dataclasses.field(default_factory=dict)
    pending: list[_Entry] = dataclasses.field(default_factory=list)
    # The ids of the stored schedules among ``pending``.
    ids: list[int] = dataclasses.field(default_factory=list)
    # The id and version with which each unchanged schedule was read.
    unchanged: dict[str, tuple[int, int] | None] = dataclasses.field(default_factory=dict)


def apply_entries(
    given: Iterable[tuple[str, ImportEntry | ValidationError]],
    author: Actor,
    *,
    prefix: str | None,
    dry_run: bool,
) -> Changes:
    """Save the entries, and delete the other schedules whose keys start with ``prefix``.

    ``given`` yields each key with its entry, or with the error in reading it. If InvalidEntries or
    MissingPermission is raised, nothing is changed.
    """
    if prefix is not None:
        actions.DELETE.check(author.user)
    if not dry_run:
        reserve_write()
    # Read the existing schedules before consuming ``given``. The entries cannot account for a
    # schedule that is created later, so that schedule must not be deleted as missing from them.
    earlier = {row.pk: row for row in _with_prefix(prefix)}
    given = list(given)
    errors = {key: each for key, each in given if isinstance(each, ValidationError)}
    errors |= _duplicates([key for key, _entry in given])
    entries = {
        key: e for key, e in given if not isinstance(e, ValidationError) and key not in errors
    }
    call = _Call(entries, author, prefix, earlier)
    plan = call.plan(entries, errors)
    outcomes, others = plan.outcomes, [row for row in earlier.values() if row.key not in entries]
    if not dry_run and (plan.pending or others):
        outcomes, (removed, protected), saved = in_transaction(lambda: call.write(plan))
        upserts.log_duplicates(saved)
    else:
        removed, protected = call.preview_removal(others)
    for key, message in protected.items():
        logger.warning("schedule_protected key=%s reason=%s", key, message)
    keys = {
        kind: tuple(key for key in outcomes if outcomes[key] == kind)
        for kind in get_args(importer.Outcome)
    }
    return Changes(
        created=keys["created"],
        updated=keys["changed"],
        unchanged=keys["unchanged"],
        removed=tuple(sorted(removed)),
        protected=tuple(sorted(protected)),
    )


@dataclasses.dataclass(frozen=True, slots=True)
class _Call:
    """The steps of one ``apply()`` call.

    ``earlier`` has the ids of the schedules that had the prefix when the call began.
    """

    entries: Mapping[str, _Entry]
    author: _Actor
    prefix: str | None
    earlier: Collection[int]

    def plan(self, keys: Iterable[str], errors: dict[str, ValidationError]) -> _Plan:
        """Validate the entries with these keys, without locks, and plan what to write.

        Raise InvalidEntries if any is invalid, or if ``errors`` is not empty.
        """
        plan, now = _Plan(), functools.cache(database_now)
        for result in self._results(map(self.entries.__getitem__, keys), errors, dry_run=True):
            key, row = result.wanted.key, result.before
            plan.outcomes[key] = "unchanged" if _has_expired(result, now) else result.outcome
            if plan.outcomes[key] == "unchanged":
                plan.unchanged[key] = (row.pk, row.version) if row else None
            else:
                # Keep the entry as it was given, and not as admit() in _results() has adjusted it.
                # Those adjustments depend on the stored row, which may change before the write, so
                # admit() has to run again then.
                plan.pending.append(dataclasses.replace(self.entries[key], checked=result.checked))
                plan.ids += [row.pk] if row else []
        # Write in a fixed order, so that two calls that create the same keys cannot deadlock.
        plan.pending.sort(key=lambda each: each.key.upper())
        return plan

    def preview_removal(self, others: Sequence[Schedule]) -> _Removal:
        """Return the keys that ``write`` would delete from ``others``, and the protected ones."""
        actions.DELETE.check(self.author.user if others else None, others)
        refusals = related_rows.protections(others)
        protected = {row.key: refusals[row.pk] for row in others if row.pk in refusals}
        return [row.key for row in others if row.pk not in refusals], protected

    def write(self, plan: _Plan) -> tuple[dict[str, Outcome], _Removal, list[duplicates.Outline]]:
        """Carry out the plan in a transaction. The last result is for ``log_duplicates()``."""
        if self.prefix or plan.unchanged:
            _take_turn([*self.entries, self.prefix or ""])
        outcomes, unchanged = dict(plan.outcomes), dict(plan.unchanged)
        others = [row.pk for row in self._others()]
        saved = []
        while plan.pending or others:
            # Lock all rows at once and in id order. The batches below would lock them in key order
            # instead.
            lock_rows(Schedule, ["id"], [*plan.ids, *others])
            for result in self._results(plan.pending, {}, dry_run=False):
                upserts.log_job_warning(result)
                if row := result.possible_duplicate:
                    saved.append(duplicates.outline(row))
                outcomes[result.wanted.key] = result.outcome
                unchanged.pop(result.wanted.key, None)
            # Another writer may have edited a schedule that was planned as unchanged, because those
            # are not locked. Plan such entries again. Do this last, because each statement above
            # may have waited for that writer to commit.
            plan, others = self.plan(_edited(unchanged), {}), []
            unchanged |= plan.unchanged
        created = {key for key, outcome in outcomes.items() if outcome == "created"}
        links.link_new_parents(created, self.author)
        has_written = bool({*outcomes.values()} - {"unchanged"})
        return outcomes, self._remove(has_written=has_written), saved

    def _results(
        self, entries: Iterable[ImportEntry], errors: dict[str, ValidationError], *, dry_run: bool
    ) -> Iterator[ImportResult]:
        """Import the entries in batches, and yield the result of each accepted one.

        Add the errors of the others to ``errors``. At the end, raise InvalidEntries if it has any.
        """
        check = upserts.admission(self.author)

        def admit(entry: ImportEntry, stored: Schedule | None) -> ImportEntry:
            entry = check(entry, stored)
            if self.prefix and stored is None and not dry_run:
                source = {"source": "apply", "prefix": self.prefix}
                return dataclasses.replace(entry, imported_from=source)
            return entry

        for batch in batches(entries):
            results = importer.import_batch(
                batch, self.author, admit=admit, describe=lambda _row: "", dry_run=dry_run
            )
            for result in results:
                if result.is_accepted:
                    yield result
                else:
                    errors[result.wanted.key] = upserts.validation_error(result.errors)
        if errors:
            raise InvalidEntries(errors)

    def _others(self) -> list[Schedule]:
        """Return the schedules to delete: those with the prefix that are not among the entries.

        A schedule that was created after this call began is kept, unless a rival created it. A
        rival is a concurrent ``apply()`` that also replaces all schedules with this prefix, so the
        two calls' schedules must not be mixed.
        """

        def is_of_rival(row: Schedule) -> bool:
            prefix = (row.imported_from or {}).get("prefix")
            return bool(prefix and self.prefix and self.prefix.startswith(prefix))

        rows = [row for row in _with_prefix(self.prefix) if row.key not in self.entries]
        return [row for row in rows if row.pk in self.earlier or is_of_rival(row)]

    def _remove(self, *, has_written: bool) -> _Removal:
        others, author = self._others(), self.author
        # If this call wrote nothing and the only candidates for removal were created by a
        # concurrent apply() (see _others()), treat this call as having run before that one, and
        # remove nothing.
        if not (self.prefix and any(has_written or row.pk in self.earlier for row in others)):
            return [], {}
        reason = _("No longer among the schedules with the prefix %s") % self.prefix[:100]
        result = actions.DELETE.perform(
            others,
            reason=author.reason or reason,
            actor=author.name,
            user=author.user,
            via=author.via,
        )
        protected = {row.key: message for row, message in result.protected}
        return [row.key for row in result.changed], protected


def _has_expired(result: ImportResult, now: Callable[[], datetime]) -> bool:
    """Return whether the entry would create a one-off that is past KEEP_ONE_OFF_DAYS.

    Such a schedule may already have run and been pruned, and must not be brought back.
    """
    row = result.after
    if result.outcome != "created" or row is None or row.run_at is None:
        return False
    return may_have_expired(row, now())


def _duplicates(keys: Sequence[str]) -> dict[str, ValidationError]:
    uses = Counter(map(values.comparable, keys))
    message = _("The key %r appears twice. Give each schedule a unique key.")
    return {
        key: ValidationError({"key": ValidationError(message % key, code="duplicate")})
        for key in keys
        if uses[values.comparable(key)] > 1
    }


def _with_prefix(prefix: str | None) -> list[Schedule]:
    if prefix is None:
        return []
    rows = Schedule.objects.of(SCHEDULES).filter(key__startswith=prefix).order_by()
    return [
        row
        for row in rows.only("key", "job", "defined_in", "left_code_at", "imported_from")
        # Check the prefix again, because SQLite's LIKE ignores case.
        if row.key.startswith(prefix) and not row.is_in_code
    ]


def _take_turn(keys: Iterable[str]) -> None:
    """Lock out concurrent ``apply()`` calls that may affect these keys or prefixes.

    There is one lock per first letter. A key starts with the same letter as any prefix that matches
    it, so calls that overlap always share a lock.
    """
    lock_numbers(ChainGraph, {ChainGraph.ONLY + ord(key.lower()[0]) for key in keys if key})


def _edited(read: Mapping[str, tuple[int, int] | None]) -> Iterator[str]:
    """Yield the keys whose schedule no longer has the id and version that were ``read``."""
    for keys in batches(read):
        rows = Schedule.objects.filter(key__in=keys).order_by().values_list("key", "pk", "version")
        current = {key: (pk, version) for key, pk, version in rows}
        yield from (key for key in keys if current.get(key) != read[key])


def _with_field_names(error: ValidationError) -> Iterator[ValidationError]:
    for field, errors in error.error_dict.items():
        for each in errors:
            named = importer.FieldError(field, each.code or "", " ".join(each.messages))
            yield ValidationError(str(named), code=each.code)
