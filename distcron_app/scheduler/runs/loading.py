"""Supervise runs on a node whose workers are spawned, and may take long to load the project.

A run with a slot first reserves a worker. It stays ``claimed`` until that worker is ready, so a
crash or a drain returns it to the queue like any other run that waits.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from distcron_app.jobs.execution.runner import Assignment
from distcron_app.lifecycle import ClaimedRun
from distcron_app.models import Run
from distcron_app.scheduler.claiming.slots import Slots
from distcron_app.scheduler.runs.assignments import build_assignment
from distcron_app.scheduler.runs.supervisor import RunSupervisor


class SpawningSupervisor(RunSupervisor):
    @property
    def loading(self) -> list[ClaimedRun]:
        return self._runs.claims(self._pool.reserved_runs)

    def _fill_slots(self) -> None:
        """Reserve workers for the runs that have a slot, and start those whose worker is ready."""
        for slots in self.all_slots:
            if taken := self._take(slots):
                self._reserve(taken, slots)
        self.requeue([run for run in self.loading if self._has_lost_lock(run)])
        ready = self._runs.claims(self._pool.ready_runs)
        lanes: dict[Slots, list[ClaimedRun]] = {slots: [] for slots in self.all_slots}
        for run in ready:
            lanes[self._slots_of(run.run_id)].append(run)
        for slots, runs in lanes.items():
            try:
                self._start(runs, slots)
            finally:
                # Release the workers of the runs that did not begin: their start was refused, is
                # uncertain or was confirmed too late.
                self._withdraw({run.run_id for run in runs})
        # A run can be marked as running and then lose its reserved worker before its job begins.
        # Return such runs to the queue.
        self.requeue([run for run in self.loading if run.state == Run.State.RUNNING])

    def drop_waiting(self, run_ids: Collection[int]) -> list[int]:
        dropped = super().drop_waiting(run_ids)
        self._withdraw(dropped)
        return dropped

    def _reserve(self, runs: Sequence[ClaimedRun], slots: Slots) -> None:
        now = self._session.heartbeat.database_time()
        assignments = [build_assignment(run, "", *run.seconds_allowed(now)) for run in runs]
        slots.occupy(runs)
        self._pool.reserve(self._isolated(assignments, slots), on_loop=slots is self.loop_slots)
        self._session.resend_stops([run.run_id for run in runs])

    def _has_lost_lock(self, run: ClaimedRun) -> bool:
        return self._runs[run.run_id].stop_reason == Run.Reason.LEASE_LOST

    def _hand_over(self, assignments: Iterable[Assignment], slots: Slots) -> None:
        self.handle_events(self._pool.begin(list(assignments)))

    def _withdraw(self, run_ids: Collection[int]) -> None:
        withdrawn = self._pool.withdraw(run_ids)
        for slots in self.all_slots:
            slots.release(withdrawn)
