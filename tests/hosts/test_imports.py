"""Imports in a project that has the real django-celery-beat and django-q2 installed."""

import json

import pytest

from tests.hosts.environments import Environment

SCHEDULERS = Environment("other-schedulers", ("django-celery-beat", "django-q2"), django="6.0")
SETTINGS = """
INSTALLED_APPS += ["django_celery_beat", "django_q"]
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
ROWS = """
from datetime import UTC, datetime
from django_celery_beat.models import CrontabSchedule, PeriodicTask
from django_q.models import Schedule
from django_q.tasks import schedule

first_monday = CrontabSchedule.objects.create(
    minute="0", hour="9", day_of_month="1-7", day_of_week="monday", timezone="Asia/Makassar"
)
PeriodicTask.objects.create(name="beat", task="shop.tasks.report", crontab=first_monday, args="[7]")
at = datetime(2090, 1, 15, 14, tzinfo=UTC)
for kind, _label in Schedule.TYPE:
    schedule("shop.report", 7, name=f"q-{kind}", schedule_type=kind, next_run=at,
             cron="0 9 */2 * 1")
schedule(
    "django.core.management.call_command", "tidy", name="options", next_run=at,
    clean=True, interactive=False, only=["a", "b"],
)
"""
COMPARE = """
from django.utils import timezone
from django_celery_beat.models import PeriodicTask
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
theirs = PeriodicTask.objects.get().schedule
start, delta, _now = theirs.remaining_delta(now.astimezone(theirs.tz))
assert Schedule.objects.get(key="beat").first_after(now) == start + delta
print("enabled:", PeriodicTask.objects.filter(enabled=True).count(),
      Row.objects.exclude(repeats=0).count())
"""


@pytest.fixture(scope="module")
def host(make_module_host):
    files = {
        "shop/management/commands/tidy.py": COMMAND,
        "crontab": "0 3 * * * cd /app && venv/bin/python manage.py tidy --only c >> log 2>&1\n",
    }
    host = make_module_host(SCHEDULERS, settings=SETTINGS, jobs=JOBS, files=files)
    host.shell(ROWS)
    for words in (["import-celery-beat"], ["import-django-q"], ["import-crontab", "crontab"]):
        host.manage("schedulerctl", *words, "--yes", "--disable-source")
    return host


def test_imported_schedules_fire_at_the_same_times_as_the_originals(host):
    assert "enabled: 0 0" in host.shell(COMPARE)


def test_imported_management_commands_receive_their_options(host):
    host.start_node()
    for key, output in (("options", "(True, False, ['a', 'b'])"), ("tidy", "(False, True, ['c'])")):
        host.manage("schedulerctl", "run", key)
        (run,) = host.wait_for_runs(key, 1)
        assert output in run["output"]


BEAT_AND_Q = """
from datetime import UTC, datetime
from django_celery_beat.models import IntervalSchedule, PeriodicTask
from django_q.models import Schedule as Row

def add(name, function="shop.report"):
    hourly, _new = IntervalSchedule.objects.get_or_create(every=1, period="hours")
    PeriodicTask.objects.create(name=f"beat-{name}", task=function, interval=hourly)
    Row.objects.create(name=f"q-{name}", func=function, schedule_type="W", repeats=9,
                       next_run=datetime(2090, 1, 15, 14, tzinfo=UTC))

def change(name):
    PeriodicTask.objects.filter(name=f"beat-{name}").update(args="[2]")
    Row.objects.filter(name=f"q-{name}").update(args="2")

def remove(name):
    PeriodicTask.objects.filter(name=f"beat-{name}").delete()
    Row.objects.filter(name=f"q-{name}").delete()

def run_all():
    PeriodicTask.objects.update(last_run_at=datetime.now(UTC), total_run_count=1)
    for row in Row.objects.all():
        row.next_run, row.repeats = row.calculate_next_run(row.next_run), row.repeats - 1
        row.save()
"""


class Moving:
    """A project that has imported three entries from each scheduler, and skipped a fourth."""

    def __init__(self, make_host, *flags):
        files = {"shop/rows.py": BEAT_AND_Q}
        self.host = make_host(SCHEDULERS, settings=SETTINGS, jobs=JOBS, files=files)
        self.do("add('kept'); add('edited'); add('gone'); add('skipped', 'shop.unknown')")
        self.import_both(*flags)

    def do(self, code):
        self.host.shell(f"from shop.rows import *; {code}")

    def json(self, *words):
        return json.loads(self.host.manage("schedulerctl", *words, "--json", check=False).stdout)

    def import_both(self, *flags):
        verbs = ("import-celery-beat", "import-django-q")
        return [each for verb in verbs for each in self.json(verb, "--yes", *flags)["removed"]]

    def changes(self):
        findings = [each for each in self.json("doctor")["findings"] if each["area"] == "imports"]
        return {(each["code"], each["text"].partition(": ")[2]) for each in findings}


def test_changes_in_the_tables_are_reported_and_removed_rows_are_paused(make_host):
    project = Moving(make_host)
    project.do("run_all()")
    assert project.changes() == set()

    project.do("add('new'); change('edited'); remove('gone')")
    expected = {"added": "new", "changed": "edited", "removed": "gone"}
    assert project.changes() == {
        (f"imports.{code}", f"{source}-{name}")
        for code, name in expected.items()
        for source in ("beat", "q")
    }

    assert project.import_both("--pause-removed") == [
        {"key": "beat-gone", "outcome": "paused"},
        {"key": "q-gone", "outcome": "paused"},
    ]
    assert project.changes() == set()

    project.do("add('late'); change('kept'); remove('new')")
    project.host.add_settings("INSTALLED_APPS = INSTALLED_APPS[:-2]")
    assert project.changes() == set()


def test_rows_that_the_import_disabled_can_be_changed_and_deleted(make_host):
    project = Moving(make_host, "--disable-source")

    project.do("change('edited'); remove('gone'); add('new')")

    assert project.changes() == {("imports.added", "beat-new"), ("imports.added", "q-new")}
