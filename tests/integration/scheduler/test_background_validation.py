"""A node's loop does not run a job's validator, and waits for it only briefly."""

import threading

import pytest
from django.db import connections

from distcron_app import job
from distcron_app.errors import InvalidArguments
from distcron_app.jobs import background_validation, registry
from distcron_app.jobs.background_validation import check_arguments, validating_in_background
from tests.cost import hang_guard
from tests.services import wait_for


def validated_by(validator, monkeypatch, *, wait_seconds):
    monkeypatch.setattr(background_validation, "WAIT_SECONDS", wait_seconds)
    monkeypatch.setattr(background_validation, "_checks", {})
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))

    @job(name="test.job", validate=validator)
    def report(limit: int):
        pass

    return registry.get("test.job")


def test_a_validator_still_decides_but_in_another_thread(monkeypatch):
    def refuse(limit):
        raise ValueError(threading.current_thread().name)

    checked = validated_by(refuse, monkeypatch, wait_seconds=60)
    with validating_in_background(), pytest.raises(InvalidArguments, match="validator"):
        check_arguments(checked, {"limit": 1})
    with pytest.raises(InvalidArguments, match=threading.current_thread().name):
        check_arguments(checked, {"limit": 1})


def test_a_validator_that_hangs_blocks_nothing_and_is_not_started_again(monkeypatch):
    calls, ends = [], threading.Event()
    checked = validated_by(
        lambda limit: (calls.append(limit), ends.wait()), monkeypatch, wait_seconds=0
    )
    with validating_in_background(), hang_guard():
        check_arguments(checked, {"limit": 1})
        check_arguments(checked, {"limit": 2})
        with pytest.raises(InvalidArguments):
            check_arguments(checked, {"limit": "many"})
    ends.set()
    background_validation._checks["test.job"].result(30)
    assert calls == [1]


@pytest.mark.django_db
def test_a_validators_connection_is_closed(monkeypatch):
    used = []

    def query(limit):
        used.append(connections["default"])
        used[0].ensure_connection()

    with validating_in_background():
        check_arguments(validated_by(query, monkeypatch, wait_seconds=60), {"limit": 1})
    wait_for(lambda: used[0].connection is None)
