"""Caveats: things that went wrong in an attempt without changing its outcome.

Their codes are stored with the run, whose page then describes them.
"""

from __future__ import annotations

from typing import Any

from distcron_app.database.sqlite_turns import WriteLockUse
from distcron_app.jobs.execution.inheritance import AttemptVar
from distcron_app.jobs.output.capture import write
from distcron_app.lock_signals import lock_lost

LOCK_LOST = "lock_lost"
RESULT_CUT = "result_cut"

_codes: AttemptVar[set[str]] = AttemptVar("distcron_caveats")


class Caveats:
    """A context manager that collects the caveats of the job that runs in its block."""

    def __init__(self, run_id: int) -> None:
        self._codes: set[str] = set()
        self._write_lock = WriteLockUse(run_id)

    def __enter__(self) -> Caveats:
        self._token = _codes.set(self._codes)
        self._write_lock.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._write_lock.stop()
        _codes.reset(self._token)

    def added_to(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Return the outcome fields of the ended job with its caveats, and write its last notes."""
        if note := self._write_lock.note():
            write(note)
        return fields | {"caveats": tuple(sorted(self._codes))} if self._codes else fields


def note_cut_result(note: str) -> None:
    write(f"[{note}]\n")
    _add(RESULT_CUT)


def _note_lost_lock(**_kwargs: object) -> None:
    _add(LOCK_LOST)


def _add(code: str) -> None:
    if (codes := _codes.get()) is not None:
        codes.add(code)


lock_lost.connect(_note_lost_lock)
