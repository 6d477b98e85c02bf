"""A node's slots: which claimed runs may take one, and how many more runs may be claimed."""

import bisect
import dataclasses
from collections.abc import Collection, Iterable, Sequence

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.jobs.workloads import SCHEDULES, Workload
from distcron_app.lifecycle import ClaimedRun
from distcron_app.scheduler.claiming.succession import Succession
from distcron_app.workers.node_side.fresh_pool import FreshPool
from distcron_app.workers.node_side.pool import ProcessPool

# Besides filling its slots, a node claims as many runs as it can execute in this time, at its
# recent rate.
CLAIM_AHEAD_SECONDS = 0.5
# A lane's jobs count as short if its slots together end at least one in this time.
SHORT_SECONDS = 0.05
# If no job ends for this long, the runs that wait for a slot return to the shared queue.
REQUEUE_SECONDS = 2.0
MAX_CLAIM_SECONDS = 0.5
# The smallest claim whose duration is used to estimate the time per claimed run. Smaller claims are
# dominated by the fixed cost of the statement. Until a claim of this size has been measured, the
# estimate is INITIAL_CLAIM_SECONDS, which is the time on SQLite.
MIN_SAMPLE_SIZE = 32
INITIAL_CLAIM_SECONDS = 0.001


class Slots:
    """The local queue of claimed runs that wait for a worker. Not thread-safe.

    Reserved slots are available only to runs with at least ``RESERVED_PRIORITY``.
    """

    def __init__(
        self, config: Config, pool: ProcessPool, clock: Clock, workload: Workload = SCHEDULES
    ) -> None:
        self.workload = workload
        reserved = config.reserved_slots if workload.reserves_slots else 0
        config = dataclasses.replace(
            config, processes=workload.workers(config), reserved_slots=reserved
        )
        self._config = config
        self._pool = pool
        self.prefetch = PrefetchEstimator(clock, config)
        self.succession = Succession(clock, config.slots)
        # The claimed runs without a slot, by priority and then in order of arrival.
        self.waiting: list[ClaimedRun] = []
        # Runs in flight that may not use the reserved slots.
        self._ordinary: set[int] = set()
        self.ended_count = 0

    @property
    def in_flight(self) -> int:
        return self._pool.taken_slots(self.workload)

    @property
    def unstarted(self) -> list[ClaimedRun]:
        """Return the claimed runs that wait for a slot or for a place."""
        return self.waiting + self.succession.waiting

    @property
    def has_unstarted(self) -> bool:
        return bool(self.waiting) or self.succession.has_waiting

    def add(self, runs: Sequence[ClaimedRun]) -> None:
        self.waiting += runs
        self.waiting.sort(key=_order)

    def put_back(self, run: ClaimedRun) -> None:
        """Insert a run before the others of its priority, which arrived after it."""
        self._ordinary.discard(run.run_id)
        bisect.insort_left(self.waiting, run, key=_order)

    def drop(self, run_ids: Collection[int]) -> None:
        self.waiting = [run for run in self.waiting if run.run_id not in run_ids]
        self.succession.drop(run_ids)

    @property
    def can_start(self) -> bool:
        if not (self.waiting and self._room):
            return False
        return self._is_urgent(self.waiting[0]) or self._ordinary_room > 0

    def take(self) -> list[ClaimedRun]:
        """Remove and return the runs that the workers can begin now."""
        if not self.can_start:
            return []
        free, room = self._room, self._ordinary_room
        count = 0
        # Stop at the first run that cannot start: none behind it has a higher priority.
        for run in self.waiting[:free]:
            if not self._is_urgent(run):
                if room <= 0:
                    break
                room -= 1
            count += 1
        taken, self.waiting = self.waiting[:count], self.waiting[count:]
        return taken

    def occupy(self, runs: Iterable[ClaimedRun]) -> None:
        self._ordinary.update([run.run_id for run in runs if not self._is_urgent(run)])

    def release(self, run_ids: Iterable[int]) -> None:
        self._ordinary.difference_update(run_ids)

    def record_run(self, seconds: float) -> None:
        self.ended_count += 1
        self.prefetch.record_run(seconds)

    def capacity(self) -> tuple[int, int]:
        """Return how many runs may be claimed, and how many more of the reserved priority."""
        taken = len(self.waiting) + self.in_flight
        ahead = min(self._ahead(CLAIM_AHEAD_SECONDS), self.prefetch.max_claim_size)
        # Claim one run even without memory for it, so that it gets the next free worker.
        usable = max(1, self._usable)
        free = max(0, usable + ahead - taken)
        urgent = self.in_flight - len(self._ordinary)
        urgent += sum(map(self._is_urgent, self.waiting))
        capacity = max(0, free - max(0, min(self._config.reserved_slots, usable - 1) - urgent))
        return capacity, free - capacity

    @property
    def lacks_memory(self) -> bool:
        """Return True if slots are free, but the node can start no worker for any of them."""
        is_used = bool(self.in_flight or self.waiting)
        return is_used and self._usable == self.in_flight < self._config.slots

    @property
    def is_saturated(self) -> bool:
        """Return True while there is claimed work for every slot."""
        return len(self.waiting) >= self._config.slots + 2 * self._ahead(SHORT_SECONDS)

    @property
    def has_short_jobs(self) -> bool:
        """Return True if jobs are so short that polls would take much of the node's time."""
        return self._ahead(SHORT_SECONDS) > 0

    @property
    def is_blocked(self) -> bool:
        """Return True if claimed runs wait behind slow jobs, while other nodes may be free."""
        is_stuck = self.prefetch.quiet_seconds > REQUEUE_SECONDS
        return bool(is_stuck and self.waiting and not self.can_start)

    @property
    def is_loading(self) -> bool:
        """Return True if due runs may have to wait because workers are loading the project."""
        return False

    def _is_urgent(self, run: ClaimedRun) -> bool:
        """Return True for a run that may use the reserved slots."""
        return run.schedule.priority >= self._config.reserved_priority

    @property
    def _usable(self) -> int:
        """Return the number of slots, without those for whose workers there is no memory."""
        return self._config.slots - self._pool.slots_without_memory(
            self.workload, self._config.slots - self.in_flight
        )

    @property
    def _ordinary_room(self) -> int:
        """Return how many more runs below the reserved priority may take a slot."""
        return self._config.slots - self._config.reserved_slots - len(self._ordinary)

    @property
    def _room(self) -> int:
        """Return the number of free slots.

        No run is sent to a worker in advance: it would be stored as running, and lost in a crash.
        """
        return self._pool.room(self.workload)

    def _ahead(self, seconds: float) -> int:
        """Return how many extra runs the workers can execute in ``seconds``.

        Return 0 if the node has reserved slots, whose capacity such runs would use up.
        """
        return 0 if self._config.reserved_slots else self.prefetch.runs_within(seconds)


