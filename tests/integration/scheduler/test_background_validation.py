"""A node's loop does not run a job's validator, and waits for it only briefly."""

import queue
import sys
import threading

import pytest
from django.db import connections, models

from distcron_app import job
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.errors import InvalidArguments
from distcron_app.jobs import background_validation, registry
from distcron_app.jobs.background_validation import (
    HUNG_SECONDS,
    check_arguments,
    is_undecided,
    validating_in_background,
)
from distcron_app.lifecycle.new_code import refuses_arguments
from distcron_app.models import Schedule
from distcron_app.scheduler.housekeeping.replanning import RECHECK_SECONDS, Reactivator
from tests.cost import hang_guard
from tests.factories import make_schedule
from tests.services import wait_for


def validated_by(validator, monkeypatch, *, wait_seconds):
    monkeypatch.setattr(background_validation, "WAIT_SECONDS", wait_seconds)
    monkeypatch.setattr(background_validation, "_validators", {})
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


def test_a_validator_that_hangs_blocks_nothing_and_runs_once_at_a_time(monkeypatch):
    calls, ends = [], threading.Event()
    checked = validated_by(
        lambda limit: (calls.append(limit), ends.wait()), monkeypatch, wait_seconds=0
    )
    with validating_in_background(), hang_guard():
        check_arguments(checked, {"limit": 1})
        check_arguments(checked, {"limit": 2})
        check_arguments(checked, {"limit": 1})
        with pytest.raises(InvalidArguments):
            check_arguments(checked, {"limit": "many"})
        wait_for(lambda: calls)
        assert (calls, is_undecided(checked, {"limit": 2})) == ([1], True)
        ends.set()
        wait_for(lambda: not is_undecided(checked, {"limit": 2}))
    assert calls[:2] == [1, 2]


def test_a_validator_that_exits_leaves_the_verdict_to_the_worker(monkeypatch):
    checked = validated_by(lambda limit: sys.exit(), monkeypatch, wait_seconds=60)
    with validating_in_background():
        assert not any(is_undecided(checked, {"limit": limit}) for limit in (1, 2))
        check_arguments(checked, {"limit": 1})


@pytest.fixture
def slow_validator(monkeypatch, frozen_clock):
    """Return a function that lets the validator of ``test.job`` answer, and waits for that."""
    answers = queue.Queue()

    def validate(limit):
        if not answers.get(timeout=60):
            raise ValueError("The account is closed.")

    checked = validated_by(validate, monkeypatch, wait_seconds=0)

    def answer(is_valid):
        frozen_clock.advance(1)
        answers.put(is_valid)
        wait_for(lambda: not is_undecided(checked, {"limit": 1}))

    with validating_in_background():
        yield answer


@pytest.mark.django_db
def test_an_invalid_schedule_stays_invalid_until_its_validator_accepts(
    slow_validator, frozen_clock
):
    schedule = make_invalid(1)
    reactivator, found = Reactivator(get_config(), Clock()), []
    for is_valid in (False, True):
        found.append(reactivator.reactivate())
        slow_validator(is_valid)
        frozen_clock.advance(RECHECK_SECONDS)
        found.append(reactivator.reactivate())
        frozen_clock.advance(60)
    assert found == [(), (), (), (schedule.key,)]


@pytest.mark.django_db
@pytest.mark.parametrize("is_valid", [False, True])
def test_a_synced_run_waits_unless_its_validator_accepts(slow_validator, is_valid):
    assert refuses_arguments("test.job", {"limit": 1})
    slow_validator(is_valid)
    assert refuses_arguments("test.job", {"limit": 1}) is not is_valid


@pytest.mark.django_db
def test_a_validators_connection_is_closed(monkeypatch):
    used = []

    def query(limit):
        used.append(connections["default"])
        used[0].ensure_connection()

    with validating_in_background():
        check_arguments(validated_by(query, monkeypatch, wait_seconds=60), {"limit": 1})
    wait_for(lambda: used[0].connection is None)


@pytest.fixture
def hung_calls(monkeypatch, frozen_clock):
    """Return the calls of a validator that hangs for a limit below 10, and accepts the others."""
    calls, ends = [], threading.Event()

    def validate(limit):
        calls.append(limit)
        if limit < 10:
            ends.wait(60)

    validated_by(validate, monkeypatch, wait_seconds=0)
    with validating_in_background():
        yield calls
    ends.set()


def make_invalid(limit):
    schedule = make_schedule(key=f"limit-{limit}")
    values = {"job": "test.job", "arguments": {"limit": limit}, "state": "invalid"}
    models.QuerySet(Schedule).filter(pk=schedule.pk).update(**values, next_run_at=None)
    return schedule


@pytest.mark.django_db
def test_a_hung_call_keeps_only_its_own_synced_run_waiting(hung_calls, frozen_clock):
    for seconds in (30, 10):
        assert all(refuses_arguments("test.job", {"limit": limit}) for limit in (1, 10))
        frozen_clock.advance(seconds)

    wait_for(lambda: not refuses_arguments("test.job", {"limit": 10}))
    assert refuses_arguments("test.job", {"limit": 1})
    wait_for(lambda: sorted(hung_calls) == [1, 10])


@pytest.mark.django_db
def test_a_synced_run_behind_a_second_hung_call_waits_for_its_own_verdict(hung_calls, frozen_clock):
    for seconds in (HUNG_SECONDS, 30, HUNG_SECONDS):
        assert refuses_arguments("test.job", {"limit": 1})
        frozen_clock.advance(seconds)

    assert refuses_arguments("test.job", {"limit": 10})
    frozen_clock.advance(HUNG_SECONDS)
    wait_for(lambda: not refuses_arguments("test.job", {"limit": 10}))
    wait_for(lambda: sorted(hung_calls) == [1, 1, 10])


