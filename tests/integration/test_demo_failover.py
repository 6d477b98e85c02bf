"""The demo's scripted failure."""

from __future__ import annotations

from datetime import timedelta

import pytest

from distcron_app.database.instants import database_now
from project.demo.failover import Failover
from project.demo.schedules import SLOW_REPORT
from tests.factories import make_node, make_past_run, make_schedule


@pytest.mark.django_db
@pytest.mark.parametrize(("attempt", "victims"), [(1, ["node-a"]), (2, [])])
def test_demo_kills_only_a_first_attempt(attempt: int, victims: list[str]) -> None:
    make_past_run(make_schedule(SLOW_REPORT), "running", node=make_node("node-a"), attempt=attempt)
    killed: list[str] = []
    now = database_now()
    Failover(write=print, kill=killed.append, restart=print).advance(now, now + timedelta(hours=1))
    assert killed == victims
