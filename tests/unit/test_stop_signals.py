"""A stop request that arrives twice counts once."""

import signal

import pytest

from distcron_app.clock import Clock
from distcron_app.management.cli.output.progress import defer_interrupt
from distcron_app.platforms.stop_signals import StopCounter


@pytest.fixture
def set_time(monkeypatch):
    return lambda seconds: monkeypatch.setattr(Clock, "monotonic", lambda _: seconds)


@pytest.mark.parametrize(
    ("times", "counted"),
    [
        ([0, 0.005, 0.2], [0]),
        ([0, 0.2, 1, 1.2], [0, 1]),
        ([0, 0.3, 0.6], [0, 0.6]),  # Ctrl-C, pressed again and again
    ],
)
def test_signals_that_count(set_time, times, counted):
    requests = StopCounter()
    for at in times:
        set_time(at)
        assert requests.add_signal() == (at in counted)
    assert requests.count == len(counted)


def test_only_a_later_ctrl_c_interrupts_a_step(set_time):
    survived = []

    def step():
        with defer_interrupt() as stopped:
            for at in (0, 0.2, 1):
                set_time(at)
                signal.raise_signal(signal.SIGINT)
                survived.append((at, stopped.is_set()))

    with pytest.raises(KeyboardInterrupt):
        step()
    assert survived == [(0, True), (0.2, True)]


def test_a_repeat_after_the_step_does_not_interrupt_its_report(set_time, monkeypatch):
    waits = []

    def wait(_clock, _event, seconds):
        signal.raise_signal(signal.SIGINT)
        waits.append(seconds)

    monkeypatch.setattr(Clock, "wait", wait)
    set_time(0)
    with defer_interrupt():
        signal.raise_signal(signal.SIGINT)
    assert waits == [0.5]
