"""Recognize a copy of another environment's database, whose work must not run a second time.

A database counts as a copy if it has moved, and ENVIRONMENT has changed or DEBUG has come on.
Either alone is normal: the first after a restore, the second after an edit of the settings. A hold
changes no schedule or run, so a node that mistakes a shared database for a copy stops no other.
"""

import hashlib
from collections.abc import Sequence
from typing import Any

from django.conf import settings
from django.db.models import Max, QuerySet
from django.utils.translation import gettext_lazy

from distcron_app.conf import current_environment
from distcron_app.conf.environments import CopiedWork
from distcron_app.database.identity import (
    cluster_identity,
    database_address,
    database_identity,
    storage_identity,
)
from distcron_app.models import Backfill, Node, Origin, Run, Schedule

HELD_IN_COPY = gettext_lazy(
    "Held, because the database looks like a copy of another environment's."
)
CONFIRM_ADVICE = gettext_lazy(
    "If it has only moved, run: python manage.py schedulerctl confirm-database"
)


def examine() -> Origin | None:
    """Return this environment's hold, which is stored if the database is a copy.

    Otherwise, record the database as this environment's.
    """
    here, rows = _here(), list(Origin.objects.all())
    origins = [row for row in rows if row.held is None]
    if not _is_copy(here, origins):
        if len(origins) < len(rows):
            own_hold().delete()
        if _may_record(here, origins):
            _record(here, origins)
        return None
    holds = [row for row in rows if row.held and _is_same_database(row, here)]
    if own := next((row for row in holds if row.key == _hold_key()), None):
        return own
    # Take over another environment's hold on this copy, so that the work since then still runs.
    last_ids = (_last_id(model) for model in (Schedule, Run, Backfill))
    here.key, here.held = _hold_key(), holds[0].held if holds else list(last_ids)
    _store(here)
    return here


def read_copied_work() -> CopiedWork | None:
    """Return the work that this environment's nodes hold, for a process that is not a node."""
    held = own_hold().values_list("held", flat=True).first()
    return CopiedWork(*held) if held else None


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
    origins = _loaded_rows(here, origins) or origins
    if not origins or any(_is_same_database(each, here) for each in origins):
        return False
    for origin in origins:
        if origin.key == here.key:
            return here.debug and not origin.debug
    # DEFAULT_ENVIRONMENTS already decides where the work runs if it leaves out this environment, or
    # if it lists the original one, to which the queued runs are then tied.
    is_listed = any(each.environment in environment.defaults for each in origins)
    return environment.runs("") and not is_listed


def _loaded_rows(here: Origin, origins: Sequence[Origin]) -> list[Origin]:
    """Return the rows from another database, beside which this environment's own proves nothing."""
    # A developer's row can come with a fixture, and must not stop production.
    loaded = [row for row in origins if _is_loaded(row, here) and (here.debug or not row.debug)]
    # A dump may have been loaded into a restored backup, whose rows are from elsewhere too.
    own = next((row for row in loaded if row.key == here.key), None)
    return [row for row in loaded if own and _is_loaded(row, own)] or loaded


def _is_loaded(row: Origin, here: Origin) -> bool:
    return not _is_same_storage(row, here) and row.server != here.server


def _is_same_storage(one: Origin, other: Origin) -> bool:
    is_other_cluster = one.cluster and other.cluster and one.cluster != other.cluster
    return one.storage == other.storage and not is_other_cluster


def _is_same_database(one: Origin, other: Origin) -> bool:
    # Hosts may reach one database under different addresses, which its server reveals.
    is_in_place = one.address == other.address and _is_same_storage(one, other)
    return is_in_place or one.server == other.server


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
    return {field.name: getattr(row, field.name) for field in Origin._meta.fields}


def _here() -> Origin:
    name = current_environment().stamp
    return Origin(
        key=name,
        environment=name,
        debug=bool(settings.DEBUG),
        address=_checksum(database_address()),
        storage=_checksum(storage_identity(Origin._meta.db_table)),
        cluster=cluster_identity(),
        server=_checksum(database_identity()),
    )


def _hold_key() -> str:
    return f"{current_environment().stamp}:hold"


def _checksum(values: Sequence[str]) -> str:
    return hashlib.sha256(ascii(values).encode()).hexdigest()


def _last_id(model: Any) -> int:
    return int(model.objects.aggregate(last=Max("pk"))["last"] or 0)
