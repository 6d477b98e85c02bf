"""Workers throttle progress reports and send none after a run ends."""

import threading
from datetime import UTC, datetime
from typing import Any

import pytest

from distcron_app import JobContext
from distcron_app.workers.progress import ProgressReporter
from tests.clock import ManualClock


class Bench:
    """A progress reporter for one run, whose output the test writes."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.sent: list[list[Any]] = []
        self.reporter = ProgressReporter(self.sent.append, clock=self.clock)
        self.text = ""
        self.context = JobContext(
            run_id=7,
            schedule_id=3,
            schedule_key="nightly",
            job="billing.nightly",
            scheduled_at=datetime(2026, 1, 31, 1, 0, tzinfo=UTC),
            attempt=1,
            fencing_token=12,
            on_checkpoint=lambda data: self.reporter.checkpoint(7, data),
        )
        self.context.attach_output(lambda: self.text, lambda: len(self.text), print)
        self.reporter.begin(self.context)

    def sent_after(self, seconds: float) -> list[list[Any]]:
        """Advance the clock and return the reports that are sent."""
        self.clock.seconds += seconds
        self.sent.clear()
        self.reporter.poll()
        return list(self.sent)


@pytest.fixture
def bench() -> Bench:
    return Bench()


def test_output_is_sent_after_one_second_and_only_if_changed(bench: Bench) -> None:
    bench.text = "page 1\n"
    assert bench.sent_after(0.5) == []
    assert bench.sent_after(0.5) == [["output", 7, "page 1\n"]]
    assert bench.sent_after(5) == []
    bench.text += "page 2\n"
    assert bench.sent_after(0.25) == [["output", 7, "page 1\npage 2\n"]]
    bench.text += "page 3\n"
    assert bench.sent_after(0.75) == []
    assert bench.sent_after(0.25) == [["output", 7, "page 1\npage 2\npage 3\n"]]


def test_a_long_output_is_sent_less_often(bench: Bench) -> None:
    bench.text = "x" * 262_000
    assert len(bench.sent_after(1)) == 1
    sent = 0
    for _ in range(40):
        bench.text += "."
        sent += len(bench.sent_after(1))
    assert sent == 10


def test_first_checkpoint_is_sent_immediately_and_later_ones_are_coalesced(bench: Bench) -> None:
    for page in range(1000):
        bench.context.checkpoint({"page": page})
    assert bench.sent == [["checkpoint", 7, {"page": 0}]]
    assert bench.sent_after(0.25) == [["checkpoint", 7, {"page": 999}]]
    assert bench.sent_after(5) == []


def test_pending_checkpoint_is_sent_when_the_job_ends(bench: Bench) -> None:
    bench.context.checkpoint(1)
    bench.context.checkpoint(None)
    bench.reporter.end(7)
    assert bench.sent == [["checkpoint", 7, 1], ["checkpoint", 7, None]]


def test_nothing_is_sent_after_the_end(bench: Bench) -> None:
    bench.reporter.end(7)
    bench.text = "late\n"
    bench.context.checkpoint(2)
    assert bench.sent_after(5) == []


def test_a_job_that_ends_while_its_output_is_read_sends_none(bench: Bench) -> None:
    def read() -> str:
        bench.reporter.end(7)
        return "late\n"

    bench.context.attach_output(read, lambda: 5, print)
    assert bench.sent_after(5) == []


def test_reporter_sleeps_while_no_job_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("distcron_app.workers.progress._POLL_SECONDS", 0.01)
    looked = threading.Event()
    reporter = ProgressReporter(lambda _message: None)
    monkeypatch.setattr(reporter, "poll", looked.set)
    threading.Thread(target=reporter.watch, daemon=True).start()
    assert looked.wait(0.1) is False
