"""Which tasks nodes know, and the options and system checks of the backend."""

import sys
from types import MappingProxyType

import django_tasks
import pytest
from django.core.exceptions import ImproperlyConfigured, ValidationError
from django.tasks import signals, task_backends
from django.tasks.exceptions import InvalidTask

from distcron_app import job, schedules
from distcron_app.errors import JobError
from distcron_app.jobs import registry
from distcron_app.jobs.workloads import TASKS
from distcron_app.models import Run, Schedule
from distcron_app.operations.link_plans import Link, LinkRequest, plan_links
from distcron_app.operations.runs import run_now
from distcron_app.task_backend import Backend, registration
from distcron_app.testing import run_due
from distcron_app.transfer.sync.synchronizer import sync
from distcron_app.transfer.task_schedules import store_task_schedules
from tests import sample_tasks as tasks
from tests.factories import make_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]
ADD = "task-tests-sample_tasks-add"


class Subclass(Backend):
    pass


def messages():
    return [(each.id, each.msg) for each in task_backends["default"].check()]


def test_without_the_setting_no_task_is_registered(settings):
    settings.TASKS = {"default": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"}}
    assert TASKS.jobs == []


def test_read_only_setting_loads_the_tasks(settings, monkeypatch):
    frozen = MappingProxyType  # Like Python 3.15's frozendict, it is not a dict.
    entry = frozen({"BACKEND": f"{__name__}.Subclass", "OPTIONS": frozen({"MODULES": []})})
    loads = []
    with monkeypatch.context() as patch:
        patch.setattr(registration, "load", lambda: loads.append(True))
        patch.delitem(sys.modules, "distcron_app.task_backend")  # as at start-up
        settings.TASKS = frozen({"default": entry})
    assert loads


def test_task_that_nodes_do_not_import_is_refused_with_the_fix(define):
    views = define("@task\ndef late(): pass")

    with pytest.raises(InvalidTask, match=r"list 'shop.views' in OPTIONS\['MODULES'\]"):
        views.late.enqueue()
    assert [code for code, _text in messages()] == ["distcron.W055"]


@pytest.mark.parametrize(
    ("source", "module"),
    [("one = task(lambda: 1)", "shop.tasks"), ("@task\ndef one(): pass", "__main__")],
)
def test_task_without_a_stable_path_is_refused(define, use_tasks, source, module):
    defined = define(source, module)
    use_tasks()
    with pytest.raises(InvalidTask, match="nodes cannot find it"):
        defined.one.enqueue()


def test_paths_that_a_key_cannot_hold_stay_distinct(define, use_tasks):
    names = ["send", "Send", "kirim_é", "x" * 120, "x" * 121]
    module = define("".join(f"@task\ndef {name}(): return {name!r}\n" for name in names))
    use_tasks()
    for name in names:
        getattr(module, name).enqueue()

    assert [run.result for run in run_due()] == names
    assert messages() == []


def test_subclass_sends_its_own_signals(use_tasks):
    use_tasks(BACKEND=f"{__name__}.Subclass")
    senders = []

    def receive(sender, **kwargs):
        senders.append(sender)

    signals.task_started.connect(receive)
    try:
        tasks.add.enqueue(1)
        run_due()
    finally:
        signals.task_started.disconnect(receive)
    assert senders == [Subclass]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ([], "Use a dictionary"),
        ({"policies": {}}, "Did you mean 'POLICIES'"),
        ({"MODULES": "shop.tasks"}, "Use a list of dotted paths"),
        ({"MODULES": ["shop.missing"]}, "there is no module 'shop.missing'"),
        ({"POLICIES": [1]}, "Map patterns to options"),
        ({"POLICIES": {"max_attempts": 3}}, "Map patterns to options"),
        ({"POLICIES": {"*": {"retry_on": [1]}}}, "Use exception classes"),
        ({"POLICIES": {"*": {"max_attempt": 3}}}, "Did you mean 'max_attempts'"),
        ({"POLICIES": {"*": {"priority": 3}}}, "chosen by @task or using()"),
        ({"POLICIES": {"*": {"overlap": "skip"}}}, "use 'max_active'"),
        ({"POLICIES": {"*": {"misfire": "skip"}}}, "does not apply to tasks"),
        ({"POLICIES": {"*.add": {"max_attempts": "3"}}}, "Use an integer"),
        ({"POLICIES": {"*.add": {"delivery": "twice"}}}, "at_least_once"),
        ({"POLICIES": {"*.add": {"concurrency_key": "{c}"}}}, "Allowed: a, b"),
        ({"POLICIES": {"*.log_in": {"concurrency_key": "{password}"}}}, "is secret"),
    ],
)
def test_mistake_in_options_is_a_system_check(use_tasks, options, text):
    use_tasks(OPTIONS=options)
    ((code, message),) = messages()
    assert code == "distcron.E053"
    assert text in message


