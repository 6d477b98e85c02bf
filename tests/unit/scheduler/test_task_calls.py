"""Calls that hang neither hold up the others nor use threads without limit."""

import threading

import pytest
from django.db import OperationalError

from distcron_app.clock import Clock
from distcron_app.scheduler import sent_tasks


@pytest.fixture
def caller():
    caller = sent_tasks.Caller(Clock())
    yield caller
    caller.close()


@pytest.fixture
def hang(monkeypatch):
    """A call that blocks until the test ends. ``hang.threads`` has the threads that made it."""

    def hang():
        hang.threads.append(threading.current_thread())
        released.wait()

    released, hang.threads = threading.Event(), []
    monkeypatch.setattr(sent_tasks, "_PATIENCE_SECONDS", 0.01)
    monkeypatch.setattr(sent_tasks, "DEADLINE_SECONDS", 0.01)
    yield hang
    released.set()


def test_a_call_that_keeps_hanging_leaves_threads_for_others(caller, hang, monkeypatch):
    for _ in range(10):
        with pytest.raises(TimeoutError):
            dict(caller.call_all({1: hang}))[1]()
    monkeypatch.setattr(sent_tasks, "DEADLINE_SECONDS", 30)
    assert dict(caller.call_all({1: hang, 2: lambda: "read"}))[2]() == "read"
    assert len(hang.threads) <= 4


def test_threads_are_limited_but_a_recovery_is_noticed(caller, hang, monkeypatch):
    assert len(list(caller.call_all(dict.fromkeys(range(100), hang)))) == 100
    assert len(hang.threads) <= 8
    monkeypatch.setattr(sent_tasks, "_EXTRA_THREAD_SECONDS", 0)
    monkeypatch.setattr(sent_tasks, "DEADLINE_SECONDS", 30)
    assert dict(caller.call_all({0: lambda: "read"}))[0]() == "read"


def test_a_call_is_repeated_after_a_database_error(caller):
    errors = [OperationalError()]

    def read():
        if errors:
            raise errors.pop()
        return "read"

    assert dict(caller.call_all({1: read}))[1]() == "read"
