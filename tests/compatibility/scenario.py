"""Use the released code until every model has rows, then dump them. Run by ``record``."""

import contextlib
import io
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from datetime import date, time, timedelta
from pathlib import Path

from django.apps import apps
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection
from django.test import Client
from django.utils import timezone

import distcron_app
from distcron_app import cron, models, schedules
from distcron_app.lifecycle.claims.queued_claims import claim_queued
from distcron_app.lifecycle.node_controls import request_for_all
from distcron_app.lifecycle.task_runs import with_result_id
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Run, Schedule
from distcron_app.operations.tokens import create_token
from distcron_app.task_backend import enqueue_many
from tests.compatibility import DOCUMENTED_API, IDEMPOTENT_REQUEST, ROOT, tasks
from tests.compatibility.api import documented_api

# A neutral host name, because nodes and crontab imports store it.
NODE = """
import socket
socket.gethostname = lambda: "web-1"
from django.core.management import execute_from_command_line
execute_from_command_line(["manage.py", "runscheduler"])
"""


def record():
    """Write the record to the directory ``record`` in the working directory."""
    socket.gethostname = lambda: "web-1"
    package = Path(distcron_app.__file__).parent
    assert package.parent == Path.cwd(), "This is not the released code."
    call_command("migrate", verbosity=0)
    user = User.objects.create(username="operator", is_staff=True, is_superuser=True)
    _, token = create_token(user, "deploy script", actor="operator", via="cli")
    with running_node("production", ended_by=signal.SIGKILL):
        wait_for_state(tasks.interrupted.enqueue("lost"), "running")
    create_schedules()
    with running_node("production", ended_by=signal.SIGKILL):
        create_history()
        with running_node("staging", ended_by=signal.SIGTERM):
            wait_until(models.ParallelIncident.objects.exclude(alerted_at=None).exists)
            wait_until(lambda: not models.Notification.objects.filter(sent_at=None))
        create_task_calls()
        production = models.Node.objects.alive().get(environment="production")
    claim_task_call(production)
    ctl("pause-node", str(production.pk), "--reason", "New kernel", "--yes")
    request_for_all(drain_seconds=600)
    client = Client(headers={"Authorization": f"Bearer {token}"})
    assert client.post("/cron/api/schedules/monthly/run", **IDEMPOTENT_REQUEST).status_code == 200
    bulk = {"filter": {"key_prefix": "digest-"}, "reason": "Mail is down"}
    for _step in ("count", "act"):
        response = client.post("/cron/api/bulk/pause", bulk, content_type="application/json")
        bulk["cursor"] = response.json()["cursor"]
    assert response.json()["changed"] == 2
    ctl("maintenance", "on", "--reason", "Upgrade")
    ctl("maintenance", "on", "--reason", "Backup", "--until", "2090-01-01 00:00")
    ctl("maintenance", "on", "--reason", "Deploy", "--until", "+1h")
    assert Client().get("/metrics").status_code == 200

    write("rows.json", dump_rows())
    write("api-token.txt", f"{token}\n")
    write("task-results.json", json.dumps(tasks.read_results(), indent=1) + "\n")
    write("export.json", ctl("export", "--json"))
    write("export.yaml", ctl("export"))
    write(DOCUMENTED_API.name, "".join(f"{line}\n" for line in sorted(documented_api())))
    migrations = sorted(path.stem for path in package.glob("migrations/0*.py"))
    write("migrations.txt", "".join(f"{name}\n" for name in migrations))


@contextlib.contextmanager
def running_node(environment, ended_by):
    variables = {"COMPATIBILITY_OLD_NODE": "1", "COMPATIBILITY_ENVIRONMENT": environment}
    with subprocess.Popen([sys.executable, "-c", NODE], env=os.environ | variables) as node:
        try:
            yield
        finally:
            node.send_signal(ended_by)


