"""A job does not begin if the reply to its start comes after others may have recovered the run."""

import pytest
from django.db import OperationalError

from distcron_app import lifecycle
from distcron_app.models import Node, Run
from tests.integration.scheduler.loops import Loop

pytestmark = pytest.mark.django_db


@pytest.fixture
def late_start(monkeypatch):
    loop = Loop(1)

    def start(*args, real=lifecycle.finish_and_start):
        started = real(*args)
        loop.set_heartbeat(is_late=True)
        return started

    monkeypatch.setattr(lifecycle, "finish_and_start", start)
    (run_id,) = loop.accept(0)
    assert not loop.in_flight
    return loop, Run.objects.get(pk=run_id, state="running")


def declare_dead(loop):
    Node.objects.filter(pk=loop.node_id).update(state=Node.State.DEAD)
    loop.scheduler._heartbeat.fenced = True


def resume(loop, monkeypatch):
    """Let the loop continue after the partition, without background threads."""
    heartbeat = loop.scheduler._heartbeat
    monkeypatch.setattr(heartbeat, "start", lambda node_id: setattr(heartbeat, "fenced", False))
    loop.set_heartbeat(is_late=False)
    loop.scheduler._reconcile()
    loop.scheduler._supervisor.start_ready()


def test_the_job_begins_once_the_lease_is_renewed(late_start, monkeypatch):
    loop, run = late_start
    resume(loop, monkeypatch)
    run.refresh_from_db()
    assert (loop.in_flight, run.state, run.attempt) == ({run.pk}, "running", 1)


def test_a_dead_node_returns_the_run_without_using_an_attempt(late_start, monkeypatch):
    loop, run = late_start
    declare_dead(loop)
    resume(loop, monkeypatch)
    run.refresh_from_db()
    assert (loop.in_flight, run.state, run.attempt) == (set(), "queued", 0)


def test_a_lost_run_that_never_began_returns_to_the_queue(late_start, monkeypatch):
    loop, run = late_start
    declare_dead(loop)
    assert lifecycle.recover().lost == (run.pk,)
    resume(loop, monkeypatch)
    run.refresh_from_db()
    assert (loop.in_flight, run.state, run.attempt) == (set(), "queued", 0)


def test_a_recovered_run_is_left_to_its_successor(late_start, monkeypatch):
    loop, run = late_start
    Run.objects.update(delivery="at_least_once")
    declare_dead(loop)
    assert lifecycle.recover().requeued == (run.pk,)
    before = Run.objects.values().get(pk=run.pk)
    resume(loop, monkeypatch)
    assert not loop.in_flight
    assert not loop.scheduler._session.runs
    assert Run.objects.values().get(pk=run.pk) == before


def test_a_start_whose_reply_was_lost_is_undone_if_the_run_was_marked_as_lost(monkeypatch):
    loop = Loop(1)

    def start(*args, real=lifecycle.finish_and_start):
        real(*args)
        raise OperationalError("The reply is lost.")

    monkeypatch.setattr(lifecycle, "finish_and_start", start)
    with pytest.raises(OperationalError):
        loop.accept(0)
    declare_dead(loop)
    (run_id,) = lifecycle.recover().lost
    resume(loop, monkeypatch)
    run = Run.objects.get(pk=run_id)
    assert (loop.in_flight, run.state, run.attempt) == (set(), "queued", 0)
