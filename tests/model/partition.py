"""A timed model of ``partition_guard.py``: node A executes a job, node B may recover it.

The claim model lets a lease end at any moment. This guarantee depends on a job being stopped
before its lease ends, so here time advances in ticks, in each of which A renews what it can.
"""

import dataclasses
from typing import NamedTuple

from tests.model.explorer import Step

LEASE = 4
SEEN = LEASE + 1
OVERLAP = "a job runs beside its successor"
NEEDLESS_STOP = "a job is stopped although Redis was never unreachable"


class State(NamedTuple):
    faults: int
    down: frozenset[str] = frozenset()
    executing: bool = True
    run: str = "owned"  # or "orphaned", "settled"
    # Ticks left: of A's lease, of its liveness lock in Redis, and of that lock as A believes.
    lease: int = LEASE
    lock: int = 0
    believed_lock: int = 0
    # Ticks that B still waits; None before any doubt, SEEN while it sees the lock.
    patience: int | None = None
    stopped: bool = False
    lost_redis: bool = False
    redis_has_failed: bool = False


@dataclasses.dataclass(frozen=True)
class Partition:
    """``kinds`` are the faults that may happen; ``without`` names a guard that is removed."""

    kinds: frozenset[str]
    without: str = ""

    def steps(self, state):
        yield Step("time passes", False, self._tick(state))
        if state.executing:
            yield Step("the job ends", False, state._replace(executing=False))
        elif self._reaches(state, "A", "database"):
            yield Step("A records the outcome", False, state._replace(run="settled"))
        if self._reaches(state, "B", "database"):
            yield Step("B sweeps", False, self._sweep(state))
        for kind in sorted(state.down):
            yield Step(f"{kind} is back", False, state._replace(down=state.down - {kind}))
        possible = self.kinds - state.down - {"flapping"}
        if state.redis_has_failed and "flapping" not in self.kinds:
            possible -= {"Redis"}
        for kind in sorted(possible) if state.faults else ():
            change = {"lock": 0} if kind == "flush" else {"down": state.down | {kind}}
            change["redis_has_failed"] = state.redis_has_failed or kind == "Redis"
            yield Step(f"fault: {kind}", True, state._replace(faults=state.faults - 1, **change))

    def broken(self, state):
        if state.executing and state.run == "settled":
            return OVERLAP
        return NEEDLESS_STOP if state.stopped and not state.lost_redis else ""

    def _reaches(self, state, node, server):
        return state.down.isdisjoint({server, f"{node}-{server}", f"{node} frozen"})

    def _tick(self, state):
        counters = ("lease", "lock", "believed_lock")
        state = state._replace(**{name: max(0, getattr(state, name) - 1) for name in counters})
        if state.patience and state.patience != SEEN:
            state = state._replace(patience=state.patience - 1)
        if "A frozen" in state.down:
            return state
        if self._reaches(state, "A", "database"):
            if state.run == "orphaned" and self.without != "adoption":
                state = state._replace(run="owned", patience=None)
            return state._replace(lease=LEASE, lock=0, believed_lock=0)
        if not self._reaches(state, "A", "Redis"):
            state = state._replace(lost_redis=True)
        elif state.executing and self.without != "liveness lock":
            state = state._replace(lock=LEASE, believed_lock=LEASE)
        is_unprotected = max(state.lease, state.believed_lock) <= 1
        if state.executing and is_unprotected and self.without != "self-fencing":
            state = state._replace(executing=False, stopped=True)
        return state

    def _sweep(self, state):
        if state.run == "owned" and not state.lease:
            state = state._replace(run="orphaned")
        if state.run != "orphaned":
            return state
        can_read = self._reaches(state, "B", "Redis")
        if can_read and state.lock and self.without != "lock check":
            return state._replace(patience=SEEN)
        in_doubt = state.patience == SEEN or (state.patience is None and not can_read)
        if in_doubt and self.without != "waiting in doubt":
            return state._replace(patience=LEASE)
        return state if state.patience and not in_doubt else state._replace(run="settled")
