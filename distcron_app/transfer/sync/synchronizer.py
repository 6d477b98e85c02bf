"""Apply the definitions in code, with one transaction per batch of changed schedules.

Each decision is repeated under the row lock, so concurrent syncs apply and audit a change once.
"""

import copy
import dataclasses
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NoReturn

from django.utils.translation import gettext as _
lazy from django.contrib.auth.models import AbstractBaseUser

from distcron_app.database.bulk import batches
from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit
from distcron_app.models import DEFINED_FIELDS, OVERRIDABLE_FIELDS, Calendar, Run, Schedule
from distcron_app.models.schedule_batches import lock_schedules
from distcron_app.operations.actor import REASON_LENGTH, Actor
from distcron_app.operations.link_plans import LinkPlan, LinkRequest
from distcron_app.operations.links import LinkChange, change_links, describe_changes
from distcron_app.operations.pauses import prepare_pause, prepare_resume
from distcron_app.operations.saving import Write, prepare_write, save_with_audit
from distcron_app.queries.chains.lost_parents import followers_warning
from distcron_app.queries.scheduling.duplicates import find_duplicates
from distcron_app.transfer.by_key import read_by_key, write_in_parts
from distcron_app.transfer.from_code.code_schedules import (
    CodeSchedule,
    SyncOutcome,
    after_problems,
    code_schedules,
    compare,
    is_applied,
    overridden_fields,
    sync_errors,
)

_UNWRITTEN = ("unchanged", "refused", "unusable")
_FIELDS = (*DEFINED_FIELDS, "defined_in", "left_code_at", "overridden")
# The outcome for a definition, and the fields that changed in code.
type _Decision = tuple[SyncOutcome, tuple[str, ...]]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SyncResult:
    """The outcome for one definition, or for one schedule that was removed from code.

    ``changed`` lists the fields that changed in code, and ``overridden`` those that keep a user's
    value. ``links`` has the changes to the link of its ``after()``. ``warnings`` are kept apart
    from ``problems``, on which a deploy script may fail.
    """

    key: str
    job: str
    defined_in: str
    outcome: SyncOutcome
    changed: tuple[str, ...] = ()
    overridden: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    links: tuple[LinkChange, ...] = ()
    warnings: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SyncReport:
    """The results of a sync or a dry run."""

    entries: tuple[SyncResult, ...]

    @property
    def problems(self) -> list[str]:
        """Return the errors and warnings, each with the location of its definition."""
        return [_located(entry, text) for entry in self.entries for text in entry.problems]

    @property
    def warnings(self) -> list[str]:
        """Return the warnings about duplicate schedules, in the same form as ``problems``."""
        return [_located(entry, text) for entry in self.entries for text in entry.warnings]

    @property
    def links(self) -> list[LinkChange]:
        return [change for entry in self.entries for change in entry.links]

    def has(self, *outcomes: SyncOutcome) -> bool:
        return any(entry.outcome in outcomes for entry in self.entries)

    def in_words(self) -> str:
        """Return a summary such as ``2 created, 1 changed``."""
        return ", ".join(count for count, _keys in self._by_outcome().values()) or _("none")

    def list_changes(self, limit: int | None) -> Iterator[str]:
        """Yield lines such as ``2 created: a, b``, each with at most ``limit`` keys."""
        for outcome, (count, keys) in self._by_outcome().items():
            if outcome not in _UNWRITTEN:
                more = ", ..." if keys[:limit] != keys else ""
                yield f"{count}: {', '.join(keys[:limit])}{more}"

    def _by_outcome(self) -> dict[SyncOutcome, tuple[str, list[str]]]:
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
        groups = {}
        for outcome, word in words.items():
            if keys := [entry.key for entry in self.entries if entry.outcome == outcome]:
                groups[outcome] = word % len(keys), keys
        return groups


