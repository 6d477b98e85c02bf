"""``schedulerctl doctor`` during and after a deploy."""

from __future__ import annotations

from typing import Any

import pytest

from distcron_app.checks.doctor.waiting import wait_for_nodes
from distcron_app.clock import Clock
from tests.factories import make_node, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


def findings(code: str, *words: str) -> list[dict[str, Any]]:
    found = ctl("doctor", "--json", *words).data["findings"]
    return [each for each in found if each["code"].startswith(code) and each["level"] != "ok"]


class SteppingClock(Clock):
    """Each wait takes the next step, and fails if none is left."""

    def __init__(self, *steps: Any) -> None:
        self.steps = list(steps)

    def wait(self, *args: Any) -> bool:
        self.steps.pop(0)()
        return False


def test_the_wait_ends_when_each_queue_has_a_new_node() -> None:
    make_schedule(queue="reports")
    make_node("old", state="draining")
    clock = SteppingClock(
        lambda: make_node("a", queues=["default"]), lambda: make_node("b", queues=["reports"])
    )

    assert wait_for_nodes(600, clock, lambda: None) == []
    assert clock.steps == []


@pytest.mark.parametrize(
    ("node", "code"),
    [
        ({"state": "left"}, "nodes.alive"),
        ({"state": "draining"}, "nodes.ready"),
        ({"environment": "staging"}, "nodes.ready"),
    ],
)
def test_a_wait_without_a_new_node_is_one_problem(node: dict[str, Any], code: str) -> None:
    make_node(**node)

    found = findings("nodes.", "--wait", "0.01")

    assert [(each["code"], each["level"]) for each in found] == [(code, "problem")]


def test_wait_needs_no_value_and_wide_keeps_its_abbreviation() -> None:
    make_node()

    assert findings("nodes.", "--wait", "--w") == []
