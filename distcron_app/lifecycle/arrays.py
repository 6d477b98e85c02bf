"""PostgreSQL array literals for set-based statements.

Adapting a long list item by item takes the driver and the ORM longer than the statement takes to
run, so lists are sent as one string.
"""

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime

from django.db.backends.utils import CursorWrapper
from django.db.models import F, Q

from distcron_app.database.bulk import InIds, id_list

# For up to this many ids, the planner uses the primary key index without being forced to.
_SEQSCAN_THRESHOLD = 20


def array_literal(values: Iterable[int | str]) -> str:
    """Return an array literal of numbers or tokens. Nothing is quoted: never pass user input."""
    return "{" + ",".join(map(str, values)) + "}"


def datetime_array_literal(values: Sequence[datetime | None]) -> str:
    """Return an array literal of datetimes, formatting each distinct value once."""
    texts = {value: "NULL" if value is None else str(value) for value in set(values)}
    return array_literal([texts[value] for value in values])


def force_index_scan(cursor: CursorWrapper, count: int) -> None:
    """Disable sequential scans in this transaction, which will look up ``count`` rows by key.

    The planner otherwise scans any table that has up to about 100 rows per requested id.
    """
    if count > _SEQSCAN_THRESHOLD:
        cursor.execute("SET LOCAL enable_seqscan = off")


def pk_in(ids: Collection[int]) -> Q:
    """Return an equivalent of ``Q(pk__in=ids)`` that is fast for thousands of ids."""
    return Q(InIds(F("pk"), id_list(ids))) if ids else Q(pk__in=())
