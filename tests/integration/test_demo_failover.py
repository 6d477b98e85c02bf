"""The demo's scripted failure."""

from datetime import timedelta

import pytest

from distcron_app.database.instants import database_now
from distcron_app.models import Run
from project.demo.failover import Failover
from project.demo.schedules import SLOW_REPORT, seed
from tests.factories import make_node, make_past_run, make_schedule

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(("is_restarted", "victims"), [(False, ["node-a"]), (True, [])])
def test_demo_kills_only_its_own_report(is_restarted: bool, victims: list[str]) -> None:
    make_past_run(make_schedule(SLOW_REPORT), "running", node=make_node("node-a"), attempt=1)
    if is_restarted:
        seed("standard")
    killed: list[str] = []
    now = database_now()
    Failover(write=print, kill=killed.append, restart=print).advance(now, now + timedelta(hours=1))
    assert killed == victims


def test_a_report_of_an_earlier_demo_does_not_block_the_next() -> None:
    run = make_past_run(make_schedule(SLOW_REPORT), "queued", attempt=2)
    seed("standard")
    run.refresh_from_db()
    assert run.state == "cancelled"


@pytest.mark.parametrize("earlier", ["running", "succeeded"])
def test_a_restarted_demo_queues_one_report_of_its_own(earlier: str) -> None:
    make_past_run(make_schedule(SLOW_REPORT), earlier, node=make_node("node-a"), attempt=2)
    seed("standard")
    failover = Failover(write=print, kill=pytest.fail, restart=print)
    now = database_now()
    for _ in range(2):
        failover.advance(now, now + timedelta(hours=1))
    assert Run.objects.get(state="queued").delivery == "at_least_once"