@pytest.mark.parametrize("queues", ["default", ["default", "two words"]])
def test_mistake_in_queues_is_a_system_check(use_tasks, queues):
    use_tasks(QUEUES=queues)
    assert [code for code, _text in messages()] == ["distcron.E053"]


def test_pattern_without_a_task_is_a_warning(use_tasks):
    use_tasks({"shop.task.*": {"max_attempts": 2}})
    assert [code for code, _text in messages()] == ["distcron.W054"]


@pytest.mark.parametrize("policy", [{"delivery": "twice"}, {"concurrency_key": "{password}"}])
def test_invalid_policy_is_not_copied_to_a_run(use_tasks, policy):
    tasks.log_in.enqueue("siti", "hunter22")
    use_tasks({"*.log_in": policy})
    with pytest.raises(ImproperlyConfigured, match="log_in"):
        tasks.log_in.enqueue("siti", "hunter22")
    assert Run.objects.count() == 1


def test_invalid_policy_is_named_by_the_first_enqueue(use_tasks):
    use_tasks({"*": {"max_attempts": -1}})
    with pytest.raises(ImproperlyConfigured, match=r"tests\.sample_tasks\.add"):
        tasks.add.enqueue(1)


def test_options_are_stored_once_and_keep_a_pause(use_tasks, django_assert_num_queries):
    tasks.add.enqueue(1)
    schedules.pause(ADD, reason="broken")
    use_tasks({"*": {"max_attempts": 2, "notify": ["a@example.com"]}, "*.add": {"max_attempts": 5}})
    store_task_schedules("test")

    row = Schedule.objects.get(key=ADD)
    assert (row.max_attempts, row.notify, row.state) == (5, "a@example.com", "paused")
    with django_assert_num_queries(1):
        store_task_schedules("test")


def test_sync_leaves_tasks_alone():
    tasks.add.enqueue(1)
    report = sync("test")

    assert ADD not in [entry.key for entry in report.entries]
    assert Schedule.objects.of(TASKS).values_list("state", "defined_in").get() == ("active", "")


def test_schedule_with_the_key_of_a_task_is_not_taken_over():
    schedule = make_schedule(ADD)
    with pytest.raises(ImproperlyConfigured, match="Rename the schedule"):
        tasks.add.enqueue(1)
    assert Schedule.objects.get().job == schedule.job


def test_only_enqueue_starts_a_task():
    tasks.add.enqueue(1)
    row, run = Schedule.objects.get(), Run.objects.get()

    for arguments in (None, run.arguments):
        with pytest.raises(JobError, match=r"Only enqueue\(\)"):
            run_now(row, actor="siti", via="cli", arguments=arguments, behind=True)
    with pytest.raises(ValidationError, match=r"Only enqueue\(\)"):
        Schedule(key="mine", name="Mine", kind="manual", job=row.job).full_clean()
    link = Link(make_schedule().key, "succeeded", ADD)
    assert link in plan_links(LinkRequest(wanted=[link])).refused
    assert row.job not in [each.name for each in registry.all_jobs()]


def test_task_has_the_permission_and_secrets_of_its_job(own_registry, use_tasks):
    job(name="tests.adding", permission="auth.change_user", secret="a")(tasks.add)
    use_tasks()
    tasks.add.enqueue("hunter22")
    run = Run.objects.get()

    assert registry.get(run.job).permission == "auth.change_user"
    assert registry.masked_arguments(run.arguments, run.job) == {"a": "••••"}


@pytest.mark.parametrize(
    ("policies", "limit"),
    [({}, 1), ({"*": {"max_active": 4}}, 1), ({"wagtail.*": {"max_active": 4}}, 4)],
)
def test_wagtails_index_tasks_run_one_at_a_time(define, use_tasks, policies, limit):
    module = define("@task\ndef update_reference_index_task(): pass", "wagtail.tasks")
    use_tasks(policies)
    module.update_reference_index_task.enqueue()
    assert Schedule.objects.get().active_limit == limit


@pytest.mark.parametrize("version", ["0.9.0", "0.11.0"])
def test_old_backport_is_refused(monkeypatch, version):
    monkeypatch.setattr(django_tasks, "__version__", version)
    with pytest.raises(ImproperlyConfigured, match=r"django-tasks>=0\.12"):
        Backend("default", {})


def test_check_reports_a_mistake_once_with_both_packages(use_tasks):
    use_tasks({"shop.task.*": {"max_attempts": 2}})
    backends = {task_backends["default"], django_tasks.task_backends["default"]}
    assert [each.id for backend in backends for each in backend.check()] == ["distcron.W054"]


@pytest.mark.parametrize("error", [InvalidTask, django_tasks.exceptions.InvalidTaskError])
def test_either_package_catches_an_invalid_task(define, error):
    with pytest.raises(error, match="priority"):
        tasks.add.using(priority=101)
    with pytest.raises(error, match="nodes do not import"):
        define("@task\ndef late(): pass").late.enqueue()
