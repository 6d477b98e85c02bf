"""Imports from the real django-q2, and from the tables that the real django-celery-beat left."""

import json

import pytest

from tests.hosts.celery_beat import previous_release
from tests.hosts.environments import Environment

DJANGO_Q = Environment("django-q", ("django-q2",), ("postgres",))
SETTINGS = """
INSTALLED_APPS += ["django_q"]
Q_CLUSTER = {"name": "shop", "orm": "default", "timeout": 30, "time_zone": "America/New_York"}
DISTCRON["MANAGEMENT_COMMANDS"] = ["tidy"]
"""
JOBS = """
from distcron_app import job

@job(name="shop.report")
def report(size: int = 1):
    return size
"""
COMMAND = """
from django.core.management import BaseCommand

class Command(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("--clean", action="store_true")
        parser.add_argument("--noinput", action="store_false", dest="interactive")
        parser.add_argument("--only", nargs="+")

    def handle(self, clean, interactive, only, **options):
        self.stdout.write(repr((clean, interactive, only)))
"""
BEAT_ROWS = """
from django_celery_beat.models import CrontabSchedule, PeriodicTask

first_monday = CrontabSchedule.objects.create(
    minute="0", hour="9", day_of_month="1-7", day_of_week="monday", timezone="Asia/Makassar"
)
PeriodicTask.objects.create(name="beat", task="shop.tasks.report", crontab=first_monday, args="[7]")
"""
BEAT_NEXT_RUN = """
from django.utils import timezone
from django_celery_beat.models import PeriodicTask

row, now = PeriodicTask.objects.get(), timezone.now()
start, delta, _now = row.schedule.remaining_delta(now.astimezone(row.schedule.tz))
print(row.enabled, now.isoformat(), (start + delta).isoformat())
"""
Q_ROWS = """
from datetime import UTC, datetime
from django_q.models import Schedule
from django_q.tasks import schedule

at = datetime(2090, 1, 15, 14, tzinfo=UTC)
for kind, _label in Schedule.TYPE:
    schedule("shop.report", 7, name=f"q-{kind}", schedule_type=kind, next_run=at,
             cron="0 9 */2 * 1")
schedule(
    "django.core.management.call_command", "tidy", name="options", next_run=at,
    clean=True, interactive=False, only=["a", "b"],
)
"""
COMPARE_WITH_Q = """
from django.utils import timezone
from django_q.models import Schedule as Row
from distcron_app.models import Schedule

for row in Row.objects.exclude(schedule_type__in="OC"):
    expected = [row.next_run]
    while len(expected) < 100:
        expected.append(row.calculate_next_run(expected[-1]))
    assert Schedule.objects.get(name=row.name).upcoming(100) == expected, row.name
now = timezone.now()
ours = Schedule.objects.get(name="q-C")
ours.starts_at = None
assert ours.first_after(now) == Row.objects.get(name="q-C").calculate_next_run()
print("enabled:", Row.objects.exclude(repeats=0).count())
"""


@pytest.fixture(scope="module")
def host(make_module_host, installer):
    files = {
        "shop/management/commands/tidy.py": COMMAND,
        "crontab": "0 3 * * * cd /app && venv/bin/python manage.py tidy --only c >> log 2>&1\n",
    }
    host = make_module_host(DJANGO_Q, settings=SETTINGS, jobs=JOBS, files=files)
    previous_release(host, installer).shell(BEAT_ROWS)
    host.shell(Q_ROWS)
    for words in (["import-celery-beat"], ["import-django-q"], ["import-crontab", "crontab"]):
        host.manage("schedulerctl", *words, "--yes", "--disable-source")
    return host


def test_schedules_from_django_q_fire_at_the_same_times_as_the_originals(host):
    assert "enabled: 0" in host.shell(COMPARE_WITH_Q)


def test_schedule_from_beat_fires_at_the_same_time_as_the_original(host, installer):
    is_enabled, now, theirs = previous_release(host, installer).shell(BEAT_NEXT_RUN).split()
    assert is_enabled == "False"
    host.shell(f"""
        from datetime import datetime
        from distcron_app.models import Schedule

        now, theirs = map(datetime.fromisoformat, {(now, theirs)!r})
        assert Schedule.objects.get(key="beat").first_after(now) == theirs
    """)