def test_arguments_behind_two_hung_calls_get_their_turn(hung_calls, frozen_clock):
    checked = registry.get("test.job")
    for _ in range(3):
        assert all(is_undecided(checked, {"limit": limit}) for limit in (1, 2, 10))
        frozen_clock.advance(HUNG_SECONDS)

    assert is_undecided(checked, {"limit": 1})
    wait_for(lambda: not is_undecided(checked, {"limit": 10}))
    wait_for(lambda: set(hung_calls) == {1, 2, 10})


@pytest.mark.django_db
def test_a_hung_call_keeps_only_its_own_schedule_invalid(hung_calls, frozen_clock, caplog):
    make_invalid(1)
    reactivator = Reactivator(get_config(), Clock())
    assert reactivator.reactivate() == ()
    repaired = make_invalid(10)
    assert reactivator.reactivate() == ()

    frozen_clock.advance(HUNG_SECONDS)
    wait_for(lambda: not is_undecided(registry.get("test.job"), {"limit": 10}))

    assert reactivator.reactivate() == (repaired.key,)
    assert caplog.messages == ["validator_hung job=test.job seconds=40"]


def test_a_hung_call_is_repeated_at_growing_intervals(hung_calls, frozen_clock):
    for _ in range(360):
        assert is_undecided(registry.get("test.job"), {"limit": 1})
        frozen_clock.advance(10)

    wait_for(lambda: len(hung_calls) >= 7)
    assert hung_calls == [1] * 7


def test_a_hung_call_that_has_returned_no_longer_extends_the_limit(
    slow_validator, frozen_clock, caplog
):
    checked = registry.get("test.job")
    for _ in range(2):
        assert is_undecided(checked, {"limit": 1})
        frozen_clock.advance(HUNG_SECONDS)
        assert is_undecided(checked, {"limit": 1})
        slow_validator(True)
        frozen_clock.advance(60)

    assert caplog.messages == ["validator_hung job=test.job seconds=40"] * 2


def test_a_hung_call_that_returns_leaves_the_later_checks_alone(monkeypatch, frozen_clock):
    calls, threads, ends = [], {}, {limit: threading.Event() for limit in (1, 2)}

    def validate(limit):
        threads[limit] = threading.current_thread()
        calls.append(limit)
        ends[limit].wait(60)

    checked = validated_by(validate, monkeypatch, wait_seconds=0)
    with validating_in_background():
        for _ in range(2):
            assert all(is_undecided(checked, {"limit": limit}) for limit in (1, 2))
            frozen_clock.advance(HUNG_SECONDS)
        wait_for(lambda: len(calls) == 2)
        for limit in (1, 2):
            ends[limit].set()
            wait_for(lambda limit=limit: not threads[limit].is_alive())
        assert not any(is_undecided(checked, {"limit": limit}) for limit in (1, 2))
    assert sorted(calls) == [1, 2]


def test_a_refusal_does_not_expire_between_the_two_questions(slow_validator, frozen_clock):
    checked = registry.get("test.job")
    assert is_undecided(checked, {"limit": 1})
    slow_validator(False)
    frozen_clock.advance(29.9)
    assert not is_undecided(checked, {"limit": 1})
    frozen_clock.advance(0.2)

    with pytest.raises(InvalidArguments, match="closed"):
        check_arguments(checked, {"limit": 1})


@pytest.mark.django_db
def test_a_validator_that_keeps_answering_is_not_hung(slow_validator, frozen_clock, caplog):
    assert all(refuses_arguments("test.job", {"limit": limit}) for limit in (1, 2))
    frozen_clock.advance(HUNG_SECONDS - 2)
    slow_validator(True)
    frozen_clock.advance(2)
    assert refuses_arguments("test.job", {"limit": 2})
    slow_validator(True)
    assert not caplog.messages


def test_a_node_that_will_exit_calls_the_validator_itself(monkeypatch):
    threads = []
    validated_by(
        lambda limit: threads.append(threading.current_thread()), monkeypatch, wait_seconds=0
    )
    with validating_in_background(exits_when_idle=True):
        assert not refuses_arguments("test.job", {"limit": 1})
    assert threads == [threading.current_thread()]


@pytest.mark.django_db
def test_only_claims_stop_waiting_for_a_slow_validator(frozen_clock, monkeypatch):
    validated_by(lambda limit: frozen_clock.advance(0.3), monkeypatch, wait_seconds=0.5)
    request, waits = background_validation._Validator.request, {}

    def record(self, job, arguments, seconds, grace):
        waits.setdefault(arguments["limit"], seconds)
        return request(self, job, arguments, 60, grace)

    monkeypatch.setattr(background_validation._Validator, "request", record)
    with validating_in_background():
        assert not any(refuses_arguments("test.job", {"limit": limit}) for limit in range(3))
        assert not is_undecided(registry.get("test.job"), {"limit": 3})
    assert list(waits.values()) == [0.5, 0, 0, 0.5]


@pytest.mark.django_db
def test_a_quick_verdict_that_waited_behind_a_slow_one_lasts_until_the_recheck(
    frozen_clock, monkeypatch
):
    ends = threading.Event()
    checked = validated_by(lambda limit: ends.wait(60), monkeypatch, wait_seconds=0)
    with validating_in_background():
        assert all(is_undecided(checked, {"limit": limit}) for limit in (1, 2))
        frozen_clock.advance(1)
        ends.set()
        wait_for(lambda: not is_undecided(checked, {"limit": 2}))
        ends.clear()
        frozen_clock.advance(RECHECK_SECONDS)
        assert not is_undecided(checked, {"limit": 2})
