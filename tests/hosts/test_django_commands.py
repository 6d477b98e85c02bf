"""Django's own commands, in a project with schedules, history and foreign keys to both."""

import shlex
from collections import Counter

import pytest

from tests.docs import code_blocks
from tests.hosts.databases import create_database, database_settings
from tests.services.postgres import run_tool

MODELS = """
from django.db import models

class Report(models.Model):
    schedule = models.ForeignKey("distcron.Schedule", models.PROTECT)
    run = models.ForeignKey("distcron.Run", models.SET_NULL, null=True)
"""
JOBS = """
from distcron_app import JobContext, cron, every, job

def note(ctx):
    with open("executed", "a") as file:
        print(ctx.idempotency_key, file=file)

@job(schedule=every(1, key="tick"))
def tick(ctx: JobContext):
    note(ctx)

@job
def work(ctx: JobContext):
    note(ctx)
    print("\\x1b[32mdone\\x1b[0m")

@job
def fail(ctx: JobContext):
    note(ctx)
    raise ValueError("\\x1b[31mred\\x1b[0m")
"""
# Created after "tick", but before it in a new database.
LATER_JOB = """
@job(schedule=cron("0 3 1 1 *", key="archive"))
def archive():
    pass
"""
SCHEDULES = """
from datetime import timedelta
from django.utils import timezone
from distcron_app import schedules

at = timezone.now().replace(microsecond=123456) + timedelta(seconds=1)
for key in ("once", "deleted"):
    schedules.run_once("shop.work", at, key=key)
schedules.run_once("shop.fail", at, key="failing")
"""
REFERENCES = """
from distcron_app import schedules
from shop.models import Report

for key in ("tick", "once"):
    schedule = schedules.get(key)
    Report.objects.create(schedule=schedule, run=schedule.runs.earliest("pk"))
schedules.delete("deleted", reason="Test")
"""
HISTORY = """
from distcron_app.models import AuditEntry, Run, Schedule
from shop.models import Report

print(list(Schedule.objects.order_by("pk").values()))
print(list(Run.objects.values_list("pk", "schedule", "scheduled_at", "error", "text__output")))
print(list(AuditEntry.objects.values_list("pk", "object_id", "object_label")))
print(list(Report.objects.order_by("pk").values()))
"""
PROJECT_TESTS = """
from django.contrib.auth.models import Group
from django.test import TransactionTestCase
from distcron_app import schedules

class Tests(TransactionTestCase):
    reset_sequences = True

    def test_first_ids(self):
        self.assertEqual(Group.objects.create(name="Staff").pk, 1)
        self.assertEqual(schedules.create_or_update("mine", "shop.work", None).pk, 1)
"""


def documented(page, containing):
    """Return the arguments of the ``manage.py`` lines in the block with this text."""
    (block,) = [each for each in code_blocks(page, "sh") if containing in each]
    return [shlex.split(line)[2:] for line in block.splitlines() if "manage.py" in line]


def used_host(make_host, **options):
    host = make_host(jobs=JOBS, files={"shop/models.py": MODELS}, **options)
    host.shell(SCHEDULES)
    host.append("shop/jobs.py", LATER_JOB)
    host.manage("migrate")
    node = host.start_node("--processes=8")
    for key in ("tick", "once", "deleted", "failing"):
        host.wait_for_runs(key)
    assert node.stop() == 0
    host.shell(REFERENCES)
    return host


def switch_database(host, url):
    host.database = url
    host.add_settings(f'DATABASES["default"] = {database_settings(url)!r}')


def executions(host):
    return Counter((host.path / "executed").read_text().split())


def run_some_ticks(host):
    count, node = len(host.runs("tick")), host.start_node("--processes=8")
    host.wait_for_runs("tick", count + 3)
    assert node.stop() == 0


def test_project_moves_from_sqlite_to_postgresql(make_host, postgresql):
    host = used_host(make_host)
    history, before = host.shell(HISTORY), executions(host)
    deleted = max(run["schedule_id"] for run in host.runs())

    for arguments in documented("docs/reference/databases.md", "dumpdata"):
        host.manage(*arguments)
    switch_database(host, create_database(postgresql))
    for arguments in documented("docs/reference/databases.md", "loaddata"):
        host.manage(*arguments)
    assert host.shell(HISTORY) == history
    assert "Schedules in code" not in host.manage("migrate").stdout

    run_some_ticks(host)
    assert executions(host).keys() > before.keys()
    assert set(executions(host).values()) == {1}
    tokens = [run["fencing_token"] for run in host.runs("tick") if run["started_at"]]
    assert tokens == sorted(set(tokens))
    host.create_schedules(new="shop.work")
    assert host.runs("new")[0]["schedule_id"] > deleted


