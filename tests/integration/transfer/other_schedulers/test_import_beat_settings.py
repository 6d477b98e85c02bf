"""Importing a real Celery app's ``beat_schedule``, and following its later changes."""

import pytest
from celery import Celery, chain
from celery.schedules import crontab, schedule

from distcron_app import job
from distcron_app.jobs import registry
from distcron_app.models import AuditEntry, Schedule
from tests.celery_apps import forget_celery_apps
from tests.factories import make_user
from tests.integration.import_builders import outcomes, report, run_import
from tests.integration.schedulerctl import ctl
from tests.integration.stored_schedules import schedule_states

pytestmark = pytest.mark.django_db

IMPORT = "import-celery-beat"


@pytest.fixture(autouse=True)
def app(settings, monkeypatch):
    forget_celery_apps(monkeypatch)
    app = Celery("shop", broker="memory://", fixups=[])
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "CELERY_TASKS": ["shop.*"]}

    @app.task(name="shop.total", shared=False)
    def total(size=1):
        return size

    app.conf.beat_schedule = {"hourly": entry(), "cleanup": entry(schedule=crontab(0, 3))}
    yield app
    app.close()


@pytest.fixture
def entries(app):
    return app.conf.beat_schedule


def entry(**values):
    return {"task": "shop.total", "schedule": 3600, **values}


def changes():
    findings = [
        each for each in ctl("doctor", "--json").data["findings"] if each["area"] == "imports"
    ]
    return {each["code"].partition(".")[2]: each["text"].partition(": ")[2] for each in findings}


def test_a_removed_entry_is_reported_and_left_active(entries):
    run_import(IMPORT)
    del entries["cleanup"]

    answer = run_import(IMPORT)

    assert "left unchanged: cleanup." in answer.error
    assert answer.data["removed"] == [{"key": "cleanup", "outcome": "unchanged"}]
    assert (answer.code, schedule_states()["cleanup"]) == (0, "active")


@pytest.mark.tier("ci")
def test_a_removed_entry_is_paused_once_after_confirmation(entries):
    run_import(IMPORT)
    cleanup = entries.pop("cleanup")

    assert ctl(IMPORT, "--pause-removed").code == 5
    assert ctl(IMPORT, "--pause-removed", "--dry-run").code == 0
    assert schedule_states()["cleanup"] == "active"
    for outcome in ("paused", "unchanged"):
        answer = run_import(IMPORT, "--pause-removed")
        assert answer.data["removed"] == [{"key": "cleanup", "outcome": outcome}]

    assert schedule_states() == {"hourly": "active", "cleanup": "paused"}
    assert AuditEntry.objects.get(verb="pause").reason == "Removed from django-celery-beat"
    entries["cleanup"] = cleanup
    assert "stays paused" in report(run_import(IMPORT))


def test_pausing_needs_its_permission(entries):
    run_import(IMPORT)
    del entries["cleanup"]
    user = make_user("add_schedule", "change_schedule")

    answer = run_import(IMPORT, "--pause-removed", "--user", user.username)

    assert "pause_schedule" in answer.error
    assert schedule_states()["cleanup"] == "active"


def test_the_last_entry_can_be_removed(entries):
    run_import(IMPORT)
    entries.clear()

    run_import(IMPORT, "--pause-removed")

    assert set(schedule_states().values()) == {"paused"}


def test_an_entry_that_can_no_longer_be_imported_is_not_removed(entries):
    run_import(IMPORT)
    entries["cleanup"]["schedule"] = 0.5

    assert run_import(IMPORT, "--pause-removed").data["removed"] == []


def reduce_records_to_the_released_form():
    for row in Schedule.objects.all():
        record = {name: row.imported_from[name] for name in ("source", "id", "name", "function")}
        Schedule.objects.filter(pk=row.pk).update(imported_from=record)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("is_released", [False, True])
def test_doctor_reports_changes_in_the_source_and_none_in_distcron(entries, is_released):
    entries |= {"skipped": entry(schedule=0.5), "deleted": entry(), "edited": entry()}
    entries["mapped"] = entry(task="billing.close")
    flags = ("--job", "billing.close=project.demo.invoice_close")
    run_import(IMPORT, *flags)
    if is_released:
        reduce_records_to_the_released_form()
    ctl("edit", "edited", "--set", "interval_seconds=60")
    ctl("delete", "deleted", "--reason", "unused", "--yes")
    assert changes() == {}

    del entries["cleanup"]
    entries["hourly"]["kwargs"] = {"size": 2}
    entries["mapped"]["schedule"] = 60
    entries["new"] = entry()
    assert changes() == {"added": "new", "changed": "hourly, mapped", "removed": "cleanup"}

    run_import(IMPORT, "--pause-removed", *flags)
    assert changes() == {}


@pytest.mark.tier("ci")
def test_doctor_is_quiet_once_all_imported_entries_are_gone(entries):
    entries["skipped"] = entry(schedule=0.5)
    run_import(IMPORT)

    del entries["hourly"], entries["cleanup"]

    assert changes() == {}


@pytest.mark.tier("ci")
def test_doctor_reports_tasks_that_cannot_be_imported(monkeypatch):
    run_import(IMPORT)
    forget_celery_apps(monkeypatch)

    with Celery("shop", broker="memory://", fixups=[], include=["shop_without_tasks"]):
        assert changes() == {"readable": "No module named 'shop_without_tasks'"}


@pytest.mark.parametrize("bind", [False, True])
@pytest.mark.parametrize("is_task_registered", [False, True])
def test_a_task_with_its_own_name_runs_as_the_job_of_its_function(
    app, monkeypatch, bind, is_task_registered
):
    def weekly(size=1):
        return size

    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))
    options = {"bind": bind, "autoretry_for": (OSError,), "shared": False}
    task = app.task(name="reports-weekly", **options)(weekly)
    job(name="reports.weekly")(task if is_task_registered else weekly)
    app.conf.beat_schedule = {"weekly": entry(task="reports-weekly")}

    assert outcomes(run_import(IMPORT)) == [("created", "weekly")]
    assert Schedule.objects.get().job == "reports.weekly"


def test_a_workflow_is_explained_and_not_added_to_the_allowlist(app, entries):
    total = app.tasks["shop.total"]
    entries.clear()
    app.add_periodic_task(60, chain(total.s(), total.s()), name="both")

    answer = run_import(IMPORT)

    assert (answer.code, answer.data["required_settings"]) == (3, {})
    assert "workflow" in report(answer)


@pytest.mark.parametrize(
    ("task", "target"),
    [
        ("shop.total", "distcron.celery_task CRON --arg task=shop.total"),
        ("project.demo.heartbeat", "project.demo.heartbeat CRON"),
    ],
)
def test_an_entry_with_its_own_schedule_class_names_the_add_command(entries, task, target):
    entries["own"] = entry(task=task, schedule=type("Own", (schedule,), {})(60))

    answer = ctl(IMPORT, "--dry-run", "--json")

    assert f"schedulerctl add KEY {target}" in answer.out
    assert ctl("add", "own", *target.replace("CRON", "@daily").split()).code == 0
