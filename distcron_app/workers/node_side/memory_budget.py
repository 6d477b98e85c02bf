"""Count the further worker processes that fit into the host's and the container's memory."""

import contextlib
import math
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

lazy import psutil

from distcron_app.clock import Clock
from distcron_app.workers.attempts.memory import MB, resident_mb

# A forked worker shares the node's memory, and copies about this share of it in its first runs.
_FORK_SHARE = 0.25
# How long a reading is used, and how long a ready worker takes to show in one.
_SETTLE_SECONDS = 1.0
_MEMBERSHIP, _CGROUPS = Path("/proc/self/cgroup"), Path("/sys/fs/cgroup")
# By the controller's name in _MEMBERSHIP, which is empty in version 2 of control groups: the files
# with the limit and the usage, and the prefix of the statistics that include subgroups.
_CGROUP_FILES = {
    "": ("memory.max", "memory.current", ""),
    "memory": ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
}


class MemoryBudget:
    """Estimates a worker's memory from the node's, which has loaded the same project."""

    def __init__(self, clock: Clock, *, is_spawning: bool) -> None:
        self._clock = clock
        self.process_mb = (resident_mb(os.getpid()) or 1) * (1 if is_spawning else _FORK_SHARE)
        self._available_mb, self._read_at = 0.0, -math.inf

    def room(self, ready_times: Iterable[float]) -> int:
        """Return how many more workers fit, given when the present ones became ready."""
        if (now := self._clock.monotonic()) >= self._read_at + _SETTLE_SECONDS:
            self._available_mb, self._read_at = available_mb(), now
        unseen = sum(at > self._read_at - _SETTLE_SECONDS for at in ready_times)
        return max(0, int(self._available_mb / self.process_mb) - unseen)


def available_mb() -> float:
    """Return the memory that new processes can get without swapping or an out-of-memory kill."""
    return float(min([psutil.virtual_memory().available, *_cgroup_headroom()]) / MB)


def _cgroup_headroom() -> Iterator[int]:
    """Yield the bytes left below the limit of this process's control group and those above it."""
    with contextlib.suppress(OSError):
        for line in _MEMBERSHIP.read_text().splitlines():
            _number, controller, path = line.split(":", 2)
            if controller in _CGROUP_FILES:
                group = Path(path.lstrip("/"))
                for each in (group, *group.parents):
                    # A group may have no limit, or be hidden by the container.
                    with contextlib.suppress(OSError, ValueError):
                        yield _headroom(_CGROUPS / controller / each, *_CGROUP_FILES[controller])


def _headroom(group: Path, limit: str, usage: str, prefix: str) -> int:
    unused = int((group / limit).read_text()) - int((group / usage).read_text())
    statistics = dict(map(str.split, (group / "memory.stat").read_text().splitlines()))
    # The usage includes cached files, which the kernel drops before it kills a process.
    cached = (statistics.get(prefix + name, 0) for name in ("active_file", "inactive_file"))
    return unused + sum(map(int, cached))
