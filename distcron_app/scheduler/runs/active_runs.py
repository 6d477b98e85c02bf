"""In-memory state of the runs that a process has claimed and not yet finished."""

import dataclasses
from collections.abc import Iterable, Iterator, KeysView, Sequence

from distcron_app import lifecycle
from distcron_app.lifecycle import ClaimedRun
from distcron_app.models import Run


@dataclasses.dataclass(slots=True)
class ActiveRun:
    """One claimed run."""

    claim: ClaimedRun
    # True while the start has been sent to the database and its commit is unconfirmed.
    is_starting: bool = False
    # The monotonic time at which the run was first sent to a worker. It may be sent again, because
    # a worker can return a run that it has not started.
    submitted_at: float | None = None
    # How many workers have died with this run before they began it.
    dead_worker_count: int = 0
    duration_seconds: float = 0.0
    # The latest request to stop the job.
    stop_reason: str = ""
    stop_cause: str = ""
    is_cancelled: bool = False
    # True while the job is still executing after its timeout.
    is_overdue: bool = False
    # Flags that have yet to be written to the run's row.
    unsaved_lease_loss: str = ""
    unsaved_timeout: bool = False
    # The state in which this process's own recovery left the run.
    recovered_state: str = ""


class ActiveRuns:
    """The active runs by id. Only ``claims`` may be called from another thread."""

    def __init__(self) -> None:
        self._runs: dict[int, ActiveRun] = {}

    def __len__(self) -> int:
        return len(self._runs)

    def __contains__(self, run_id: object) -> bool:
        return run_id in self._runs

    def __iter__(self) -> Iterator[ActiveRun]:
        return iter(self._runs.values())

    def __getitem__(self, run_id: int) -> ActiveRun:
        return self._runs[run_id]

    @property
    def ids(self) -> KeysView[int]:
        return self._runs.keys()

    def claims(self, run_ids: Iterable[int] | None = None) -> list[ClaimedRun]:
        """Return the claims of those ``run_ids`` that are still active; by default, all claims."""
        wanted = list(self._runs) if run_ids is None else run_ids
        return [run.claim for run in map(self._runs.get, wanted) if run is not None]

    def tokens(self, run_ids: Iterable[int]) -> dict[int, tuple[int, str]]:
        """Return the fencing token and owner token of each run that is still active."""
        return {run.run_id: (run.fencing_token, run.owner_token) for run in self.claims(run_ids)}

    def add(self, claims: Iterable[ClaimedRun]) -> None:
        for claim in claims:
            self._runs[claim.run_id] = ActiveRun(claim)

    def remove(self, run_ids: Iterable[int]) -> None:
        for run_id in run_ids:
            self._runs.pop(run_id, None)

    def set_starting(self, claims: Iterable[ClaimedRun], is_starting: bool) -> None:
        for claim in claims:
            self._runs[claim.run_id].is_starting = is_starting

    def mark_submitted(self, claims: Iterable[ClaimedRun], now: float) -> list[ClaimedRun]:
        """Record that the runs go to a worker; return those for which it is the first time."""
        first_time = []
        for claim in claims:
            run = self._runs[claim.run_id]
            if run.submitted_at is None:
                run.submitted_at = now
                first_time.append(claim)
        return first_time

    def mark_returned(self, run_id: int) -> ClaimedRun:
        """Record that a run whose start is committed has to wait for a worker again.

        Return its claim, updated so that the start is not committed a second time.
        """
        run = self._runs[run_id]
        run.claim = run.claim._replace(state=Run.State.RUNNING, attempt=run.claim.attempt_number)
        return run.claim

    def mark_ended(self, run_id: int, seconds: float, now: float) -> ClaimedRun | None:
        """Record the job's duration; return the run's claim, or None if it is no longer active.

        ``seconds`` is 0 if the worker was killed before it could report a duration.
        """
        run = self._runs.get(run_id)
        if run is None:
            return None
        run.is_overdue = False
        run.duration_seconds = seconds or now - (run.submitted_at or now)
        return run.claim

    def save_flags(self, run_ids: Sequence[int]) -> None:
        """Write lost leases and timeouts to the rows. After a DatabaseError they stay unsaved."""
        runs = {run_id: self._runs[run_id] for run_id in run_ids}
        if lost := {
            pk: run.unsaved_lease_loss for pk, run in runs.items() if run.unsaved_lease_loss
        }:
            lifecycle.record_lease_lost(lost, self.tokens(lost))
        if timed_out := [pk for pk, run in runs.items() if run.unsaved_timeout]:
            lifecycle.record_timeout_exceeded(self.tokens(timed_out))
        for run in runs.values():
            run.unsaved_lease_loss, run.unsaved_timeout = "", False