def create_schedules():
    holidays = models.Calendar.objects.create(name="Holidays", timezone="Asia/Jakarta")
    models.CalendarEntry.objects.create(
        calendar=holidays, first=date(2025, 3, 31), last=date(2025, 4, 1), summary="Idul Fitri"
    )
    models.Calendar.objects.create(name="Local holidays", timezone="")
    nightly = create(
        "nightly",
        name='Laporan "harian" 日次 🌙',
        kind="cron",
        cron="30 2 * * *",
        timezone="Asia/Jakarta",
        calendar=holidays,
        arguments={"title": "Café 100% 🌙", "options": {"sizes": [1, 2.5, None], "draft": False}},
        concurrency_key="reports",
        notes="First line\nSecond line \\ <b>",
        owner="Billing",
        tags="billing",
        runbook_url="https://example.com/runbook",
        priority=5,
        run_timeout_seconds=600,
    )
    link = models.ChainLink(schedule=nightly, follower=create("follower", delivery="transactional"))
    link.full_clean()
    link.save()
    in_code = Schedule.objects.get(key="code-parent")
    models.ChainLink.objects.create(schedule=in_code, follower=create("after-code"))
    create("interval", kind="interval", interval_seconds=3600, isolation="own")
    create("once", kind="once", run_at=timezone.now() + timedelta(days=1))
    create(
        "monthly",
        kind="calendar",
        calendar_every=1,
        calendar_unit="months",
        calendar_date=date(2025, 1, 31),
        calendar_time=time(8, 15),
        timezone="Europe/Berlin",
    )
    create("paused", kind="cron", cron="0 9 * * mon#2", spread_seconds=60)
    ctl("pause", "paused", "--reason", "Vendor outage")
    create("pruned", kind="interval", interval_seconds=1, max_runs=3)
    orphan = create("orphan", job="compatibility.log", fail_on_logged_error=True)
    models.ChainLink.objects.create(schedule=create("lost-parent"), follower=orphan)
    Schedule.objects.get(key="lost-parent").delete()
    create("logging", job="compatibility.log")
    create("deleted")
    create(
        "failing",
        job="compatibility.fail",
        max_attempts=2,
        backoff="fixed",
        backoff_delays="1",
        retry_on="distcron_app.errors.LockUnavailable",
    )
    create("recoverable", job="compatibility.resume", delivery="at_least_once")
    create("interrupted", job="compatibility.resume")
    create("isolated", job="compatibility.handler")
    create("stalled", job="compatibility.added", kind="interval", interval_seconds=1, max_runs=1)
    for name in ("production", "staging"):
        create(name, kind="cron", cron="0 6 * * *", environments=name)
    ctl("add", "command", "manage.py check --tag models", "0 5 1 1 *")
    schedules.apply(
        [
            schedules.Entry(f"digest-{n}", "compatibility.report", cron("0 7 * * mon"))
            for n in (1, 2)
        ],
        remove_others="digest-",
    )
    Path("crontab").write_text("0 4 1 1 * python manage.py check\n")
    ctl("import-crontab", "crontab", "--source", "web-1", "--timezone", "UTC", "--yes")


def create_history():
    wait_until(Run.objects.filter(state="lost").exists)
    wait_until(models.NotificationLook.objects.exists)
    # Only scheduled runs cause notifications.
    failing = Schedule.objects.get(key="failing")
    failing.kind, failing.interval_seconds, failing.max_runs = "interval", 1, 1
    failing.save()
    for key in ("nightly", "command", "staging", "deleted", "recoverable", "interrupted"):
        ctl("run", key)
    ctl("run", "logging")
    wait_until(lambda: not Run.objects.filter(schedule__key="nightly", finished_at=None))
    ctl("run", "nightly", "--at", "2025-02-20 02:30")
    ctl("backfill", "nightly", "--from", "2025-03-01", "--to", "2025-03-03", "--yes")
    ctl("backfill", "staging", "--from", "2025-03-01", "--to", "2025-03-01", "--yes")
    wait_until(models.Notification.objects.exclude(sent_at=None).exists)
    wait_until(lambda: not models.Backfill.objects.exclude(state="done"))
    wait_until(models.RunTotal.objects.exists)
    wait_until(lambda: Run.objects.filter(finished_at=None).count() == 2)
    failed = str(Run.objects.get(state="failed").pk)
    ctl("silence", failed, "--until", "+2h", "--reason", "Known")
    ctl("silence", failed, "--by-job", "--until", "+3h", "--reason", "Known everywhere")
    isolated = Schedule.objects.get(key="isolated")
    models.IsolatedSchedule.objects.create(schedule=isolated, reason="main_thread")
    wait_until(models.Incident.objects.exclude(alerted_at=None).exists)
    wait_until(lambda: not models.Notification.objects.filter(sent_at=None))
    Schedule.objects.get(key="deleted").delete()
    ctl("edit", "pruned", "--set", "keep_succeeded=1")
    ctl("prune", "--yes")


