"""Apply the definitions in code, with one transaction per changed schedule.

Each decision is repeated under the row lock, so concurrent syncs apply and audit a change once.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from django.db import IntegrityError, transaction
from django.utils.translation import gettext as _

from distcron_app import operations
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit
from distcron_app.models import DEFINED_FIELDS, OVERRIDABLE_FIELDS, Calendar, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.operations.saving import write_schedule
from distcron_app.transfer.code_comparison import (
    SyncOutcome,
    compare,
    overridden_fields,
    sync_errors,
)
from distcron_app.transfer.code_schedules import CodeSchedule, code_schedules

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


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
        """Return the errors and warnings, each with the location of its definition."""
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
    created = [entry.key for entry in entries if entry.outcome == "created"]
    entries += [synchronizer.drop(row, created) for row in dropped]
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
        outcome, changed = compare(definition, snapshot, self.adopt)
        if outcome not in _UNWRITTEN and not self.dry_run:
            outcome, changed = self._write(definition)
        return SyncResult(
            key=definition.key,
            job=definition.job.name,
            defined_in=definition.job.source,
            outcome=outcome,
            changed=changed,
            overridden=overridden_fields(definition, snapshot),
            problems=sync_errors(definition, snapshot, outcome),
        )

    def drop(self, snapshot: Schedule, created: Sequence[str]) -> SyncResult:
        """Pause a schedule that was removed from code. An existing pause is kept.

        One of the ``created`` schedules may be the same one under a new key, without its pause.
        """
        may_lose_pause = created and snapshot.state == Schedule.State.PAUSED
        if not self.dry_run:
            with transaction.atomic():
                self._drop_locked(snapshot)
        return SyncResult(
            key=snapshot.key,
            job=snapshot.job,
            defined_in=snapshot.defined_in,
            outcome="left",
            problems=(_lost_pause_message(created),) if may_lose_pause else (),
        )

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
        outcome, changed = compare(definition, stored, self.adopt)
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


def _update_locations(entries: Collection[SyncResult], stored: Mapping[str, Schedule]) -> None:
    """Store the new source locations of otherwise unchanged definitions."""
    moved = []
    for entry in entries:
        row = stored.get(entry.key)
        if entry.outcome == "unchanged" and row and row.defined_in != entry.defined_in:
            row.defined_in = entry.defined_in
            moved.append(row)
    Schedule.objects.write_origins(moved)


def _lost_pause_message(created: Sequence[str]) -> str:
    message = _(
        "it was paused and is no longer in code, but these new schedules are active: %s. If one "
        "of them replaces it, run: schedulerctl pause KEY"
    )
    return message % ", ".join(created)
