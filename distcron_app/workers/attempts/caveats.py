"""Caveats: things that went wrong in an attempt without changing its outcome.

Their codes are stored with the run, whose page then describes them.
"""

from typing import Any

from distcron_app.database.sqlite_turns import measured_runs
from distcron_app.jobs.context import JobContext, current_context
from distcron_app.runtime.signals import job_wanted, lock_lost, lock_skipped
from distcron_app.workers.output.capture import write

LOCK_LOST = "lock_lost"
LOCK_SKIPPED = "lock_skipped"
RESULT_CUT = "result_cut"

_by_run: dict[int, Caveats] = {}


class Caveats:
    """A context manager that collects the caveats of the job that runs in its block.

    Defaults are class attributes because most runs never change them.
    """

    codes: frozenset[str] = frozenset()

    def __init__(self, run_id: int) -> None:
        self._run_id = run_id

    def __enter__(self) -> Caveats:
        _by_run[self._run_id], measured_runs[self._run_id] = self, None
        return self

    def __exit__(self, *_: object) -> None:
        _by_run.pop(self._run_id, None)
        measured_runs.pop(self._run_id, None)

    def added_to(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Return the outcome fields of the ended job with its caveats."""
        return fields | {"caveats": tuple(sorted(self.codes))} if self.codes else fields


def note_cut_result(note: str) -> None:
    write(f"[{note}]\n")
    _add(RESULT_CUT)


def _note_lost_lock(**_kwargs: object) -> None:
    _add(LOCK_LOST)


def _note_skipped_lock(**_kwargs: object) -> None:
    # A skip is normal, but a retry may be skipped only because its own killed attempt has the lock.
    if (context := current_context()) and context.attempt > 1:
        _add(LOCK_SKIPPED)


def _current_job(**_kwargs: object) -> JobContext | None:
    return current_context()


def _add(code: str) -> None:
    if (context := current_context()) and (caveats := _by_run.get(context.run_id)):
        caveats.codes |= {code}


lock_lost.connect(_note_lost_lock)
lock_skipped.connect(_note_skipped_lock)
job_wanted.connect(_current_job)
