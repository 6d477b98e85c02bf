"""Which runs get a separate process, and how nodes share what they learn from crashes."""

import functools
import signal
import subprocess
from datetime import timedelta
from os import chdir as change_directory
from types import SimpleNamespace

import pytest
from django.utils.functional import SimpleLazyObject

from distcron_app.clock import utc_now
from distcron_app.jobs import inspection
from distcron_app.jobs.execution.runner import Assignment
from distcron_app.models import IsolatedSchedule
from distcron_app.scheduler.runs.supervisor import IsolationPolicy
from tests.factories import make_schedule


def isolated(policy):
    runs = [Assignment(pk, pk, "", "tests.echo", {}, utc_now(), 1, 1) for pk in range(1, 7)]
    return [run.schedule_id for run in runs if policy.apply(run).dedicated_process]


@pytest.mark.django_db
@pytest.mark.every_database
def test_suspects_are_isolated_on_every_node_until_the_culprit_is_known():
    first, second, now = IsolationPolicy(), IsolationPolicy(), utc_now()
    first.record_crash([1, 2, 3])
    first.record_crash([4, 5])
    first.require_main_thread(6, "shop.crawl")
    first.sync(now)
    second.sync(now)
    assert isolated(second) == [1, 2, 3, 4, 5, 6]
    second.record_crash([2, 2])
    second.sync(now)
    first.sync(now)
    assert isolated(first) == [2, 4, 5, 6]
    first.sync(now + timedelta(days=36))
    assert isolated(first) == [6] == [row.pk for row in IsolatedSchedule.objects.all()]


@pytest.mark.django_db
def test_a_signal_handler_isolates_later_schedules_of_its_job_on_every_node():
    first, second, one_off = IsolationPolicy(), IsolationPolicy(), make_schedule(job="tests.echo")
    first.require_main_thread(one_off.pk, one_off.job)
    assert isolated(first) == [1, 2, 3, 4, 5, 6]
    first.sync(utc_now())
    second.sync(utc_now())
    one_off.delete()
    second.sync(utc_now())
    assert isolated(second) == [1, 2, 3, 4, 5, 6]
    other = Assignment(7, 7, "", "shop.other", {}, utc_now(), 1, 1)
    assert not second.apply(other).dedicated_process


def test_the_schedule_page_names_the_culprit(admin_client):
    schedule = make_schedule("close")
    row = IsolatedSchedule.objects.create(schedule=schedule, reason="crashed")
    assert row.get_reason_display() in admin_client.get(schedule.get_absolute_url()).text


class Exporter:
    def export(self):
        return [subprocess.run([name]) for name in "ab"]


def local_import():
    from multiprocessing import Pool

    return Pool()


def with_alarm(function):
    @functools.wraps(function)
    def wrapper():
        signal.alarm(1)
        return function()

    return wrapper


def recursive():
    return recursive()


def using(client):
    return lambda: client.run()


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda: change_directory("/"), True),
        (lambda: Exporter().export(), True),
        (lambda: local_import(), True),
        (with_alarm(recursive), True),
        (recursive, False),
        (lambda: (signal.SIGTERM, subprocess.CalledProcessError), False),
        (using(SimpleLazyObject(lambda: 1 / 0)), False),
        (lambda: IsolatedSchedule.objects.count(), False),
    ],
)
def test_process_wide_features_are_found_in_the_code(monkeypatch, function, expected):
    monkeypatch.setattr(inspection.registry, "get", lambda name: SimpleNamespace(function=function))
    assert inspection.needs_process.__wrapped__("job") is expected
