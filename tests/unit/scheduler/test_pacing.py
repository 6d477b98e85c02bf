"""How many of a worker's eight threads get a job, in simulated time."""

import itertools
import queue
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from distcron_app.clock import Clock
from distcron_app.scheduler.workers import pacing
from distcron_app.scheduler.workers.pacing import BusyTime, PacedQueue
from tests.clock import ManualClock
from tests.integration.scheduler.pools import assignment
from tests.services import wait_for

THREADS = 8
HOLD = pacing.HOLD_SECONDS * 1.001


class Worker:
    def __init__(self):
        self.clock, self.busy, self.running = ManualClock(), 0.0, []
        self.queue = PacedQueue(THREADS, self.clock, lambda _threads: self.busy)
        self._ids = itertools.count(1)

    def add(self, job, count):
        for _ in range(count):
            self.queue.put(assignment(next(self._ids), job))

    def start(self):
        """Give jobs to free threads, and return how many are running."""
        while len(self.running) < THREADS and self.queue._may_start():
            self.running.append(self.queue.get())
        return len(self.running)

    def finish(self, seconds):
        ended, self.running = self.running, []
        return [self.queue.finish(each, seconds) for each in ended]

    def work(self, rounds, seconds, share):
        """Execute rounds of runs that keep the process busy for this share of their time."""
        for _ in range(rounds):
            self.start()
            self.clock.seconds += seconds
            self.busy += seconds * share
            self.finish(seconds)


@pytest.fixture
def worker():
    """A worker that has been busy with a short job, and has more runs of it waiting."""
    worker = Worker()
    worker.add("short", 2000)
    worker.work(100, 0.002, share=1)
    return worker


def drop_waiting(worker):
    with pytest.raises(queue.Empty):
        while True:
            worker.queue.get_nowait()


def test_short_jobs_of_a_busy_process_run_one_at_a_time(worker):
    assert worker.start() == 1


def test_their_duration_is_reported_as_if_all_threads_had_run(worker):
    worker.start()
    assert worker.finish(0.002) == [0.016]


def test_unknown_and_slow_jobs_get_every_thread_at_once(worker):
    drop_waiting(worker)
    worker.add("slow", 2 * THREADS)
    assert worker.start() == THREADS
    assert worker.finish(0.2) == [0.2] * THREADS
    assert worker.start() == THREADS


def test_running_slow_jobs_do_not_hold_up_a_short_one(worker):
    drop_waiting(worker)
    worker.add("slow", 3)
    worker.add("short", 3)
    assert worker.start() == 4


def test_a_slow_job_does_not_wait_behind_short_runs_that_are_held(worker):
    drop_waiting(worker)
    worker.add("short", 4)
    assert worker.start() == 1
    worker.add("slow", 1)
    worker.add("short", 4)
    assert worker.start() == 5


@pytest.mark.parametrize("share", [0, 1], ids=["waiting", "computing"])
def test_a_short_job_that_turns_slow_holds_the_others_only_briefly(worker, share):
    assert worker.start() == 1
    worker.clock.seconds += HOLD
    worker.busy += HOLD * share
    assert worker.start() == THREADS


def test_short_jobs_that_mostly_wait_get_more_threads(worker):
    worker.work(8, 0.006, share=0.05)
    assert worker.start() == THREADS


def test_a_pause_between_bursts_does_not_count_as_waiting(worker):
    drop_waiting(worker)
    worker.clock.seconds += 60
    worker.add("short", 100)
    worker.work(1, 0.002, share=1)
    assert worker.start() == 1


def test_a_stop_is_not_held_up(worker):
    worker.start()
    drop_waiting(worker)
    worker.queue.put(None)
    assert worker.queue.get() is None


@pytest.mark.parametrize("hold_seconds", [0.0001, 0.02])
def test_real_threads_take_each_run_once_even_if_runs_wait_for_each_other(
    monkeypatch, hold_seconds
):
    monkeypatch.setattr(pacing, "HOLD_SECONDS", hold_seconds)
    always_busy = itertools.count(step=1000)
    work = PacedQueue(THREADS, Clock(), lambda _threads: next(always_busy))
    work._limit, together = 1, threading.Barrier(THREADS, timeout=60)

    def serve():
        taken = []
        while item := work.get():
            if item.run_id % 200 >= 200 - THREADS:
                together.wait()
            taken.append(item.run_id)
            work.finish(item, 0.001)
        work.put(None)
        return taken

    with ThreadPoolExecutor(THREADS) as threads:
        results = [threads.submit(serve) for _ in range(THREADS)]
        for run_id in range(1000):
            work.put(assignment(run_id))
        work.put(None)
        assert sorted(pk for each in results for pk in each.result(60)) == list(range(1000))


def test_waiting_threads_start_a_batch_whose_first_run_never_ends():
    work = PacedQueue(3, Clock(), lambda _threads: 0)
    work.finish(assignment(0), 0.001)
    work._limit = 1
    with ThreadPoolExecutor(3) as threads:
        taken = [threads.submit(work.get) for _ in range(3)]
        wait_for(lambda: len(work._changed._waiters) == 3, what="the threads to wait")
        with work._changed:  # as one batch, which no thread interrupts
            work._items += [assignment(run_id) for run_id in (1, 2, 3)]
            work._changed.notify()
        try:
            assert {each.result(60).run_id for each in taken} == {1, 2, 3}
        finally:
            for _ in taken:
                work.put(None)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports it")
def test_busy_time_is_that_of_the_named_threads_alone():
    busy_time = BusyTime()
    assert busy_time([]) == 0
    own = busy_time([threading.get_native_id()])
    assert 0 < own == busy_time([0])
