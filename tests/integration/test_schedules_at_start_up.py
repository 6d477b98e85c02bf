"""A call to ``schedules`` before ``migrate`` says where it belongs, if Django is starting."""

import contextlib
from datetime import timedelta

import pytest
from django.apps import apps
from django.db import DatabaseError, connection

from distcron_app import every, schedules

pytestmark = pytest.mark.django_db

JOB = "project.demo.heartbeat"
CALLS = {
    "create_or_update": lambda: schedules.create_or_update("a", JOB, every(3600)),
    "apply": lambda: schedules.apply([schedules.Entry("a", JOB, every(3600))]),
    "run_once": lambda: schedules.run_once(JOB, timedelta(hours=1), key="a"),
    "get": lambda: schedules.get("a"),
    "run_now": lambda: schedules.run_now("a"),
    "pause": lambda: schedules.pause("a", reason="test"),
}


@contextlib.contextmanager
def without_the_table():
    def rename(execute, sql, *rest):
        return execute(sql.replace("distcron_schedule", "distcron_missing"), *rest)

    with connection.execute_wrapper(rename):
        yield


@pytest.mark.filterwarnings("ignore:Accessing the database during app initialization")
@pytest.mark.parametrize("is_ready", [False, True])
@pytest.mark.parametrize("call", CALLS)
def test_the_error_keeps_its_type_and_gains_one_note(monkeypatch, call, is_ready):
    with monkeypatch.context() as patch, without_the_table():
        patch.setattr(apps, "ready", is_ready)
        with pytest.raises(DatabaseError) as caught:
            CALLS[call]()

    notes = getattr(caught.value, "__notes__", [])
    assert ["--if-missing" in note for note in notes] == ([] if is_ready else [True])