def sync(
    actor: str,
    *,
    user: AbstractBaseUser | None = None,
    reason: str = "",
    adopt: Collection[str] = (),
    dry_run: bool = False,
) -> SyncReport:
    """Sync all definitions, adopting the user-created schedules whose keys are in ``adopt``.

    ``reason`` is audited before the default reason, which says where a schedule is defined.
    The number of queries is constant for each batch of changes.
    """
    definitions = code_schedules({calendar.name: calendar for calendar in Calendar.objects.all()})
    keys = {each.key for each in definitions}
    stored = Schedule.objects.in_bulk(keys, field_name="key")
    dropped = [
        row
        for row in Schedule.objects.from_code().filter(left_code_at=None).order_by("key")
        if row.key not in keys
    ]
    author = Actor(actor, user, "code", reason)
    synchronizer = _Synchronizer(author=author, adopt=frozenset(adopt))
    decisions = {each.key: compare(each, stored.get(each.key), adopt) for each in definitions}
    pending = [each for each in definitions if decisions[each.key][0] not in _UNWRITTEN]
    for batch in () if dry_run else batches(pending):
        decisions.update(write_in_parts(batch, synchronizer.write, _raise_with_key))
    entries = [_result(each, stored.get(each.key), *decisions[each.key]) for each in definitions]
    created = [entry.key for entry in entries if entry.outcome == "created"]
    # Update the links after all writes, because a parent may be defined later than its follower.
    wanted = {each.key: each.after for each in definitions if is_applied(decisions[each.key][0])}
    wanted |= {row.key: None for row in dropped}
    request = LinkRequest(in_code=wanted, new_keys=created)
    links = change_links(request, author, trusted=True, dry_run=dry_run)
    active = Run.objects.filter(schedule__in=dropped, state__in=Run.ACTIVE_STATES).order_by()
    busy = set(active.values_list("schedule", flat=True)) if created else set()
    left = [_left_result(row, created, is_busy=row.pk in busy) for row in dropped]
    if not dry_run:
        for rows in batches(dropped):
            synchronizer.drop(rows)
        _update_locations(entries, stored)
    written = [each for each in pending if decisions[each.key][0] not in _UNWRITTEN]
    rows = [_as_synced(each, stored.get(each.key)) for each in written]
    duplicates = {
        each.key: (f"{each.problem} {each.remedy}",)
        for each in find_duplicates(rows, without=[row.key for row in dropped])
    }
    entries = [dataclasses.replace(each, warnings=duplicates.get(each.key, ())) for each in entries]
    return SyncReport(entries=tuple(_with_links([*entries, *left], links)))


def _located(entry: SyncResult, problem: str) -> str:
    message = _("Schedule %(key)r (%(place)s): %(problem)s")
    return message % {"key": entry.key, "place": entry.defined_in, "problem": problem}


def _as_synced(definition: CodeSchedule, stored: Schedule | None) -> Schedule:
    """Return the definition's schedule, with the pause and the overrides that a sync keeps."""
    assert definition.row is not None  # noqa: S101 - invalid definitions are not written
    row = copy.copy(definition.row)
    if stored is not None:
        vars(row).update({name: getattr(stored, name) for name in stored.overridden or {}})
        if stored.state == Schedule.State.PAUSED and not stored.is_paused_by_code:
            row.state = stored.state
    return row


def _with_links(entries: Sequence[SyncResult], plan: LinkPlan) -> Iterator[SyncResult]:
    """Yield the results, with the link changes and problems of each ``after()`` added.

    A schedule that was removed from code gets a warning that names its followers.
    """
    changes, followers = defaultdict(list), defaultdict(set)
    for change in describe_changes(plan):
        changes[change.link.follower].append(change)
    left = {entry.key for entry in entries if entry.outcome == "left"}
    for link in plan.final - plan.superseded:
        if link.parent in left and link.follower not in left:
            followers[link.parent].add(link.follower)
    warnings = after_problems(plan) | {key: followers_warning(followers[key]) for key in followers}
    for entry in entries:
        outcome, changed, problems = entry.outcome, entry.changed, entry.problems
        links = tuple(changes[entry.key])
        if links and outcome not in ("created", "left"):
            outcome, changed = "changed" if outcome == "unchanged" else outcome, (*changed, "after")
        if entry.key in warnings:
            problems += (warnings[entry.key],)
        yield dataclasses.replace(
            entry, outcome=outcome, changed=changed, problems=problems, links=links
        )


def _result(
    definition: CodeSchedule,
    snapshot: Schedule | None,
    outcome: SyncOutcome,
    changed: tuple[str, ...],
) -> SyncResult:
    return SyncResult(
        key=definition.key,
        job=definition.job.name,
        defined_in=definition.job.source,
        outcome=outcome,
        changed=changed,
        overridden=overridden_fields(definition, snapshot),
        problems=sync_errors(definition, snapshot, outcome),
    )


