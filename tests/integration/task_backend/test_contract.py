"""The backend keeps the contract of Django's tasks framework."""

import dataclasses
import json
import logging
import math
import sys
import uuid
from datetime import UTC, datetime, timedelta
from logging.handlers import BufferingHandler

import pytest
from asgiref.sync import async_to_sync
from django.db import connection
from django.tasks import exceptions, signals
from django.tasks.exceptions import InvalidTask
from django.test.utils import CaptureQueriesContext
from django.utils import timezone
from django.utils.log import RequireDebugTrue

from distcron_app import lifecycle
from distcron_app.errors import RunStopped
from distcron_app.jobs import registry
from distcron_app.jobs.secrets import masking
from distcron_app.jobs.task_calls import CALL
from distcron_app.models import Run, RunOutput
from distcron_app.task_backend import Backend, calls
from distcron_app.task_backend.framework import update
from distcron_app.testing import frozen_clock, run_due, run_until
from tests import sample_tasks as tasks
from tests.integration.manual_retries import queue_retry
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]
RETRIES = {
    "*": {"max_attempts": 3, "backoff": "fixed", "backoff_delays": [10], "backoff_jitter": "none"}
}


def finished(result):
    run_due()
    result.refresh()
    return result


@pytest.fixture
def received_signals():
    """Record each signal with its result's status, the stored status and the handled error."""
    events, receivers = [], {}
    for name in ("task_enqueued", "task_started", "task_finished"):

        def receive(sender, task_result, name=name, **kwargs):
            stored = task_result.task.get_result(task_result.id)
            events.append((name, sender, task_result.status, stored.status, sys.exc_info()[0]))

        receivers[name] = receive
        getattr(signals, name).connect(receive)
    yield events
    for name, receiver in receivers.items():
        getattr(signals, name).disconnect(receiver)


@pytest.mark.every_database
def test_result_follows_its_run():
    result = tasks.add.enqueue(2, b=3)
    assert (result.status, result.args, result.kwargs) == ("READY", [2], {"b": 3})
    assert tasks.add.get_result(result.id) == result

    finished(result)

    assert (result.status, result.return_value, result.errors) == ("SUCCESSFUL", 5, [])
    assert result.worker_ids == ["test"]
    assert result.enqueued_at <= result.finished_at
    assert result.started_at == result.last_attempted_at <= result.finished_at
    assert not RunOutput.objects.exists()


@pytest.mark.every_database
def test_enqueue_is_one_statement(settings):
    settings.DISTCRON = {**settings.DISTCRON, "ENVIRONMENT": "production"}
    tasks.add.enqueue(1)
    with CaptureQueriesContext(connection) as queries:
        tasks.add.enqueue(1)
    assert [each["sql"].split()[0] for each in queries] == ["INSERT"]


def nested(depth):
    value = 1
    for level in range(depth):
        value = {"a": value} if level % 2 else [value]
    return value


@pytest.mark.every_database
@pytest.mark.parametrize(
    "value",
    [
        {"zebra": 1, "a": {"longer": 2, "b": 3}},
        ["nul \x00", "lone \ud800", "é 🎉", "%s {due_at}"],
        [1.0, -0.0, 0.1 + 0.2, 1e300, math.inf, 10**30, True],
        {"distcron:json": "1", "distcron:call": {}},
        nested(98),
        "x" * 100_000,
    ],
    ids=["order", "text", "numbers", "own keys", "deep", "long"],
)
def test_arguments_and_return_values_are_exact(value):
    result = finished(tasks.echo.enqueue(value, z=value, a=None))
    stored = tasks.echo.get_result(result.id)

    expected = json.dumps([[value], {"z": value, "a": None}])
    assert json.dumps([stored.args, stored.kwargs]) == expected
    assert json.dumps(stored.return_value) == expected


def test_values_are_normalized_as_django_does():
    result = finished(tasks.echo.enqueue((1, 2), b"text", **{"distcron:call": 1}))
    assert result.return_value == [[[1, 2], "text"], {"distcron:call": 1}]


def test_secrets_are_masked_in_the_run_but_not_in_the_result():
    result = finished(tasks.log_in.enqueue("siti", "hunter22"))
    run = Run.objects.get()

    assert result.return_value == "siti:hunter22"
    assert (run.result, run.text.output) == ("siti:••••", "siti uses ••••\n")
    assert registry.masked_arguments(run.arguments, run.job) == {"user": "siti", "password": "••••"}


