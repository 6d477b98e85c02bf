"""Apply the definitions in code, with one transaction per changed schedule.

Each decision is repeated under the row lock, so concurrent syncs apply and audit a change once.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

from django.db import IntegrityError, transaction
from django.utils.translation import gettext as _

from distcron_app import operations
from distcron_app.database.instants import database_now
from distcron_app.errors import InvalidArguments
from distcron_app.jobs.restoring import ExposedSecret
from distcron_app.lifecycle import audit
from distcron_app.models import DEFINED_FIELDS, OVERRIDABLE_FIELDS, Calendar, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.operations.saving import keep_arguments, write_schedule
from distcron_app.transfer.sync.definitions import COLUMNS, CodeSchedule, code_schedules

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


SyncOutcome = Literal[
    "created", "changed", "adopted", "returned", "left", "unchanged", "refused", "unusable"
]
_UNWRITTEN = ("unchanged", "refused", "unusable")
_FIELDS = (*DEFINED_FIELDS, "defined_in", "left_code_at", "overridden")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SyncActor:
    """The audited author of a sync. ``user`` is None if they have no account."""

    actor: str
    user: AbstractBaseUser | None = None


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SyncResult:
    """The outcome for one definition, or for one schedule that was removed from code.

    ``changed`` lists the fields that changed in code, and ``overridden`` those that keep a user's
    value.
    """

    key: str
    job: str
    defined_in: str
    outcome: SyncOutcome
    changed: tuple[str, ...] = ()
    overridden: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SyncReport:
    """The results of a sync or a dry run."""

    entries: tuple[SyncResult, ...]

    @property
    def problems(self) -> list[str]:
        """Return the errors, each with the location of its definition."""
        message = _("Schedule %(key)r (%(place)s): %(problem)s")
        return [
            message % {"key": entry.key, "place": entry.defined_in, "problem": problem}
            for entry in self.entries
            for problem in entry.problems
        ]

    def has(self, *outcomes: SyncOutcome) -> bool:
        return any(entry.outcome in outcomes for entry in self.entries)

    def in_words(self) -> str:
        """Return a summary such as ``2 created, 1 changed``."""
        words: dict[SyncOutcome, str] = {
            "created": _("%d created"),
            "changed": _("%d changed"),
            "adopted": _("%d adopted"),
            "returned": _("%d restored"),
            "left": _("%d removed from code"),
            "unchanged": _("%d unchanged"),
            "refused": _("%d rejected"),
            "unusable": _("%d invalid"),
        }
        counts = {
            word: sum(entry.outcome == outcome for entry in self.entries)
            for outcome, word in words.items()
        }
        parts = [word % count for word, count in counts.items() if count]
        return ", ".join(parts) or _("none")


def sync(author: SyncActor, *, adopt: Collection[str] = (), dry_run: bool = False) -> SyncReport:
    """Sync all definitions, adopting the user-created schedules whose keys are in ``adopt``.

    The number of queries is constant if nothing has changed.
    """
    definitions = code_schedules({calendar.name: calendar for calendar in Calendar.objects.all()})
    keys = {each.key for each in definitions}
    stored = Schedule.objects.in_bulk(keys, field_name="key")
    dropped = [
        row
        for row in Schedule.objects.from_code().filter(left_code_at=None).order_by("key")
        if row.key not in keys
    ]
    synchronizer = _Synchronizer(author=author, adopt=frozenset(adopt), dry_run=dry_run)
    entries = [synchronizer.apply(each, stored.get(each.key)) for each in definitions]
    entries += [synchronizer.drop(row) for row in dropped]
    if not dry_run:
        _update_locations(entries, stored)
    return SyncReport(entries=tuple(entries))


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _Synchronizer:
    author: SyncActor
    adopt: frozenset[str]
    dry_run: bool

    def apply(self, definition: CodeSchedule, snapshot: Schedule | None) -> SyncResult:
        """Create or update a schedule. ``snapshot`` was read without a lock."""
        outcome, changed = self._decide(definition, snapshot)
        if outcome not in _UNWRITTEN and not self.dry_run:
            outcome, changed = self._write(definition)
        problems = tuple(f"{field}: {problem}" for field, problem in definition.problems)
        if outcome == "refused":
            problems = (_exposure(definition, snapshot) or _key_conflict_message(definition.key),)
        elif error := _override_error(definition, snapshot):
            problems = (error,)
        return SyncResult(
            key=definition.key,
            job=definition.job.name,
            defined_in=definition.job.source,
            outcome=outcome,
            changed=changed,
            overridden=_overridden(definition, snapshot),
            problems=problems,
        )

    def drop(self, snapshot: Schedule) -> SyncResult:
        """Pause a schedule that was removed from code. An existing pause is kept."""
        if not self.dry_run:
            with transaction.atomic():
                self._drop_locked(snapshot)
        return SyncResult(
            key=snapshot.key, job=snapshot.job, defined_in=snapshot.defined_in, outcome="left"
        )

    def _decide(
        self, definition: CodeSchedule, stored: Schedule | None
    ) -> tuple[SyncOutcome, tuple[str, ...]]:
        if definition.row is None:
            return "unusable", ()
        if stored is None:
            return "created", ()
        changed = _changed_fields(stored, definition.row)
        if not stored.defined_in:
            return ("adopted", changed) if definition.key in self.adopt else ("refused", ())
        if _exposure(definition, stored):
            return "refused", ()
        if stored.left_code_at is not None:
            return "returned", changed
        # The definition is valid, so replanning repairs an invalid schedule.
        is_broken = stored.state == Schedule.State.INVALID and not _override_error(
            definition, stored
        )
        return ("changed" if changed or is_broken else "unchanged"), changed

    def _write(self, definition: CodeSchedule) -> tuple[SyncOutcome, tuple[str, ...]]:
        try:
            with transaction.atomic():
                return self._write_locked(definition)
        except IntegrityError:
            # A concurrent sync created the row. Retry in a new transaction: on MariaDB, two
            # transactions whose inserts failed would deadlock.
            with transaction.atomic():
                return self._write_locked(definition)

    def _write_locked(self, definition: CodeSchedule) -> tuple[SyncOutcome, tuple[str, ...]]:
        stored = _locked(key=definition.key)
        outcome, changed = self._decide(definition, stored)
        if stored is None:
            self._create(definition)
        elif outcome not in _UNWRITTEN:
            self._change(stored, definition, changed)
        return outcome, changed

    def _create(self, definition: CodeSchedule) -> None:
        row = definition.row
        assert row is not None  # noqa: S101 - invalid definitions are not written
        row.defined_in = definition.job.source
        self._save(row, None)

    def _change(self, stored: Schedule, definition: CodeSchedule, changed: Sequence[str]) -> None:
        before = audit.snapshot(stored)
        should_resume = stored.is_paused_by_code
        for name in changed:
            if name not in (stored.overridden or {}):
                setattr(stored, name, getattr(definition.row, name))
        code_values = {name: getattr(definition.row, name) for name in OVERRIDABLE_FIELDS}
        stored.compare_with_code(code_values)
        stored.defined_in, stored.left_code_at = definition.job.source, None
        self._save(stored, before)
        if should_resume:
            reason = _("Defined in code again, in %s") % stored.defined_in
            operations.resume([stored], reason=reason, via="code", **self._actor_kwargs())

    def _drop_locked(self, snapshot: Schedule) -> None:
        row = _locked(pk=snapshot.pk)
        if row is None or not row.is_in_code or row.key != snapshot.key:
            return  # A concurrent sync or edit came first.
        reason = _("No longer defined in code (was %s)") % row.defined_in
        result = operations.pause(
            [row],
            reason=reason,
            via="code",
            only_if=lambda each: each.state != Schedule.State.EXHAUSTED,
            **self._actor_kwargs(),
        )
        # Matching timestamps identify this pause as the sync's if the definition returns.
        left_at = result.changed[0].state_at if result.changed else database_now()
        Schedule.objects.filter(pk=row.pk).mark_removed_from_code(left_at)
        if not result.changed:
            after = {"left_code_at": audit.json_value(left_at)}
            self._actor(reason).record("change", row, before={"left_code_at": None}, after=after)

    def _save(self, row: Schedule, before: Mapping[str, Any] | None) -> None:
        write_schedule(
            row,
            before,
            self._actor(_("Defined in %s") % row.defined_in),
            granted="all",
            fields=_FIELDS,
            # The definition was validated when it was read. An invalid override must not block it.
            exclude=DEFINED_FIELDS,
        )

    def _actor(self, reason: str) -> Actor:
        return Actor(self.author.actor, self.author.user, "code", reason)

    def _actor_kwargs(self) -> dict[str, Any]:
        return {"actor": self.author.actor, "user": self.author.user}


def _locked(**lookup: Any) -> Schedule | None:
    return Schedule.objects.select_for_update().filter(**lookup).first()


def _changed_fields(stored: Schedule, definition: Schedule) -> tuple[str, ...]:
    """Return the fields whose value in code has changed since the last sync."""
    code_values = stored.code_values
    return tuple(
        name
        for name, column in COLUMNS.items()
        if code_values.get(name, getattr(stored, column.attname))
        != getattr(definition, column.attname)
    )


def _overridden(definition: CodeSchedule, stored: Schedule | None) -> tuple[str, ...]:
    """Return the fields that keep a user's value instead of the one in code."""
    overrides = (stored and stored.overridden) or {}
    return tuple(
        name for name in overrides if getattr(stored, name) != getattr(definition.row, name, None)
    )


