"""Start and end maintenance mode, in which no node claims runs, and confirm a copied database.

Each start adds a hold, and the mode lasts until the last hold ends, so a deploy script cannot cut
short an operator's maintenance or another deploy's. Nodes read only the ``Maintenance`` row, which
has the longest hold. If there are several, the latest audit entry lists them. They have no column,
because a script may start maintenance with new code before it migrates.
"""

from datetime import UTC, datetime
from typing import Any, NamedTuple, Unpack

from distcron_app.conf import current_environment
from distcron_app.database.connection import atomic
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit, copies
from distcron_app.models import AuditEntry, Maintenance, Origin, Schedule
from distcron_app.operations.actor import (
    Actor,
    Authorship,
    Request,
    check_until,
    idempotent,
    identify,
)


class _Hold(NamedTuple):
    reason: str
    by: str
    until: datetime | None


def begin_maintenance(
    *, until: datetime | None = None, force: bool = False, **by: Unpack[Request]
) -> Maintenance:
    """Stop all nodes from claiming runs, from their next sweep to ``until``.

    Running jobs finish and due runs stay due. The new hold replaces the author's hold with the same
    reason, or with ``force`` all. Raise ValueError without a reason or if ``until`` is in the past.
    """
    author = identify(**by, requires_reason=True)
    check_until(until)
    key = author.key("maintenance_on", Maintenance.ONLY)
    new = _Hold(author.reason, author.name, until)

    def begin() -> Maintenance:
        row, holds = _lock_state()
        kept = [] if force else [h for h in holds if (h.reason, h.by) != (new.reason, new.by)]
        return _save(row, [*kept, new], "maintenance_on", author, key)

    return idempotent(key, _current_state, begin)


def end_maintenance(*, force: bool = False, **by: Unpack[Request]) -> Maintenance | None:
    """End the caller's hold, or with ``force`` all. Return None if that changes nothing.

    Runs missed in the meantime follow their schedule's misfire policy.
    """
    author = identify(**by)
    key = author.key("maintenance_off", Maintenance.ONLY)

    def end() -> Maintenance | None:
        row, holds = _lock_state()
        if force and holds:
            holds.clear()
        elif own := _hold_to_end(holds, author):
            holds.remove(own)
        else:
            return None
        return _save(row, holds, "maintenance_off", author, key)

    return idempotent(key, _current_state, end)


def expire_maintenance() -> None:
    """Record that the last hold has reached its end, unless another node has."""
    with atomic():
        row, holds = _lock_state()
        if row.is_on and not holds:
            author = identify(actor=Schedule.SCHEDULER_ACTOR, via="scheduler", reason=row.reason)
            _save(row, holds, "maintenance_off", author, None)


def _current_state(_after: dict[str, Any]) -> Maintenance:
    return Maintenance.objects.get()


def _hold_to_end(holds: list[_Hold], author: Actor) -> _Hold | None:
    """Return the hold that the reason names, preferably the author's, or else their newest."""
    own = [hold for hold in holds if hold.by == author.name]
    if named := [hold for hold in holds + own if hold.reason == author.reason]:
        return named[-1]
    if not (own and author.reason):
        # A script's hold has an end, so spare an open-ended one that an operator has added since.
        timed = [hold for hold in own if hold.until]
        return (timed or own)[-1] if own else None
    # The reason may name a hold that has already ended, or only explain why maintenance ends.
    starts = AuditEntry.objects.filter(object_type="maintenance", verb="maintenance_on")
    if starts.filter(reason=author.reason).exists():
        return None
    # Scripts and operators can share a user. A script whose ``on`` has failed must not end an
    # open-ended hold that has outlasted a later one.
    latest = starts.filter(actor=author.name).order_by("id").last()
    is_older = latest is not None and latest.reason != own[-1].reason
    return None if is_older and own[-1].until is None else own[-1]


def _end_of(hold: _Hold) -> datetime:
    return hold.until or datetime.max.replace(tzinfo=UTC)


def _lock_state() -> tuple[Maintenance, list[_Hold]]:
    """Lock the row, and return it with the holds that have not ended, oldest first."""
    row, _created = Maintenance.objects.select_for_update().get_or_create(pk=Maintenance.ONLY)
    if not row.is_on:
        return row, []
    latest = AuditEntry.objects.filter(object_type="maintenance").order_by("id").last()
    listed = (latest.after or {}).get("holds", ()) if latest else ()
    holds = [
        _Hold(each["reason"], each["by"], each["until"] and datetime.fromisoformat(each["until"]))
        for each in listed
    ] or [_Hold(row.reason, row.by, row.until)]
    now = database_now()
    return row, [hold for hold in holds if _end_of(hold) > now]


def _save(
    row: Maintenance, holds: list[_Hold], verb: str, author: Actor, key: str | None
) -> Maintenance:
    before = {"is_on": row.is_on, "until": audit.json_value(row.until)}
    shown = max(reversed(holds), key=_end_of, default=_Hold(author.reason, author.name, None))
    if not (holds and row.is_on and shown == (row.reason, row.by, row.until)):
        row.at = database_now()
    row.is_on, (row.reason, row.by, row.until) = bool(holds), shown
    row.save()
    after: dict[str, Any] = {"is_on": row.is_on, "until": audit.json_value(row.until)}
    if len(holds) > 1:
        after["holds"] = [h._asdict() | {"until": audit.json_value(h.until)} for h in holds]
    author.record(verb, row, before=before, after=after, idempotency_key=key)
    return row


def confirm_database(**by: Unpack[Authorship]) -> bool:
    """Let this environment run the database's work. Return False if none was held.

    Runs missed during the hold follow their schedule's misfire policy.
    """
    author = identify(**by)
    with atomic():
        was_held = copies.confirm()
        author.record("confirm_database", Origin, after={"environment": current_environment().name})
    return was_held
