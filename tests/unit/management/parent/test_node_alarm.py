"""When the parent of ``--with`` starts the sender of the node's alert."""

import json
import os

import pytest

from distcron_app.management.parent.alarm import AlarmPlan, NodeAlarm
from distcron_app.platforms.origin import Invocation
from tests.clock import ManualClock


class Harness:
    def __init__(self, directory, state):
        self._requests = directory / "requests"
        self._requests.touch()
        sender = Invocation(
            ["sh", "-c", "cat >>requests; echo >>requests"], {**os.environ}, directory
        )
        self.state, self.clock = state, ManualClock()
        plan = AlarmPlan(sender=sender, request={}, state_file=state.fileno())
        self.alarm = NodeAlarm(plan, self.clock, print)

    def after(self, seconds, node=None):
        """Poll after this time, and return the failure that each new sender was given."""
        self.clock.seconds += seconds
        self.alarm.poll(has_node=node is not None, is_node_ready=node == "ready")
        if self.alarm.sender:
            self.alarm.sender.process.wait()
        lines = self._requests.read_text().splitlines()
        self._requests.write_text("")
        failures = [json.loads(line)["failure"] for line in lines]
        return [failure["error"] if failure else "recovered" for failure in failures]


@pytest.fixture
def parent(tmp_path):
    with open(tmp_path / "state", "w+b", buffering=0) as state:
        yield Harness(tmp_path, state)


def test_the_last_error_is_sent_after_a_minute_and_between_two_attempts(parent):
    parent.alarm.note_failure(error="first", code=1)
    assert parent.after(59) == []
    assert parent.after(2, "loading") == []
    parent.alarm.note_failure(error="last", code=1)
    assert parent.after(1) == ["last"]
    assert parent.after(1) == []
    assert parent.after(300) == ["last"]


def test_a_node_that_crashes_as_soon_as_it_is_ready_keeps_failing(parent):
    for _attempt in range(7):
        parent.alarm.note_failure(error="crash", code=1)
        assert parent.after(0, "ready") + parent.after(9, "ready") == []
    parent.alarm.note_failure(error="crash", code=1)
    assert parent.after(0) == ["crash"]


def test_a_working_node_starts_the_minute_again(parent):
    parent.alarm.note_failure(error="crash", code=1)
    assert parent.after(1, "ready") + parent.after(100, "ready") == []
    parent.alarm.note_failure(error="crash", code=1)
    assert parent.after(59) == []


def test_an_open_alert_is_closed_by_a_working_node_until_that_succeeds(parent):
    parent.state.write(b"open")
    assert parent.after(100, "loading") + parent.after(1, "ready") == []
    assert parent.after(10, "ready") == ["recovered"]
    assert parent.after(30, "ready") == ["recovered"]
    parent.state.truncate(0)
    assert parent.after(300, "ready") == []


def test_a_node_that_was_stopped_on_purpose_is_not_reported(parent):
    parent.alarm.note_failure(error="crash", code=1)
    parent.alarm.note_drain()
    assert parent.after(3600) == []