def _override_error(definition: CodeSchedule, stored: Schedule | None) -> str:
    """Return an error if the job no longer accepts the overridden arguments, or ""."""
    if "arguments" not in _overridden(definition, stored):
        return ""
    assert stored is not None  # noqa: S101 - else nothing is overridden
    try:
        definition.job.check(stored.arguments)
    except InvalidArguments as error:
        message = _("the job does not accept the overridden values: %s Edit the schedule.")
        return f"arguments: {message % error}"
    return ""


def _exposure(definition: CodeSchedule, stored: Schedule | None) -> str:
    """Return an error if another job would unmask a secret in the overridden arguments, or ""."""
    if stored is None or "arguments" not in _overridden(definition, stored):
        return ""
    try:
        keep_arguments(stored, definition.job.name)
    except ExposedSecret:
        message = _(
            "the new job would show a secret in the overridden values. Declare it as secret, or "
            "reset the arguments in the admin."
        )
        return f"arguments: {message}"
    return ""


def _update_locations(entries: Collection[SyncResult], stored: Mapping[str, Schedule]) -> None:
    """Store the new source locations of otherwise unchanged definitions."""
    moved = []
    for entry in entries:
        row = stored.get(entry.key)
        if entry.outcome == "unchanged" and row and row.defined_in != entry.defined_in:
            row.defined_in = entry.defined_in
            moved.append(row)
    Schedule.objects.write_origins(moved)


def _key_conflict_message(key: str) -> str:
    message = _(
        "a user-created schedule already has this key. Change the key in code, or adopt "
        "the schedule: manage.py schedulerctl sync --adopt %s"
    )
    return message % key