@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_each_command_of_django_works(database, make_host):
    host = used_host(make_host, database=database)
    history = host.shell(HISTORY)

    for line in (
        "check --database default --fail-level WARNING",
        "makemigrations --check --dry-run",
        "migrate --check",
        "migrate distcron --prune",
        "showmigrations --plan",
        "sqlmigrate distcron 0001",
        "sqlmigrate distcron 0001 --backwards",
        "sqlmigrate distcron 0011",
        "sqlmigrate shop 0001",
        "optimizemigration shop 0001 --check",
        "sqlflush",
        "sqlsequencereset distcron shop",
        "inspectdb",
        "remove_stale_contenttypes --noinput --include-stale-apps",
        "collectstatic --noinput",
        "findstatic distcron_app/uplot/uPlot.iife.min.js",
        "diffsettings",
    ):
        host.manage(*line.split())
    assert (host.path / "static/distcron_app/uplot/uPlot.iife.min.js").exists()
    assert "imported automatically" in host.manage("shell", "-c", "Schedule, Report").stdout

    host.append("shop/models.py", "class Note(models.Model): pass")
    host.manage("makemigrations", "shop")
    host.manage("migrate")
    host.manage("squashmigrations", "shop", "0002", "--noinput")
    host.query("DELETE FROM django_migrations WHERE app IN ('distcron', 'shop')")
    host.manage("migrate", "--fake-initial")
    assert host.shell(HISTORY) == history

    natural = ("--natural-primary", "--natural-foreign", "-econtenttypes", "-eauth.permission")
    for format, flags in (("json", ()), ("jsonl", natural), ("xml", natural)):
        host.manage("dumpdata", *flags, f"--format={format}", f"--output=dump.{format}")
        host.manage("flush", "--noinput")
        host.manage("loaddata", f"dump.{format}", "-econtenttypes", "-eauth")
        assert host.shell(HISTORY) == history, format

    host.manage("migrate", "distcron", "zero")
    host.manage("migrate", "shop")
    host.manage("migrate")
    run_some_ticks(host)


@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_partial_first_migrate_creates_the_groups(database, make_host):
    migration = """
        from django.db import migrations

        class Migration(migrations.Migration):
            dependencies = [("distcron", "__first__")]
    """
    files = {"shop/migrations/__init__.py": "", "shop/migrations/0001_data.py": migration}
    host = make_host(database=database, jobs=JOBS, files=files, migrate=False)
    for arguments in (["shop"], ["distcron"], []):
        host.manage("migrate", *arguments)
    assert len(host.query("SELECT * FROM auth_group_permissions")) == 24
    assert host.query("SELECT key FROM distcron_schedule") == [{"key": "tick"}]


def test_settings_of_the_testing_guide_let_tests_reset_sequences(make_host):
    files = {"shop/tests.py": PROJECT_TESTS}
    host = make_host(database="postgresql", jobs=JOBS, files=files, migrate=False)
    # The group can always be created, but the schedule meets the rows that the sync has stored.
    assert 'constraint "distcron_' in host.manage("test", "--noinput", check=False).stderr

    (settings,) = code_blocks("docs/how-to/testing.md", "python", "# settings.py, for tests")
    host.add_settings(settings)
    host.manage("test", "--noinput")


def test_restored_backup_repeats_no_run(make_host, postgresql):
    host = make_host(database="postgresql", jobs=JOBS)
    host.append(
        "shop/jobs.py",
        """
        import os, time

        @job
        def slow(ctx: JobContext):
            note(ctx)
            while not os.path.exists("go"):
                time.sleep(0.05)
        """,
    )
    host.create_schedules(
        retry={"job": "shop.fail", "max_attempts": 2, "backoff_delays": "3600"},
        running={"job": "shop.slow", "delivery": "at_least_once"},
    )
    node = host.start_node()
    host.wait_for(lambda: host.query("SELECT 1 FROM distcron_attempt"))
    host.wait_for(lambda: host.runs("running")[0]["state"] == "running")
    dump = host.path / "distcron.dump"
    host.shell("""
        from datetime import timedelta
        from distcron_app import every, schedules
        schedules.run_once("shop.work", timedelta(days=1), key="once", notify="ops@example.com")
        schedules.create_or_update(
            "paused", "shop.work", every(1), on_resume="misfire", misfire="run_all"
        )
        schedules.pause("paused", reason="Test", until=timedelta(days=1))
    """)
    run_tool("pg_dump", "--format=custom", f"--file={dump}", host.database)
    (host.path / "go").touch()
    end_pause = "UPDATE distcron_schedule SET paused_until = now() WHERE key = 'paused'"
    host.query(end_pause)
    for key in ("tick", "paused"):
        host.wait_for_runs(key, len(host.runs(key)) + 2)
    assert node.stop() == 0
    before = executions(host)

    switch_database(host, create_database(postgresql))
    run_tool("pg_restore", "--single-transaction", f"--dbname={host.database}", dump)
    # Time passes: the pause ends, the retry and the one-off fall due, and the node's lease expires.
    host.query(end_pause)
    host.query("UPDATE distcron_run SET due_at = now() WHERE state = 'queued'")
    host.query("UPDATE distcron_node SET expires_at = now()")
    host.query(
        "UPDATE distcron_schedule SET run_at = now(), next_run_at = now() WHERE key = 'once'"
    )
    for arguments in documented("docs/reference/backups.md", "pg_restore"):
        host.manage(*arguments)
    host.manage("schedulerctl", "resume", "paused", "--missed", "skip")
    node = host.start_node()
    states = {key: host.wait_for_runs(key)[0]["state"] for key in ("retry", "running", "once")}
    alerts = "SELECT 1 FROM distcron_notification WHERE recipient = 'ops@example.com'"
    host.wait_for(lambda: host.query(alerts))
    host.wait_for(lambda: executions(host).keys() > before.keys())
    host.wait_for_runs("paused", len(host.runs("paused")) + 2)

    assert states == {"retry": "cancelled", "running": "lost", "once": "skipped"}
    assert set(executions(host).values()) == {1}
    host.manage("schedulerctl", "retry", str(host.runs("running")[0]["id"]), "--yes")
    host.manage("schedulerctl", "run", "once")
    host.wait_for(lambda: host.runs("running")[0]["state"] == "succeeded")
    assert host.wait_for_runs("once", 2)[1]["state"] == "succeeded"