def test_releases_that_know_no_tasks_mask_the_exact_call():
    tasks.log_in.enqueue("siti", "hunter22")
    assert "hunter22" not in str(masking.masked_arguments(Run.objects.get().arguments))


def test_positional_secret_is_masked_beside_a_keyword_of_its_name():
    result = tasks.connect.enqueue("hunter22", token="other")
    run = Run.objects.get()
    assert "hunter22" not in str(registry.masked_arguments(run.arguments, run.job))
    assert (result.args, result.kwargs) == (["hunter22"], {"token": "other"})


def circular():
    value = []
    value += [value, value]
    return value


@pytest.mark.parametrize("character", ["x", "ж", "日", "🎉", "\ud83d"])
def test_sizes_are_measured_in_utf8(character):
    width = len(character.encode(errors="surrogatepass"))
    text = character * ((1_000_000 - len('[""]')) // width)
    assert finished(tasks.identity.enqueue(text)).return_value == text
    with pytest.raises(ValueError, match="exceed the limit of 1000000"):
        tasks.identity.enqueue(text + character)


@pytest.mark.parametrize(("count", "status"), [(1_999_999, "SUCCESSFUL"), (2_000_000, "FAILED")])
def test_a_return_value_is_measured_in_utf8(count, status):
    result = finished(tasks.repeat.enqueue("ж", count))
    assert result.status == status
    assert status == "FAILED" or result.return_value == "ж" * count


def test_the_deepest_value_runs_and_a_deeper_return_value_fails():
    assert finished(tasks.identity.enqueue(nested(100))).return_value == nested(100)
    (error,) = finished(tasks.echo.enqueue(nested(100))).errors
    assert "'return' contains itself, or is nested more than 100 levels deep" in error.traceback


@pytest.mark.parametrize(
    ("kwargs", "shown"),
    [({"\ud83d\x00": 7}, "\ufffd\ufffd=7"), ({"deep": nested(98)}, "deep=")],
    ids=["surrogate", "deep"],
)
def test_the_page_of_an_unusual_call_opens(admin_client, kwargs, shown):
    assert finished(tasks.echo.enqueue(**kwargs)).return_value == [[], kwargs]
    assert shown in admin_client.get(Run.objects.get().get_absolute_url()).text


def test_json_output_escapes_control_characters():
    finished(tasks.fail.enqueue("\x9b2J\x7f\u202e"))
    assert "\\u009b2J\\u007f\\u202e" in ctl("show", str(Run.objects.get().pk), "--json").out


@pytest.mark.parametrize(
    ("value", "error", "cause"),
    [
        (datetime(2030, 1, 1, tzinfo=UTC), TypeError, "'a' must be JSON"),
        (b"\xff", ValueError, "'a' must be JSON"),
        (circular(), ValueError, "'a' contains itself"),
        (nested(101), ValueError, "more than 100 levels"),
        (nested(5000), ValueError, "more than 100 levels"),
        ("x" * calls.ARGUMENTS_LIMIT_BYTES, ValueError, "exceed the limit"),
    ],
    ids=["datetime", "bytes", "circular", "deep", "deeper", "large"],
)
def test_input_that_cannot_be_stored_raises_with_the_cause(value, error, cause):
    with pytest.raises(error, match=cause):
        tasks.add.enqueue(value)
    assert not Run.objects.exists()


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"queue_name": "two words"}, "not a valid queue name"),
        ({"queue_name": "q" * 51}, "not a valid queue name"),
        ({"run_after": datetime.max.replace(tzinfo=UTC)}, "before the year 9999"),
    ],
)
def test_options_that_cannot_be_stored_raise(options, cause):
    with pytest.raises(InvalidTask, match=cause):
        tasks.add.using(**options).enqueue(1)


@pytest.mark.parametrize(
    ("task", "args", "exception_class", "text"),
    [
        (tasks.fail, ["two\nValueError: lines"], tasks.Declined, "Declined: two"),
        (tasks.exit_with, [0], SystemExit, "SystemExit: 0"),
        (tasks.return_object, [], TypeError, "'return' must be JSON"),
        (tasks.add, [], TypeError, "missing 1 required"),
    ],
)
def test_failure_has_its_class_and_traceback(task, args, exception_class, text):
    result = finished(task.enqueue(*args))

    (error,) = result.errors
    assert (result.status, error.exception_class) == ("FAILED", exception_class)
    assert text in error.traceback