def create_task_calls():
    """Leave calls in each state but "claimed" and "lost". The first argument names the case."""
    values = {"text": "Café 🌙 \x00", "z": [1, 2.5, None, 2**70], "a": {"password": "hunter2"}}
    wait_for_state(tasks.echo.enqueue("succeeded", **values), "succeeded")
    wait_for_state(tasks.limited.enqueue("limited", customer=7), "succeeded")
    wait_for_state(tasks.fail.enqueue("failed"), "failed")
    retrying = tasks.flaky.enqueue("retrying")
    wait_until(run_of(retrying).filter(state="queued", attempt=1).exists)
    later = tasks.echo.using(run_after=timezone.now() + timedelta(days=1), priority=30)
    later.using(queue_name="slow").enqueue("deferred", **values)
    ctl("cancel", str(run_of(later.enqueue("cancelled")).get().pk), "--reason", "Not needed")
    ctl("pause", tasks.paused.module_path, "--reason", "Vendor outage")
    tasks.paused.enqueue("paused")
    for state in ("succeeded", "failed", "running"):
        first, _merged = enqueue_many(tasks.unique, [[f"merged-{state}"]] * 2)
        wait_for_state(first, state)
    wait_for_state(tasks.interrupted.enqueue("interrupted"), "running")
    wait_for_state(tasks.resume.enqueue("recoverable"), "running")
    wait_until(lambda: not models.Notification.objects.filter(sent_at=None))


def claim_task_call(node):
    """Leave a call that the killed node had claimed, and some that wait."""
    run = run_of(tasks.echo.enqueue("claimed")).get()
    claim_queued({run.pk: new_owner_token()}, node.pk)
    assert Run.objects.get(pk=run.pk).state == "claimed"
    tasks.echo.enqueue("queued", 1, two=2)
    enqueue_many(tasks.unique, [["unmerged"]] * 2)


def run_of(result):
    return with_result_id(result.id)


def wait_for_state(result, state):
    wait_until(run_of(result).filter(state=state).exists)


def dump_rows():
    """Return the stored values of all tables as JSON, one row per line."""
    lines = []
    for model in (User, *apps.get_app_config("distcron").get_models()):
        if model._meta.proxy:
            continue
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT * FROM {model._meta.db_table} ORDER BY 1")
            columns = [column[0] for column in cursor.description]
            rows = [dict(zip(columns, row, strict=True)) for row in cursor.fetchall()]
        assert rows, f"No rows of {model.__name__}."
        lines += [json.dumps([model._meta.label, row], default=timestamp_text) for row in rows]
    return "[\n" + ",\n".join(lines) + "\n]\n"


def timestamp_text(value):
    return value.isoformat(" ", "microseconds") if hasattr(value, "timestamp") else str(value)


def create(key, **values):
    defaults = {"name": key.title(), "job": "compatibility.report", "kind": "manual"}
    return Schedule.objects.create(key=key, **defaults | values)


def ctl(*arguments):
    output = io.StringIO()
    call_command("schedulerctl", *arguments, stdout=output)
    return output.getvalue()


def wait_until(condition):
    for _ in range(1200):
        if condition():
            return
        threading.Event().wait(0.1)
    raise TimeoutError(condition)


def write(name, text):
    # Tracebacks contain the paths of the release, this checkout and Python.
    for path in (Path.cwd(), ROOT, sys.base_prefix + "/lib"):
        text = text.replace(str(path), "/srv/app")
    Path("record", name).write_text(text, encoding="utf-8")
