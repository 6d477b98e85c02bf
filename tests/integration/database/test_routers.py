"""The app reads its tables from the write database, wherever a router sends reads."""

import threading

import pytest
from django.apps import apps
from django.core import checks
from django.core.exceptions import ValidationError
from django.db import connections
from django.db.backends.dummy.base import DatabaseWrapper

from distcron_app.checks.settings import check_delivery
from distcron_app.database.connection import db_alias, other_alias
from distcron_app.models import Calendar, Run, Schedule
from tests.factories import make_run, make_schedule

pytestmark = pytest.mark.django_db


class NoReplica:
    """Makes every read that follows the router fail."""

    def db_for_read(self, model, **hints):
        return "replica" if model._meta.app_label == "distcron" else None


@pytest.fixture(autouse=True)
def router(settings):
    settings.DATABASE_ROUTERS = [NoReplica()]
    connections["replica"] = DatabaseWrapper({"TIME_ZONE": None}, alias="replica")
    yield
    del connections["replica"]


def test_every_manager_reads_from_the_write_database():
    for model in apps.get_app_config("distcron").get_models():
        for manager in (model._base_manager, *model._meta.managers):
            assert manager.all().db == "default", model


def test_an_explicit_alias_is_respected():
    assert Run.objects.using("replica").db == "replica"


def test_related_objects_and_deferred_fields_are_read_from_it():
    calendar = Calendar.objects.create(name="Holidays")
    schedule = make_schedule(calendar=calendar)
    run = make_run(schedule=schedule)
    run.refresh_from_db()
    assert Run.objects.only("pk").get().schedule.calendar == calendar
    assert list(schedule.runs.all()) == [run]
    assert list(Schedule.objects.prefetch_related("runs").get().runs.all()) == [run]


def test_validation_uses_it():
    schedule = make_schedule(calendar=Calendar.objects.create(name="Holidays"))
    schedule.full_clean()
    schedule.key = make_schedule().key
    with pytest.raises(ValidationError, match="already exists"):
        schedule.full_clean()


@pytest.mark.every_database
def test_the_models_raise_no_database_warnings():
    assert checks.run_checks(tags=["models"], databases=["default"]) == []


def test_a_router_is_not_asked_again_during_a_request(settings, monkeypatch):
    request = threading.local()

    class PerRequest:
        def db_for_write(self, model, **hints):
            return request.alias  # raises outside a request

    monkeypatch.setitem(connections.settings, "replica", {})
    settings.DATABASE_ROUTERS = [PerRequest()]
    assert db_alias() == "default"
    request.alias = "replica"
    assert (db_alias(), other_alias("auth.User")) == ("default", None)


@pytest.mark.parametrize("moved", [Run, Schedule])
def test_split_tables_are_an_error(settings, monkeypatch, moved):
    class Split:
        def db_for_write(self, model, **hints):
            return "replica" if model is moved else None

    monkeypatch.setitem(connections.settings, "replica", {})
    settings.DATABASE_ROUTERS = [Split()]
    (error,) = check_delivery(None)
    assert error.id == "distcron.E040"
    assert "splits" in error.msg and "'replica'" in error.msg and "'default'" in error.msg
