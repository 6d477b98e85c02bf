"""Ctrl-C ends ``schedulerctl`` with exit code 130, whatever it interrupts."""

import io
import threading

import pytest

from distcron_app.clock import Clock
from distcron_app.management.commands.schedulerctl import Command

pytestmark = pytest.mark.django_db(transaction=True)


def watch(monkeypatch: pytest.MonkeyPatch, error: BaseException) -> None:
    """Raise ``error`` as if Event.wait() had just released its lock, which it releases again."""

    def wait(*args: object) -> None:
        lock = threading.Lock()
        with lock:
            lock.release()
            raise error

    monkeypatch.setattr(Clock, "wait", wait)
    command = Command(stdout=io.StringIO(), stderr=io.StringIO())
    command.run_from_argv(["manage.py", "schedulerctl", "status", "--watch", "1"])


def test_interrupt_that_breaks_a_cleanup_exits_with_130(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(SystemExit) as exit_:
        watch(monkeypatch, KeyboardInterrupt())
    assert exit_.value.code == 130


def test_other_error_keeps_its_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(RuntimeError, match="unlocked lock"):
        watch(monkeypatch, ValueError())
