"""Which histories of a worker's memory count as growth."""

from types import SimpleNamespace

import pytest

from distcron_app.workers.events import Growing
from distcron_app.workers.node_side import handle


@pytest.fixture
def play(monkeypatch):
    def play(ends, running=None):
        """Return the monitor and its events, given the job and the size at the end of each run."""
        sizes = iter([100, *(size for _job, size in ends)])
        monkeypatch.setattr(handle, "resident_mb", lambda pid: next(sizes))
        monitor = handle.GrowthMonitor(7)
        steps = [monitor.note_end(end[0], running or {}, 60 * n) for n, end in enumerate(ends)]
        return monitor, [event for step in steps for event in step]

    return play


def test_growth_is_reported_once_with_its_job(play):
    sizes = [400, 700, 1000, 1300]
    monitor, events = play([(job, size) for size in sizes for job in ("leak", "tick")])
    assert events == [Growing(7, 900, ("leak",))]
    assert monitor.event() == Growing(7, 1200, ("leak",))


def test_a_slow_leak_is_reported(play):
    assert play([("leak", size) for size in range(100, 700)])[1] == [Growing(7, 500, ("leak",))]


@pytest.mark.parametrize(
    "sizes",
    [[1500, 3000, 3030, 3060, 3090], [900, 110, 900, 120, 900], [200, 300, 400, 500]],
    ids=["cached model", "temporary use", "small"],
)
def test_other_histories_are_not_reported(play, sizes):
    assert play([("job", size) for size in sizes])[1] == []


def test_the_growth_of_one_long_run_is_not_reported(play):
    ticks = [("tick", size) for size in (400, 700, 1000, 1300)]
    assert play(ticks, running={1: SimpleNamespace(job="import")})[1] == []


def test_the_warning_ends_when_the_memory_is_returned(play):
    monitor, events = play([("leak", size) for size in (400, 700, 1000, 150)])
    assert (len(events), monitor.event()) == (1, None)
