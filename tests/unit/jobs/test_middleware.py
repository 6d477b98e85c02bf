"""Job middleware: order, results, errors and system checks."""

import asyncio
import subprocess
import sys

import pytest
from django.contrib.auth.models import Group
from django.core.checks import run_checks
from django.core.exceptions import MiddlewareNotUsed
from django.db import transaction

from distcron_app import RetryLater
from tests.docs import example
from tests.unit.jobs.assignments import raising, run

pytestmark = pytest.mark.usefixtures("own_registry")


@pytest.fixture
def install(settings, monkeypatch):
    def install(*factories):
        for number, factory in enumerate(factories):
            monkeypatch.setitem(globals(), f"factory_{number}", factory)
        paths = [f"{__name__}.factory_{number}" for number in range(len(factories))]
        settings.DISTCRON = {**settings.DISTCRON, "JOB_MIDDLEWARE": paths}

    return install


def around(before=lambda attempt: None, after=lambda result: None):
    def factory(get_result):
        def middleware(attempt):
            before(attempt)
            after(get_result(attempt))

        return middleware

    return factory


def throw(error):
    return lambda argument: raising(error)()


def check_messages():
    return [each for each in run_checks(tags=["distcron"]) if each.id.endswith("060")]


@pytest.mark.parametrize("is_async", [False, True])
def test_tenant_example(install, is_async):
    names = {}
    exec(example("docs/how-to/middleware.md", "billing/middleware.py"), names)
    install(names["tenant_middleware"])

    def read(tenant):
        return names["current_tenant"].get()

    async def read_async(tenant):
        return read(tenant)

    assert check_messages() == []
    assert run(read_async if is_async else read, tenant="acme").result == "acme"


def test_order_and_one_factory_call(install):
    calls = []

    def named(name):
        def factory(get_result):
            calls.append("+")
            layer = around(lambda _: calls.append(name), lambda _: calls.append(name.upper()))
            return layer(get_result)

        return factory

    install(named("a"), throw(MiddlewareNotUsed()), named("b"))
    for _ in range(2):
        run(lambda: calls.append("-"))
    assert "".join(calls) == "++ab-BAab-BA"


async def async_failure():
    await asyncio.sleep("soon")


@pytest.mark.parametrize(
    "function",
    [lambda: 1 / 0, lambda: sys.exit(3), lambda missing: None, async_failure, subprocess.getoutput],
)
def test_failures_are_identical_and_logged_once_inside_the_middleware(install, caplog, function):
    # The last job has no frame in the project, so a middleware frame would become its fingerprint.
    arguments = {"cmd": "\0"} if function is subprocess.getoutput else {}
    plain = run(function, **arguments)
    caplog.clear()
    seen = []
    install(around(after=lambda result: seen.append((result.error, len(caplog.records)))))
    assert run(function, **arguments)._replace(seconds=0) == plain._replace(seconds=0)
    assert seen == [(plain.error, 1)]
    assert len(caplog.records) == 1


@pytest.mark.parametrize(
    ("factory", "error"),
    [
        (around(throw(KeyError("hunter2"))), "KeyError: '••••'"),
        (around(throw(SystemExit(0))), "SystemExit"),
        (throw(OSError()), "OSError"),
        (lambda get_result: lambda attempt: None, "ImproperlyConfigured"),
        (lambda get_result: None, "ImproperlyConfigured"),
        (lambda get_result: asyncio.sleep, "ImproperlyConfigured"),
    ],
)
def test_broken_middleware_fails_the_attempt_without_the_job(install, caplog, factory, error):
    calls = []
    install(factory)
    outcome = run(lambda password: calls.append(1), password="hunter2")
    assert (outcome.state, calls, len(caplog.records)) == ("failed", [], 1)
    assert outcome.error.startswith(error)


def test_outer_middleware_gets_a_result_when_inner_middleware_raises(install):
    results, error = [], RetryLater(30)
    install(around(after=results.append), around(throw(error)))
    assert run(lambda: None).retry_seconds == 30
    assert [result.exception for result in results] == [error]


@pytest.mark.parametrize(("reason", "state"), [("timeout", "failed"), ("cancelled", "cancelled")])
def test_job_does_not_start_if_stopped_during_middleware(install, reason, state):
    calls = []
    install(around(lambda attempt: attempt.context.cancel("stop", reason=reason)))
    outcome = run(lambda: calls.append(1))
    assert (outcome.state, outcome.reason, calls) == (state, reason, [])


@pytest.mark.parametrize(
    "factory",
    [around(after=throw(OSError())), lambda get: lambda attempt: (get(attempt), get(attempt))],
)
def test_error_after_the_job_is_only_logged(install, caplog, factory):
    calls = []
    install(factory)
    assert (run(lambda: calls.append(1)).state, calls) == ("succeeded", [1])
    assert "middleware_failed" in caplog.text


def test_arguments_and_value_are_copies(install):
    install(around(lambda attempt: attempt.arguments["ids"].clear(), lambda r: r.value.clear()))
    assert run(lambda ids: ids, ids=[1]).result == [1]


@pytest.mark.django_db(transaction=True)
@pytest.mark.databases("postgresql")
def test_middleware_can_write_after_a_job_leaves_a_transaction_open(install):
    def careless():
        transaction.atomic().__enter__()
        Group.objects.create(name="job")

    install(around(after=lambda result: Group.objects.create(name="middleware")))
    run(careless)
    assert [group.name for group in Group.objects.filter(name__in=["job", "middleware"])] == [
        "middleware"
    ]


@pytest.mark.parametrize(
    "path",
    [
        "nodots",
        "no.such.module",
        "os.missing",
        "os.sep",
        "os.getcwd",
        "asyncio.sleep",
        "django.middleware.common.CommonMiddleware",
    ],
)
def test_check_names_the_invalid_entry(settings, path):
    settings.DISTCRON = {"JOB_MIDDLEWARE": [path]}
    (message,) = check_messages()
    assert message.id == "distcron.E060"
    assert path in message.msg


def test_check_names_the_missing_extra(settings, monkeypatch):
    monkeypatch.setitem(sys.modules, "sentry_sdk", None)
    monkeypatch.delitem(sys.modules, "distcron_app.contrib.sentry", raising=False)
    settings.DISTCRON = {"JOB_MIDDLEWARE": ["distcron_app.contrib.sentry.SentryMiddleware"]}
    assert "distcron[sentry]" in check_messages()[0].hint


def test_check_warns_about_monitors_without_middleware(settings):
    settings.DISTCRON = {"SENTRY_MONITORS": ["*"]}
    assert [message.id for message in check_messages()] == ["distcron.W060"]
