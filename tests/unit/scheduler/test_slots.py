"""How many claimed runs a node starts at once."""

from types import SimpleNamespace

import pytest

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.scheduler.claiming.slots import PrefetchEstimator, Slots

CONFIG = Config(processes=2, threads=5)


class Pool:
    def __init__(self, taken_slots):
        self.taken_slots = taken_slots

    def room(self, ahead, *, for_tasks=False):
        return max(0, CONFIG.slots + ahead - self.taken_slots)


# Jobs of 1/64 s give the ten threads a backlog of up to 32 runs.
@pytest.mark.parametrize(
    ("job_seconds", "taken", "waiting", "started"),
    [
        pytest.param(1 / 64, 27, 100, 0, id="waits while the backlog is large"),
        pytest.param(1 / 64, 26, 100, 16, id="refills a half-empty backlog"),
        pytest.param(1 / 64, 40, 2, 2, id="starts the last runs if they fit"),
        pytest.param(1 / 64, 9, 100, 33, id="never leaves a thread idle"),
        pytest.param(60, 9, 100, 1, id="starts slow jobs one by one"),
    ],
)
def test_starts_are_batched_only_while_workers_have_a_backlog(job_seconds, taken, waiting, started):
    slots = Slots(CONFIG, Pool(taken), PrefetchEstimator(Clock(), CONFIG))
    slots.record_run(job_seconds)
    schedule = SimpleNamespace(priority=0)
    slots.add([SimpleNamespace(run_id=number, schedule=schedule) for number in range(waiting)])
    assert len(slots.take()) == started
