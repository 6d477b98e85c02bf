"""Keep a row that the database rejects from failing the rest of its batch."""

import logging
from collections.abc import Callable, Sequence

from django.db import DatabaseError

from distcron_app.database.error_kinds import is_rejection

logger = logging.getLogger("distcron.database")

# A fallback that receives a rejected item and the cause, and writes as much of the item as it can.
type Settle[T] = Callable[[T, str], object]

_CAUSE_LENGTH = 200


def write_apart[T](
    items: Sequence[T], write: Callable[[Sequence[T]], object], settle: Settle[T] | None = None
) -> list[T]:
    """Write ``items`` with ``write``, halving the batch as long as the database rejects it.

    An item that is rejected on its own is passed to the fallback ``settle``. Return the items that
    neither function could write. Both functions must write atomically. Outages and contention are
    raised.
    """
    cause = rejection(lambda: write(items))
    if not cause:
        return []
    if len(items) > 1:
        halves = items[: len(items) // 2], items[len(items) // 2 :]
        return [item for half in halves for item in write_apart(half, write, settle)]
    logger.warning("write_rejected cause=%s", cause)
    is_settled = settle is not None and not rejection(lambda: settle(items[0], cause))
    return [] if is_settled else list(items)


def rejection(write: Callable[[], object]) -> str:
    """Call ``write``, and return why the database rejected it, in ASCII, or "" if it did not."""
    try:
        write()
    except DatabaseError as error:
        if not is_rejection(error):
            raise
        return cause_of(error)
    return ""


def cause_of(error: Exception) -> str:
    """Return the error's first line in ASCII, without later lines that may hold row values."""
    return escaped(str(error).strip().partition("\n")[0] or repr(error))[:_CAUSE_LENGTH]


def escaped(text: str) -> str:
    r"""Return text that a database of any encoding can store.

    >>> escaped("café 🎉")
    'caf\\xe9 \\U0001f389'
    """
    return text.encode("ascii", "backslashreplace").decode()