class LoopSlots(Slots):
    """The slots on the node's event loops. None is reserved."""

    def __init__(self, config: Config, pool: ProcessPool, clock: Clock) -> None:
        config = dataclasses.replace(
            config,
            processes=config.loop_workers,
            threads=config.async_concurrency,
            reserved_slots=0,
        )
        super().__init__(config, pool, clock)

    def holds(self, run_id: int) -> bool:
        return run_id in self._ordinary

    @property
    def in_flight(self) -> int:
        return len(self._ordinary)

    def capacity(self) -> tuple[int, int]:
        free, _reserved = super().capacity()
        return min(free, self._config.batch_size, self.prefetch.max_claim_size), 0

    def _is_urgent(self, run: ClaimedRun) -> bool:
        return False

    @property
    def _usable(self) -> int:
        return self._config.slots

    @property
    def _room(self) -> int:
        return max(0, self._config.slots - self.in_flight)


class FreshSlots(Slots):
    """The slots of a ``--fresh`` node, which starts a new process for each run.

    The node claims only the runs whose process can begin to load the project now.
    """

    _pool: FreshPool

    @property
    def is_loading(self) -> bool:
        return self._pool.is_loading and self.workload.has_times

    def capacity(self) -> tuple[int, int]:
        free, reserved = super().capacity()
        room = max(0, self._room - len(self.waiting))
        return min(free, room), min(reserved, max(0, room - free))


def _order(run: ClaimedRun) -> int:
    return -run.schedule.priority


class PrefetchEstimator:
    """Tracks the recent duration of runs and claims.

    An estimate exists after the first run, so a burst is claimed in a few batches.
    """

    _WINDOW = 20  # runs in the moving average

    def __init__(self, clock: Clock, config: Config) -> None:
        self._clock = clock
        self._slots = config.slots
        self._batch_size = config.batch_size
        self._count = 0
        self._average_seconds = 0.0
        self._claim_seconds = INITIAL_CLAIM_SECONDS
        self._ended_at = self._polled_at = clock.monotonic()

    def record_poll(self, *, is_busy: bool) -> None:
        """Record that all pending worker events have been handled."""
        self._polled_at = self._clock.monotonic()
        if not is_busy:
            self._ended_at = self._polled_at

    def record_run(self, seconds: float) -> None:
        self._ended_at = self._clock.monotonic()
        self._count = min(self._count + 1, self._WINDOW)
        self._average_seconds += (seconds - self._average_seconds) / self._count

    def record_claim(self, count: int, seconds: float) -> None:
        if count >= MIN_SAMPLE_SIZE:
            self._claim_seconds = seconds / count

    @property
    def max_claim_size(self) -> int:
        """Return how many runs can be claimed at once without a long transaction.

        A long transaction would leave this node's workers idle, and on SQLite it would block other
        nodes. The size stays large enough to be measured, so that the estimate recovers from one
        slow claim.
        """
        return max(MIN_SAMPLE_SIZE, int(MAX_CLAIM_SECONDS / max(self._claim_seconds, 1e-6)))

    @property
    def quiet_seconds(self) -> float:
        """Return how long jobs had been running without any ending, as of the last poll."""
        return self._polled_at - self._ended_at

    def runs_within(self, seconds: float) -> int:
        """Return how many runs the workers can execute in ``seconds``, at most one batch.

        The recent rate says nothing once jobs have stopped ending.
        """
        if not self._count or self.quiet_seconds > REQUEUE_SECONDS:
            return 0
        average = max(self._average_seconds, 1e-6)
        return min(self._batch_size, int(self._slots * seconds / average))
