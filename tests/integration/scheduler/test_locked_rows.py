"""Batches that run into a row lock held by another session."""

import pytest
from django.db import connection

from distcron_app import lifecycle
from distcron_app.database import limits
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Run
from distcron_app.scheduler.contention import RETRY_SECONDS, BlockedRows, locked_runs
from tests.integration.lifecycle.fixtures import due_schedule
from tests.integration.scheduler.members import Member

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.databases("postgresql", "mysql"),
]


@pytest.fixture
def holder():
    limits.prepare_session(connection=connection)
    other = connection.copy()
    other.set_autocommit(False)
    yield other
    other.close()
    connection.close()


def lock(holder, run_id):
    with holder.cursor() as cursor:
        cursor.execute("SELECT 1 FROM distcron_run WHERE id = %s FOR UPDATE", [run_id])


@pytest.mark.parametrize("find_locked", [locked_runs, lambda keys: set()], ids=["probe", "bisect"])
def test_only_the_locked_run_waits(holder, find_locked):
    member = Member(MemoryLockBackend())
    for _ in range(3):
        due_schedule(ago=1)
    runs = member.tick().claimed.runs
    blocked = BlockedRows(member.clock, find_locked)
    lock(holder, runs[0].run_id)

    def start(part):
        lifecycle.start(part, member.row.pk)

    assert blocked.write(runs, start) == [runs[0]]
    assert Run.objects.filter(state="running").count() == 2
    holder.rollback()
    member.clock.ahead += RETRY_SECONDS
    assert blocked.write(runs[:1], start) == []
    assert Run.objects.filter(state="running").count() == 3


def test_locked_run_at_the_head_of_the_queue_is_passed_over(holder, frozen_clock):
    member = Member(MemoryLockBackend())
    first, second = (lifecycle.queue_manual(due_schedule(ago=-600), by="test") for _ in range(2))
    lock(holder, first.pk)

    claims = [member.dispatcher.claim_queued(member.row.pk, 1) for _ in range(2)]

    assert [run.run_id for claimed in claims for run in claimed.runs] == [second.pk]
