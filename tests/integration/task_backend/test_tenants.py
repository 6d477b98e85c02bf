"""A task runs in its caller's tenant. ``tests/hosts`` repeats this with django-tenants itself."""

from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group
from django.db import OperationalError, connection, connections
from django.tasks import exceptions, signals

from distcron_app.database import tenants
from distcron_app.jobs.context import JobContext
from distcron_app.models import Run
from distcron_app.task_backend import interruptions
from distcron_app.testing import run_due
from tests import sample_tasks as tasks

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]
PUBLIC = SimpleNamespace(schema_name="public")


@pytest.fixture(autouse=True)
def acme(settings, monkeypatch):
    """Give the connections the interface of django-tenants, with groups as the tenants."""
    members = {
        "tenant": PUBLIC,
        "schema_name": property(lambda self: self.tenant.schema_name),
        "set_tenant": lambda self, tenant: setattr(self, "tenant", tenant),
        "set_schema_to_public": lambda self: self.set_tenant(PUBLIC),
    }
    for name, member in members.items():
        monkeypatch.setattr(type(connections["default"]), name, member, raising=False)
    monkeypatch.setattr(Group, "schema_name", property(lambda self: self.name), raising=False)
    monkeypatch.setattr(tenants, "_SCHEMA_SQL", "SELECT 1 FROM auth_group WHERE %s <> 'dropped'")
    monkeypatch.setattr(tenants, "_hides_shared", lambda *_labels: False)
    settings.TENANT_MODEL = "auth.Group"
    yield Group.objects.create(name="acme")
    vars(connections["default"]).pop("tenant", None)


@pytest.fixture
def seen():
    """Record the schema in which each signal is received."""
    schemas = []

    def receive(**_arguments):
        schemas.append(connection.schema_name)

    for signal in (signals.task_started, signals.task_finished):
        signal.connect(receive)
    yield schemas
    for signal in (signals.task_started, signals.task_finished):
        signal.disconnect(receive)


def enqueue_in(tenant, task, *args):
    with tenants.using(tenant):
        return task.enqueue(*args)


def switching_middleware(get_result):
    def middleware(attempt):
        connection.set_tenant(SimpleNamespace(schema_name="chosen"))
        return get_result(attempt)

    return middleware


def test_each_attempt_and_signal_has_the_callers_tenant(acme, seen, use_tasks):
    use_tasks({"*": {"max_attempts": 2, "backoff_delays": [0]}})
    enqueue_in(acme, tasks.succeed_in_attempt, 2)
    run_due()
    assert (seen, connection.schema_name) == (["acme"] * 3, "public")


def test_async_task_has_the_tenant_in_both_threads(acme):
    enqueue_in(acme, tasks.schemas_later)
    assert run_due()[0].result == ["acme", "acme"]


def test_public_call_does_not_inherit_a_tenant(acme, seen):
    tasks.add.enqueue(1)
    with tenants.using(acme):
        run_due()
        assert (seen, connection.schema_name) == (["public"] * 2, "acme")


def test_middleware_can_choose_another_tenant_for_one_attempt(acme, seen, settings):
    settings.DISTCRON = settings.DISTCRON | {"JOB_MIDDLEWARE": [f"{__name__}.switching_middleware"]}
    enqueue_in(acme, tasks.add, 1)
    run_due()
    assert (seen[0], connection.schema_name) == ("chosen", "public")


@pytest.mark.parametrize("change", ["deleted", "replaced", "dropped"])
def test_call_of_a_deleted_tenant_fails(acme, seen, change):
    enqueue_in(acme, tasks.add, 1)
    Group.objects.filter(pk=acme.pk).update(name="dropped")
    if change != "dropped":
        Group.objects.filter(pk=acme.pk).delete()
    if change == "replaced":
        Group.objects.create(pk=acme.pk + 1, name="acme")
    run_due()
    interruptions.wait()

    run = Run.objects.get()
    assert (run.state, seen) == ("failed", [])
    assert "'acme' no longer exists" in run.error


def test_lookup_of_the_tenant_waits_for_the_database(acme, monkeypatch):
    enqueue_in(acme, tasks.add, 1)
    find, errors = tenants.find, [OperationalError()]

    def find_after_outage(stored):
        if errors:
            raise errors.pop()
        return find(stored)

    monkeypatch.setattr(tenants, "find", find_after_outage)
    monkeypatch.setattr(JobContext, "wait", lambda *_arguments: None)
    assert run_due()[0].result == 2


def test_tenant_cannot_read_another_tenants_result(acme):
    own, shared = enqueue_in(acme, tasks.add, 1), tasks.add.enqueue(1)
    own.refresh()
    with tenants.using(SimpleNamespace(schema_name="acme")):
        own.refresh()
    with tenants.using(Group.objects.create(name="rival")):
        shared.refresh()
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            own.refresh()