def test_imported_management_commands_receive_their_options(host):
    host.start_node()
    for key, output in (("options", "(True, False, ['a', 'b'])"), ("tidy", "(False, True, ['c'])")):
        host.manage("schedulerctl", "run", key)
        (run,) = host.wait_for_runs(key, 1)
        assert output in run["output"]


BEAT_EDITS = """
from django_celery_beat.models import IntervalSchedule, PeriodicTask as Row

def add(name, function="shop.report"):
    hourly, _new = IntervalSchedule.objects.get_or_create(every=1, period="hours")
    Row.objects.create(name=name, task=function, interval=hourly)

def change(name):
    Row.objects.filter(name=name).update(args="[2]")
"""
Q_EDITS = """
from datetime import UTC, datetime
from django_q.models import Schedule as Row

def add(name, function="shop.report"):
    Row.objects.create(name=name, func=function, schedule_type="W", repeats=9,
                       next_run=datetime(2090, 1, 15, 14, tzinfo=UTC))

def change(name):
    Row.objects.filter(name=name).update(args="2")

def run_all():
    for row in Row.objects.all():
        row.next_run, row.repeats = row.calculate_next_run(row.next_run), row.repeats - 1
        row.save()
"""
FIRST_ROWS = "add('kept'); add('edited'); add('gone'); add('skipped', 'shop.unknown')"
LATER_ROWS = "add('new'); change('edited'); Row.objects.filter(name='gone').delete()"
PAUSED = [{"key": "gone", "outcome": "paused"}]


def ctl(host, *words):
    return json.loads(host.manage("schedulerctl", *words, "--json", check=False).stdout)


def changes(host):
    findings = [each for each in ctl(host, "doctor")["findings"] if each["area"] == "imports"]
    return {(each["code"], each["text"].partition(": ")[2]) for each in findings}


def test_changes_in_django_q_are_reported_and_removed_rows_are_paused(make_host):
    host = make_host(DJANGO_Q, settings=SETTINGS, jobs=JOBS)
    host.shell(Q_EDITS + FIRST_ROWS)
    ctl(host, "import-django-q", "--yes")
    host.shell(Q_EDITS + "run_all()")
    assert changes(host) == set()

    host.shell(Q_EDITS + LATER_ROWS)
    expected = {"added": "new", "changed": "edited", "removed": "gone"}
    assert changes(host) == {(f"imports.{code}", name) for code, name in expected.items()}

    assert ctl(host, "import-django-q", "--yes", "--pause-removed")["removed"] == PAUSED
    assert changes(host) == set()

    host.shell(Q_EDITS + "add('late'); change('kept')")
    host.add_settings("INSTALLED_APPS.remove('django_q')")
    assert changes(host) == set()


def test_rows_that_the_import_disabled_can_be_changed_and_deleted(make_host):
    host = make_host(DJANGO_Q, settings=SETTINGS, jobs=JOBS)
    host.shell(Q_EDITS + FIRST_ROWS)
    ctl(host, "import-django-q", "--yes", "--disable-source")

    host.shell(Q_EDITS + LATER_ROWS)

    assert changes(host) == {("imports.added", "new")}


def test_changes_in_beats_tables_arrive_with_the_next_import(make_host, installer):
    host = make_host(database="postgresql", jobs=JOBS)
    previous = previous_release(host, installer)
    previous.shell(BEAT_EDITS + FIRST_ROWS)
    ctl(host, "import-celery-beat", "--yes")

    previous.shell(BEAT_EDITS + LATER_ROWS)
    assert changes(host) == set()  # doctor ignores the tables of an uninstalled package.
    assert ctl(host, "import-celery-beat", "--yes", "--pause-removed")["removed"] == PAUSED

    rows = host.query("SELECT key, state, arguments FROM distcron_schedule ORDER BY key")
    assert [tuple(row.values()) for row in rows] == [
        ("edited", "active", {"size": 2}),
        ("gone", "paused", {}),
        ("kept", "active", {}),
        ("new", "active", {}),
    ]
