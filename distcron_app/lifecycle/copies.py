"""Recognize a copy of another environment's database, whose work must not run a second time.

A database counts as a copy if it has moved, and ENVIRONMENT has changed or DEBUG has come on.
Either alone is normal: the first after a restore, the second after an edit of the settings. A hold
changes no schedule or run, so a node that mistakes a shared database for a copy stops no other.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any

from django.conf import settings
from django.db.models import Max, QuerySet

from distcron_app.conf import current_environment
from distcron_app.conf.environments import CopiedWork
from distcron_app.database.identity import database_identity, database_place
from distcron_app.models import Backfill, Node, Origin, Run, Schedule


def examine() -> tuple[CopiedWork | None, bool]:
    """Return the work that a starting node must hold, if any, and whether that hold is new.

    If the database is not a copy, record it as this environment's.
    """
    here, rows = _here(), list(Origin.objects.all())
    origins = [row for row in rows if row.held is None]
    if not _is_copy(here, origins):
        if len(origins) < len(rows):
            own_hold().delete()
        if _may_record(here, origins):
            _record(here, origins)
        return None, False
    earlier = next((row for row in rows if row.held and _is_same_database(row, here)), None)
    last_ids = (_last_id(model) for model in (Schedule, Run, Backfill))
    copied = CopiedWork(*earlier.held) if earlier else CopiedWork(*last_ids)
    here.key, here.held = _hold_key(), list(copied)
    _store(here)
    return copied, earlier is None


def confirm() -> bool:
    """Record the database as this environment's. Return whether that has ended a hold."""
    here, origins = _here(), list(Origin.objects.filter(held__isnull=True))
    was_held = bool(own_hold().delete()[0]) or _is_copy(here, origins)
    _record(here, origins)
    return was_held


def own_hold() -> QuerySet[Origin]:
    return Origin.objects.filter(key=_hold_key())


def _is_copy(here: Origin, origins: Sequence[Origin]) -> bool:
    environment = current_environment()
    if not origins or any(_is_same_database(each, here) for each in origins):
        return False
    for origin in origins:
        if origin.key == here.key:
            return here.debug and not origin.debug
    # DEFAULT_ENVIRONMENTS already decides where the work runs if it leaves out this environment, or
    # if it lists the original one, to which the queued runs are then tied.
    is_listed = any(each.environment in environment.defaults for each in origins)
    return environment.runs("") and not is_listed


def _is_same_database(one: Origin, other: Origin) -> bool:
    # Hosts may reach one database under different addresses, which its server reveals.
    return one.place == other.place or one.server == other.server


def _may_record(here: Origin, origins: Sequence[Origin]) -> bool:
    """Return False for a guest, such as a developer's node beside those of production."""
    if not current_environment().runs(""):
        return False
    is_debugging = here.debug and not all(each.debug for each in origins)
    return not (is_debugging and Node.objects.alive().exists())


def _record(here: Origin, origins: Sequence[Origin]) -> None:
    """Store this environment's row, and delete those of the environments that have no node."""
    others = {each.key for each in origins} - {here.key}
    if others:
        # The nodes of another place are not alive, even if their copied leases say so.
        shared = {each.key for each in origins if _is_same_database(each, here)}
        alive = set(Node.objects.alive().values_list("environment", flat=True))
        Origin.objects.filter(key__in=others - (alive & shared)).delete()
    stored = next((each for each in origins if each.key == here.key), None)
    if stored is None or _values(stored) != _values(here):
        _store(here)


def _store(row: Origin) -> None:
    Origin.objects.update_or_create(key=row.key, defaults=_values(row))


def _values(row: Origin) -> dict[str, Any]:
    return {
        name: getattr(row, name) for name in ("environment", "debug", "place", "server", "held")
    }


def _here() -> Origin:
    name = current_environment().stamp
    return Origin(
        key=name,
        environment=name,
        debug=bool(settings.DEBUG),
        place=_checksum(database_place(Origin._meta.db_table)),
        server=_checksum(database_identity()),
    )


def _hold_key() -> str:
    return f"{current_environment().stamp}:hold"


def _checksum(values: Sequence[str]) -> str:
    return hashlib.sha256(ascii(values).encode()).hexdigest()


def _last_id(model: Any) -> int:
    return int(model.objects.aggregate(last=Max("pk"))["last"] or 0)