def test_traceback_begins_in_the_task():
    (error,) = finished(tasks.fail.enqueue()).errors
    assert "distcron_app" not in error.traceback


def test_async_task_and_async_methods():
    result = async_to_sync(tasks.add_later.aenqueue)(1, 2)
    run_due()
    assert async_to_sync(tasks.add_later.aget_result)(result.id).return_value == 3


def test_higher_priorities_start_first():
    results = [tasks.add.using(priority=each).enqueue(each, 0) for each in (0, -100, 100)]

    assert [run.result for run in run_due()] == [100, 0, -100]
    assert [tasks.add.get_result(each.id).task.priority for each in results] == [0, -100, 100]


@pytest.mark.every_database
@pytest.mark.parametrize("use_tz", [True, False])
def test_deferred_task_waits_for_its_time(settings, use_tz):
    settings.USE_TZ = use_tz
    at = timezone.now() + timedelta(days=40)
    result = tasks.add.using(run_after=at, queue_name="mail").enqueue(1)

    assert run_due(timedelta(days=39, hours=22)) == []
    assert len(run_due(timedelta(days=40, hours=2))) == 1
    stored = tasks.add.get_result(result.id)
    assert (stored.task.run_after, stored.task.queue_name) == (at, "mail")
    assert (stored.enqueued_at, timezone.is_aware(stored.finished_at)) == (
        result.enqueued_at,
        use_tz,
    )


def test_waiting_task_runs_after_its_queue_has_left_the_settings(use_tasks):
    result = tasks.add.using(queue_name="old").enqueue(1)
    use_tasks(QUEUES=["default"])
    assert finished(result).return_value == 2


@pytest.mark.every_database
def test_ids_are_uuids_that_cannot_be_derived():
    with frozen_clock(timedelta()):
        first, second = tasks.add.enqueue(1), tasks.add.enqueue(2)

    assert uuid.UUID(first.id).version == 7
    assert (uuid.UUID(first.id).int ^ uuid.UUID(second.id).int).bit_count() > 10
    assert tasks.add.get_result(uuid.UUID(second.id)).args == [2]
    guess = first.id[:-1] + ("0" if first.id[-1] != "0" else "1")
    for unknown in (guess, "", "1", "\x00", None, str(uuid.UUID(int=2**128 - 1)), uuid.uuid4()):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            tasks.add.get_result(unknown)
    with pytest.raises(exceptions.TaskResultMismatch):
        tasks.echo.get_result(first.id)


@pytest.mark.every_database
def test_retries_show_in_the_result_and_the_context(use_tasks):
    use_tasks(RETRIES)
    result = finished(tasks.succeed_in_attempt.enqueue(3))
    assert (result.status, result.attempts, result.finished_at) == ("READY", 1, None)

    run_until(timedelta(minutes=1))
    result.refresh()

    assert result.return_value == [result.id, 3, 2]
    assert [error.exception_class for error in result.errors] == [tasks.Declined] * 2
    assert result.attempts == 3
    assert result.started_at < result.last_attempted_at


def test_manual_retry_keeps_the_earlier_error():
    result = finished(tasks.succeed_in_attempt.enqueue(2))
    queue_retry(Run.objects.get().pk)
    finished(result)

    assert [error.exception_class for error in result.errors] == [tasks.Declined]
    assert (result.status, result.attempts) == ("SUCCESSFUL", 2)


@pytest.mark.parametrize("attempts", [0, 1])
def test_cancelled_task_has_failed(use_tasks, attempts):
    use_tasks(RETRIES)
    result = tasks.fail.enqueue()
    if attempts:
        run_due()
    lifecycle.request_cancel([Run.objects.get().pk], cause="by siti: not needed")
    result.refresh()

    assert (result.status, result.attempts) == ("FAILED", attempts)
    assert [e.exception_class for e in result.errors] == [tasks.Declined] * attempts + [RunStopped]
    assert "not needed" in result.errors[-1].traceback


@pytest.mark.every_database
def test_receivers_can_read_each_status_back(received_signals):
    result = finished(tasks.echo.enqueue(1.5))

    assert received_signals == [
        ("task_enqueued", Backend, "READY", "READY", None),
        ("task_started", Backend, "RUNNING", "RUNNING", None),
        ("task_finished", Backend, "SUCCESSFUL", "SUCCESSFUL", None),
    ]
    assert result.return_value == [[1.5], {}]


