"""How many claimed runs a node starts at once."""

from types import SimpleNamespace

import pytest

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.scheduler.claiming.slots import Slots
from tests.clock import OffsetClock

CONFIG = Config(processes=2, threads=5)


class Pool:
    def __init__(self, taken):
        self.taken = taken

    def taken_slots(self, workload):
        return self.taken

    def slots_without_memory(self, workload, free):
        return 0

    def room(self, workload):
        return CONFIG.slots - self.taken


@pytest.mark.parametrize("job_seconds", [0.0001, 60])
@pytest.mark.parametrize(("taken", "waiting", "started"), [(10, 100, 0), (3, 100, 7), (3, 2, 2)])
def test_only_runs_with_a_free_slot_are_started(job_seconds, taken, waiting, started):
    slots = Slots(CONFIG, Pool(taken), Clock())
    slots.record_run(job_seconds)
    schedule = SimpleNamespace(priority=0)
    slots.add([SimpleNamespace(run_id=number, schedule=schedule) for number in range(waiting)])
    assert len(slots.take()) == started


def test_a_node_whose_slots_hang_after_short_jobs_claims_nothing():
    clock = OffsetClock()
    slots = Slots(CONFIG, Pool(CONFIG.slots), clock)
    slots.record_run(0.001)
    assert slots.capacity()[0] > 0
    clock.ahead += 3
    slots.prefetch.record_poll(is_busy=True)
    assert slots.capacity() == (0, 0)


def test_reserved_slots_do_not_take_the_only_one_for_which_there_is_memory():
    pool = Pool(0)
    pool.slots_without_memory = lambda workload, free: free - 1
    assert Slots(Config(reserved_slots=2), pool, Clock()).capacity() == (1, 0)
