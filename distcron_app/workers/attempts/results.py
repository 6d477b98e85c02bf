"""Convert a job's return value to masked JSON for display, and to exact JSON for its followers."""

import dataclasses
import json
import reprlib
from collections.abc import Callable, Sequence
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.database.exact_json import json_size
from distcron_app.errors import JobError
from distcron_app.jobs.context import ParentRun
from distcron_app.jobs.secrets.masking import MASK, secrets_in_json, secrets_masker
from distcron_app.workers.output.capture import clean_text

# The maximum size of a stored result. A larger or non-JSON result is stored as its truncated repr.
RESULT_LIMIT_BYTES = 65_536
RESULT_REPR_LENGTH = 500
# The maximum size of a result that followers receive. Nodes hold hundreds of them in memory.
EXACT_LIMIT_BYTES = 1_000_000
_SHORT = reprlib.Repr()
_SHORT.maxstring = _SHORT.maxother = RESULT_REPR_LENGTH
# A noncharacter marks what is left out, because "..." could be a part of the result.
_SHORT.fillvalue = "\uffff" * 3


def result_fields(
    result: object, secrets: Sequence[str], *, on_cut: Callable[[str], None]
) -> dict[str, Any]:
    """Return an outcome's ``result``, and its ``chained_result`` if followers cannot use that.

    ``on_cut`` receives a note if ``result`` is not the whole value.
    """
    if result is None:
        return {"result": None}
    mask, size, value = secrets_masker(secrets), 0, None
    try:
        size = json_size(result)
        text = json.dumps(result, allow_nan=False) if size <= EXACT_LIMIT_BYTES else ""
        if size <= RESULT_LIMIT_BYTES:
            value = json.loads(text)
            stored = cleaned(value, mask)
    except TypeError, ValueError, RecursionError, MemoryError:
        size, text = 0, ""
    if not 0 < size <= RESULT_LIMIT_BYTES:
        stored = _cut(result, size, mask, on_cut)
    if not text or (stored == value and not _is_stand_in(stored)):
        return {"result": stored}
    return {"result": stored, "chained_result": _joined(text, secrets_in_json(text, secrets))}


def _cut(
    result: object, size: int, mask: Callable[[str], str], on_cut: Callable[[str], None]
) -> dict[str, str]:
    short = _short_repr(result)
    if size:
        note = _("The result was cut: it has %(size)d bytes of JSON, and the limit is %(limit)d.")
        on_cut(note % {"size": size, "limit": RESULT_LIMIT_BYTES})
    elif "\uffff" in short or len(short) == RESULT_REPR_LENGTH:
        on_cut(_("The result was cut, because it is not JSON serializable."))
    return {"repr": cleaned(short.replace("\uffff", "."), mask)}


def exact_text(result: Any, chained_result: str) -> str | None:
    """Return what a follower keeps of an outcome, or None if the outcome lacks the real value."""
    return chained_result or (None if _is_stand_in(result) else _joined(json.dumps(result), []))


def _joined(text: str, secrets: list[str]) -> str:
    # The secrets have the first line, so that a masker can read them without the whole value.
    return f"{json.dumps(secrets)}\n{text}"


def secrets_of(exact: str) -> list[str]:
    """Return the secrets in the value of an ``exact_text()``, which its follower must mask."""
    return json.loads(exact[: exact.index("\n")]) if exact else []


def with_real_result(parent: ParentRun, exact: str = "") -> ParentRun:
    """Return the parent as a job may see it: its result is the real value, or raises when read."""
    if exact:
        return dataclasses.replace(parent, result=json.loads(exact.partition("\n")[2]))
    if isinstance(parent, _ParentWithoutResult) or not _is_stand_in(parent.result):
        return parent
    names = [field.name for field in dataclasses.fields(parent)]
    return _ParentWithoutResult(**{name: getattr(parent, name) for name in names})


class _ParentWithoutResult(ParentRun):
    __slots__ = ()

    @property
    def result(self) -> Any:
        message = _(
            "The result of the parent run %(run)d (%(key)s) is not JSON, or was stored only in a "
            "cut or masked form. Let its job return at most %(limit)d bytes of JSON values, and "
            "run it again."
        )
        values = {"run": self.run_id, "key": self.schedule_key, "limit": EXACT_LIMIT_BYTES}
        raise JobError(message % values)

    @result.setter
    def result(self, _stand_in: Any) -> None:
        """Discard the value that the constructor passes."""


def _is_stand_in(stored: Any) -> bool:
    """Return whether a stored result looks cut or masked."""
    return (isinstance(stored, dict) and stored.keys() == {"repr"}) or MASK in str(stored)


def is_kept_exactly(value: Any, stored: Any) -> bool:
    """Return whether every database returns ``value`` if it is stored as ``stored``.

    Databases round numbers, reorder keys and refuse some characters, so only simple values count.
    """
    if isinstance(value, str):
        return value.isascii() and value == stored
    return value is None or (isinstance(value, int) and abs(value) < 2**53)


def cleaned(value: Any, mask: Callable[[str], str]) -> Any:
    if isinstance(value, str):
        return clean_text(mask(value))
    if isinstance(value, list):
        return [cleaned(item, mask) for item in value]
    if isinstance(value, dict):
        return {cleaned(key, mask): cleaned(item, mask) for key, item in value.items()}
    return value


def _short_repr(value: object) -> str:
    try:
        return _SHORT.repr(value)[:RESULT_REPR_LENGTH]
    except Exception:  # noqa: BLE001 - __repr__ of a foreign value
        return f"<{type(value).__name__}>"
