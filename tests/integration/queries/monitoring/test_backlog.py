"""The backlog by queue and priority, with backfills counted separately."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext

from distcron_app.database.instants import database_now
from distcron_app.models import Schedule
from distcron_app.queries.monitoring.backlog import QueueDepth, backlog
from tests.factories import make_node, make_past_run, make_run, make_schedule
from tests.integration.views.backfills import make_daily, start_backfill

pytestmark = pytest.mark.django_db


def test_waiting_runs_are_counted_by_queue_and_priority_in_four_queries() -> None:
    now = database_now()
    close = make_schedule("orders")
    oldest = make_past_run(
        close, "queued", queue="billing", priority=5, due_at=now - timedelta(hours=1)
    )
    make_past_run(close, "queued", queue="billing", priority=5, due_at=now - timedelta(minutes=1))
    make_past_run(
        close, "queued", queue="billing", reason="retry", attempt=1, due_at=now + timedelta(hours=1)
    )
    make_past_run(close, "running")
    backfill = start_backfill(make_daily())
    Schedule.objects.filter(pk=close.pk).update(next_run_at=now - timedelta(seconds=3))
    with CaptureQueriesContext(connection) as queries:
        waits = backlog(now)
        names = [str(each.schedule) for each in waits.oldest]
    assert sum(each["sql"].startswith("SELECT") for each in queries) == 4
    assert waits.lines == [
        QueueDepth(queue="billing", priority=5, waiting=2, later=0, oldest_at=oldest.due_at),
        QueueDepth(queue="billing", priority=0, waiting=0, later=1, oldest_at=None),
    ]
    assert (waits.waiting, waits.oldest_at, waits.oldest[0]) == (2, oldest.due_at, oldest)
    assert names == ["Orders", "Orders"]
    assert waits.unclaimed == [close]
    assert waits.backfills == [(backfill, 3)]


def test_the_oldest_runs_come_from_every_queue() -> None:
    now = database_now()
    runs = [
        make_run(state="queued", queue=queue, due_at=now - timedelta(hours=hours))
        for queue, hours in (("b", 3), ("a", 2), ("c", 1))
    ]
    assert backlog(now).oldest == runs


def test_a_queue_that_no_node_serves_is_marked(admin_client: Client) -> None:
    make_node("web-1", queues=["default"], slots=8, running=3)
    make_past_run(make_schedule("close"), "queued", queue="billing")
    html = " ".join(admin_client.get("/cron/queue/").text.split())
    assert "no node<" in html
    assert "<b>5</b> slots free" in html