def _left_result(snapshot: Schedule, created: Sequence[str], *, is_busy: bool) -> SyncResult:
    """Return the result for a schedule that was removed from code, with any warnings.

    One of the ``created`` schedules may be the same schedule under a new key. The new schedule then
    does not inherit the old one's pause, and shares no lock with its running job.
    """
    problems, keys = [], ", ".join(created)
    if created and snapshot.state == Schedule.State.PAUSED:
        message = _(
            "it was paused and is no longer in code, but these new schedules are active: %s. If "
            "one of them replaces it, run: python manage.py schedulerctl pause KEY --reason TEXT"
        )
        problems.append(message % keys)
    if is_busy:
        message = _(
            "it is still running and is no longer in code, but these new schedules can start "
            "beside it: %(created)s. If one of them replaces it, pause that one until the run has "
            "ended. To rename a job safely, keep key=%(key)r."
        )
        problems.append(message % {"created": keys, "key": snapshot.key})
    return SyncResult(
        key=snapshot.key,
        job=snapshot.job,
        defined_in=snapshot.defined_in,
        outcome="left",
        problems=tuple(problems),
    )


def _raise_with_key(definition: CodeSchedule, error: Exception) -> NoReturn:
    error.add_note(f"Schedule {definition.key!r} ({definition.job.source})")
    raise error


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _Synchronizer:
    author: Actor
    adopt: frozenset[str]

    def write(self, definitions: Sequence[CodeSchedule]) -> list[tuple[str, _Decision]]:
        """Create or update schedules in the caller's transaction."""
        # A missing row cannot be locked. If two syncs create it, the unique constraint on the key
        # decides which one succeeds.
        rows = read_by_key([each.key for each in definitions], lock=True)
        decisions, writes = [], []
        for each in definitions:
            outcome, changed = compare(each, rows.get(each.key), self.adopt)
            decisions.append((each.key, (outcome, changed)))
            if outcome not in _UNWRITTEN:
                writes.append(self._prepare(each, rows.get(each.key), changed))
        save_with_audit(writes)
        if returned := [w.schedule for w in writes if w.stored and w.stored.is_paused_by_code]:
            reason, now = _("Defined in code again, in %s"), database_now()
            save_with_audit(prepare_resume(row, self._actor(reason, row), now) for row in returned)
        return decisions

    def drop(self, snapshots: Sequence[Schedule]) -> None:
        """Pause schedules that were removed from code. An existing pause is kept."""
        with atomic():
            keys = {row.pk: row.key for row in snapshots}
            # Check each row again under the lock, because a concurrent sync or edit may have come
            # first.
            rows = [
                row for row in lock_schedules(keys) if row.is_in_code and row.key == keys[row.pk]
            ]
            now, writes, drafts = database_now(), [], []
            for row in rows:
                author = self._actor(_("No longer defined in code (was %s)"), row)
                if row.state in (Schedule.State.PAUSED, Schedule.State.EXHAUSTED):
                    before, after = {"left_code_at": None}, {"left_code_at": audit.json_value(now)}
                    drafts.append(author.draft("change", row, before=before, after=after))
                else:
                    writes.append(prepare_pause(row, author, now))
            save_with_audit(writes)
            # Mark the removal with the same timestamp as the pause. If the definition returns, the
            # equal timestamps show that the sync and not a user paused the schedule, so that it can
            # be resumed.
            Schedule.objects.filter(pk__in=[row.pk for row in rows]).mark_removed_from_code(now)
            audit.record_all(drafts)

    def _prepare(
        self, definition: CodeSchedule, stored: Schedule | None, changed: Sequence[str]
    ) -> Write:
        assert definition.row is not None  # noqa: S101 - invalid definitions are not written
        row = copy.copy(stored or definition.row)
        if stored is not None:
            for name in changed:
                if name not in (stored.overridden or {}):
                    setattr(row, name, getattr(definition.row, name))
            code_values = {name: getattr(definition.row, name) for name in OVERRIDABLE_FIELDS}
            row.compare_with_code(code_values)
        row.defined_in, row.left_code_at = definition.job.source, None
        return prepare_write(
            row,
            None if stored is None else audit.snapshot(stored),
            self._actor(_("Defined in %s"), row),
            stored=stored,
            fields=_FIELDS,
            # Skip validation. The definition was validated when it was read, and an invalid
            # override must not block the sync.
            exclude=DEFINED_FIELDS,
        )

    def _actor(self, reason: str, row: Schedule) -> Actor:
        """Return the author, with the schedule's location filled into ``reason``."""
        text = "; ".join(filter(None, [self.author.reason, reason % row.defined_in]))
        return Actor(self.author.name, self.author.user, "code", text[:REASON_LENGTH])


def _update_locations(entries: Collection[SyncResult], stored: Mapping[str, Schedule]) -> None:
    """Store the new source locations of otherwise unchanged definitions."""
    moved = []
    for entry in entries:
        row = stored.get(entry.key)
        if entry.outcome == "unchanged" and row and row.defined_in != entry.defined_in:
            row.defined_in = entry.defined_in
            moved.append(row)
    Schedule.objects.write_origins(moved)
