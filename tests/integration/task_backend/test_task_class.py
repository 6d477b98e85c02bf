"""Options on the decorator, a project's own ``task_class``, and what makes two calls equal."""

import copy
import dataclasses
import os
import pickle
import subprocess
import sys
from datetime import UTC, datetime

import pytest
from django.tasks import task_backends
from django.tasks.exceptions import InvalidTask

from distcron_app import job
from distcron_app.jobs.task_calls import CALL, TENANT
from distcron_app.models import Run, Schedule
from distcron_app.task_backend import Backend, Task, calls, task_jobs
from distcron_app.testing import run_due
from tests import sample_tasks as tasks
from tests.docs import ROOT

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SyncOnlyTask(Task):
    label: object = "usual"

    def call(self, *args, **kwargs):
        return [self.label, Task.call(self, *args, **kwargs)]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LabelledTask(SyncOnlyTask):
    async def acall(self, *args, **kwargs):
        return ["async", await Task.acall(self, *args, **kwargs)]


class SyncOnlyBackend(Backend):
    task_class = SyncOnlyTask


class LabelledBackend(Backend):
    task_class = LabelledTask


@pytest.fixture
def declare(define, use_tasks):
    """Return a function that defines a task with options, and then registers it."""

    def declare(options, policy=None, function="def work(a=0, b=0): return a", **entry):
        policies = {"shop.*": policy} if policy else {}
        use_tasks(policies, **entry)
        source = f"from django.tasks import task\n@task({options})\n{function}"
        module = define(source, "shop.tasks")
        use_tasks(policies, **entry)
        return module.work

    return declare


def messages():
    return [each.msg for each in task_backends["default"].check()]


def last_run():
    return Run.objects.latest("pk")


def test_policies_override_the_decorator(declare):
    work = declare("max_attempts=3, keep_days=2, retry_on=[KeyError]", {"keep_days": 9})
    work.using(priority=5).enqueue()

    row = Schedule.objects.get()
    assert (row.max_attempts, row.keep_days, row.retry_on) == (3, 9, "builtins.KeyError")
    assert messages() == []


@pytest.mark.parametrize(
    ("options", "policy", "place", "text"),
    [
        ("max_retries=3", None, "decorator", "Did you mean 'max_attempts'"),
        ("queue='mail'", None, "decorator", "'queue_name'"),
        ("unique='yes'", None, "decorator", "True or False"),
        ("retry_on=[1]", None, "decorator", "exception classes"),
        ("max_attempts='3'", {"keep_days": 1}, "decorator", "Use an integer"),
        ("max_attempts=3", {"max_attempts": "3"}, "POLICIES", "Use an integer"),
    ],
)
def test_check_says_where_a_mistake_is(declare, options, policy, place, text):
    declare(options, policy)
    (message,) = messages()
    assert all(part in message for part in ("shop.tasks.work", place, text))


def test_copies_keep_the_options(declare):
    work = declare("max_attempts=3").using(priority=5)
    copies = [copy.copy(work), copy.deepcopy(work), pickle.loads(pickle.dumps(work))]

    assert {*copies} == {work}
    assert [each.enqueue().task.policy for each in copies] == [{"max_attempts": 3}] * len(copies)


def test_call_cannot_change_an_option(declare):
    with pytest.raises(InvalidTask, match="cannot change its options"):
        dataclasses.replace(declare("max_attempts=3"), max_attempts=5).enqueue()


def test_job_above_a_task_with_options(declare, own_registry):
    work = job(name="tests.work")(declare("max_attempts=3"))
    work.enqueue(7)
    assert [run.result for run in run_due()] == [7]


@pytest.mark.parametrize(
    ("name", "status"), [("ImmediateBackend", "SUCCESSFUL"), ("DummyBackend", "READY")]
)
def test_testing_backend_accepts_options_before_the_models_load(tmp_path, name, status):
    source = f"""
import django
from django.conf import settings
backend = {{"BACKEND": "distcron_app.testing.{name}"}}
settings.configure(TASKS={{"default": backend}})
from django.tasks import task
@task(max_attempts=3, unique=True)
def work(): pass
django.setup()
print(work.enqueue().status)
"""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-c", source]
    assert subprocess.check_output(command, env=environment, text=True).strip() == status


@pytest.mark.parametrize(
    ("backend", "prefix", "label"),
    [
        (LabelledBackend, "", "special"),
        (LabelledBackend, "async ", "async"),
        (SyncOnlyBackend, "async ", "special"),
    ],
)
def test_own_class_calls_the_task_with_the_fields_of_the_call(declare, backend, prefix, label):
    path = f"{__name__}.{backend.__name__}"
    work = declare("max_attempts=3", function=f"{prefix}def work(a): return a", BACKEND=path)
    result = dataclasses.replace(work, label="special").enqueue(7)

    assert [run.result for run in run_due()] == [[label, 7]]
    assert work.get_result(result.id).task.label == "special"
    assert last_run().schedule.max_attempts == 3


def test_own_field_must_be_json_only_if_a_call_sets_it(declare):
    work = declare("label=object()", BACKEND=f"{__name__}.LabelledBackend")
    work.using(priority=1).enqueue()
    with pytest.raises(TypeError, match="object"):
        dataclasses.replace(work, label=object()).enqueue()
    assert Run.objects.count() == 1


def digest(task, /, *args, **kwargs):
    task.enqueue(*args, **kwargs)
    return last_run().arguments[CALL]["unique"]


def test_equal_calls_have_one_digest(declare):
    work = declare("unique=True")
    later = work.using(priority=9, run_after=datetime(2090, 1, 1, tzinfo=UTC))
    (only,) = {
        digest(work, (1,), {"x": 1, "y": 2}),
        digest(work, [1], b={"y": 2, "x": 1}),
        digest(later, b={"x": 1, "y": 2}, a=[1]),
    }
    assert len(only) == 32


def test_different_calls_have_different_digests(declare, settings):
    function = "def work(a=0, /, *args, **kwargs): pass"
    work = declare("", {"unique": True}, function, BACKEND=f"{__name__}.LabelledBackend")
    values = (1, 1.0, True, "1", "\0", "\ufffd", 2**70, str(2**70))
    digests = [digest(work, value) for value in values]
    digests += [digest(work), digest(work, a=1), digest(work, 1, 2), digest(work, 1, **{"*2": 2})]
    digests += [digest(work.using(queue_name="mail")), digest(dataclasses.replace(work, label=1))]
    call, own = last_run().arguments[CALL], task_jobs.jobs[work.module_path]
    digests += [
        calls.digest(task_jobs.jobs[tasks.echo.module_path], call),
        calls.digest(own, call | {"backend": "other"}),
        calls.digest(own, call | {TENANT: {"schema": "acme"}}),
    ]
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "staging"}
    digests.append(digest(work))

    assert len(set(digests)) == len(digests)


@pytest.mark.parametrize(
    ("options", "policy", "limit", "key"),
    [
        ("unique=True", None, 1, "unique:{unique}"),
        ("unique=True", {"max_active": 3}, 3, ""),
        ("unique=True, concurrency_key='a-{a}'", None, 1, "a-7"),
        ("unique=True", {"unique": False}, None, ""),
    ],
)
def test_unique_task_without_a_limit_limits_equal_calls(declare, options, policy, limit, key):
    declare(options, policy).enqueue(7)
    run = last_run()

    assert Schedule.objects.get().max_active == limit
    assert run.concurrency_key == key.format(**run.arguments[CALL])
    assert ("unique" in run.arguments[CALL]) is bool(limit)
