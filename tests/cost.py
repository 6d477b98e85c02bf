"""Limits on the work of a block that do not depend on the machine's speed."""

import gc
import signal
import sys
from contextlib import contextmanager

import pytest

__all__ = ["at_most_calls", "hang_guard"]

HANG_SECONDS = 60


@contextmanager
def at_most_calls(limit):
    """Fail if this thread calls more than ``limit`` Python and built-in functions in the block.

    The count varies with the versions of Python and Django, so allow at least twice the current
    one. Work inside one built-in call, such as matching a regular expression, is not counted.
    """
    calls = 0

    def count(frame, event, argument):
        nonlocal calls
        if event in ("call", "c_call"):
            calls += 1

    previous = sys.getprofile()
    # A collection would run the finalizers of objects left by earlier tests.
    gc.disable()
    sys.setprofile(count)
    try:
        yield
    finally:
        sys.setprofile(previous)
        gc.enable()
    assert calls <= limit, f"The block made {calls} calls; the limit is {limit}."


@contextmanager
def hang_guard():
    """Interrupt and fail a block that hangs. Only the main thread can use it.

    This is not a speed limit. Arrange the test so that the fault would block for many minutes.
    """

    def fail(*_):
        pytest.fail(f"The block still ran after {HANG_SECONDS} s.")

    previous = signal.signal(signal.SIGALRM, fail)
    signal.alarm(HANG_SECONDS)
    try:
        yield
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, previous)