@pytest.mark.parametrize("task", [tasks.fail, tasks.retry_later])
def test_only_the_last_failure_is_signalled(use_tasks, received_signals, task):
    use_tasks(RETRIES)
    result = task.enqueue()
    (run,) = run_until(timedelta(minutes=5))
    result.refresh()

    assert [name for name, *_rest in received_signals].count("task_started") == 3
    ends = [event[2:] for event in received_signals if event[0] == "task_finished"]
    assert ends == [("FAILED", "FAILED", result.errors[-1].exception_class)]
    assert (len(result.errors), run.state) == (3, "failed")


def test_failure_that_the_policy_gives_up_on_is_signalled(use_tasks, received_signals):
    use_tasks({"*": {"max_attempts": 3, "give_up_on": [tasks.Declined]}})
    finished(tasks.fail.enqueue())
    assert received_signals[-1] == ("task_finished", Backend, "FAILED", "FAILED", tasks.Declined)


def test_outcome_that_the_worker_has_stored_still_sends_run_finished(received_signals):
    from distcron_app.signals import run_finished

    states = []

    def receive(state, **kwargs):
        states.append(state)

    run_finished.connect(receive)
    try:
        tasks.fail.enqueue()
        tasks.add.enqueue(1)
        run_due()
    finally:
        run_finished.disconnect(receive)
    assert states == ["failed", "succeeded"]


def test_transactional_task_keeps_its_exact_result(use_tasks, received_signals):
    use_tasks({"*": {"delivery": "transactional"}})
    assert finished(tasks.echo.enqueue(b=1, a=2.0)).return_value == [[], {"b": 1, "a": 2.0}]
    assert received_signals[-1][2:4] == ("SUCCESSFUL", "SUCCESSFUL")


@pytest.mark.parametrize("had_context", [False, True])
def test_a_waiting_call_gets_a_context_if_the_current_code_takes_one(had_context):
    current = tasks.add if had_context else tasks.succeed_in_attempt
    fields = {field.name: getattr(current, field.name) for field in dataclasses.fields(current)}
    earlier = update(object.__new__(type(current)), **fields | {"takes_context": had_context})
    current.enqueue(1)
    stored = Run.objects.get().arguments
    Run.objects.update(arguments=calls.dump(earlier, stored[CALL]["id"], (), [1], {}))

    (run,) = run_due()
    assert run.state == "succeeded"
    assert current.get_result(stored[CALL]["id"]).task.takes_context is not had_context


@pytest.mark.parametrize(
    ("level", "filters", "debug", "statuses"),
    [
        (logging.INFO, [], False, ["RUNNING", "SUCCESSFUL", "RUNNING", "FAILED"]),
        (logging.INFO, [RequireDebugTrue()], True, ["RUNNING", "SUCCESSFUL", "RUNNING", "FAILED"]),
        (logging.ERROR, [], False, ["FAILED"]),
    ],
)
def test_handlers_get_djangos_records(settings, monkeypatch, level, filters, debug, statuses):
    settings.DEBUG, handler = debug, BufferingHandler(100)
    handler.level, handler.filters = level, filters
    monkeypatch.setattr(logging.getLogger("django"), "handlers", [handler])
    monkeypatch.setattr(logging.getLogger("django"), "propagate", False)
    finished(tasks.add.enqueue(1))
    finished(tasks.fail.enqueue())
    assert [each.args[-1] for each in handler.buffer if each.name == "django.tasks"] == statuses


def test_a_signal_that_nothing_hears_is_not_sent(monkeypatch):
    monkeypatch.setattr(logging.getLogger("django"), "propagate", False)
    sent = []
    for name in ("task_started", "task_finished"):
        monkeypatch.setattr(getattr(signals, name), "send_robust", lambda *_, **kw: sent.append(kw))
    assert finished(tasks.add.enqueue(1)).return_value == 2
    assert sent == []


def test_a_receiver_that_replaces_djangos_is_called(monkeypatch):
    monkeypatch.setattr(logging.getLogger("django"), "propagate", False)
    statuses = []

    def receive(task_result, **kwargs):
        statuses.append(task_result.status)

    for signal in (signals.task_started, signals.task_finished):
        monkeypatch.setattr(signal, "receivers", [])
        signal.connect(receive)
    finished(tasks.add.enqueue(1))
    assert statuses == ["RUNNING", "SUCCESSFUL"]
