"""Data and export documents written by each release work with the current code."""

import io
import json
import os
import subprocess
import sys
import time
from datetime import UTC, datetime
from itertools import product

import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection, models
from django.urls import reverse

from distcron_app import lifecycle
from distcron_app.models import IdempotencyKey, Maintenance, Run, Schedule
from tests.compatibility import IDEMPOTENT_REQUEST, RELEASES, ROOT, TASK_POLICIES, jobs, tasks  # noqa: F401
from tests.integration.schemas import insert_released_rows, migrate, rebuild_tables, released_apps
from tests.services import wait_for
from tests.sizes import ends, size

pytestmark = pytest.mark.django_db


@pytest.fixture(params=RELEASES, ids=str)
def release(request):
    return request.param


@pytest.fixture(autouse=True)
def _use_recorded_settings(settings, use_tasks):
    settings.DISTCRON = {
        **settings.DISTCRON,
        "ENVIRONMENT": "production",
        "MANAGEMENT_COMMANDS": ["check"],
    }
    use_tasks(OPTIONS={"MODULES": [tasks.__name__], "POLICIES": TASK_POLICIES})


@pytest.fixture
def released_schema(release, transactional_db):
    """Provide the app's tables as released, and leave the current schema behind."""
    rebuild_tables(release.last_migration)
    yield
    migrate()
    if lifecycle.partitions() is not None:
        lifecycle.join_partitions()


def ctl(*arguments):
    """Return the output of schedulerctl. Raise CommandError unless it exits with 0."""
    output = io.StringIO()
    call_command("schedulerctl", *arguments, stdout=output)
    return output.getvalue()


def authorization(release):
    return {"Authorization": f"Bearer {release.read('api-token.txt').strip()}"}


def decode(field, stored):
    if stored is None:
        return None
    if isinstance(field, models.JSONField):
        return json.loads(stored)
    if isinstance(field, models.DateTimeField):
        return datetime.fromisoformat(stored).replace(tzinfo=UTC)
    return field.to_python(stored)


def assert_rows_are_intact(release):
    for label, row in release.rows:
        model = apps.get_model(label)
        fields = {field.column: field for field in model._meta.concrete_fields}
        instance = model._base_manager.get(pk=row[model._meta.pk.column])
        found = {column: getattr(instance, fields[column].attname) for column in row}
        assert found == {column: decode(fields[column], row[column]) for column in row}, label


def run_node_until(condition, directory):
    names = ("ENGINE", "NAME", "USER", "PASSWORD", "HOST", "PORT", "OPTIONS")
    environment = {
        **os.environ,
        "PYTHONPATH": str(ROOT),
        "DJANGO_SETTINGS_MODULE": "tests.compatibility.settings",
        "COMPATIBILITY_DATABASE": json.dumps(
            {name: connection.settings_dict[name] for name in names}
        ),
    }
    command = [sys.executable, "-m", "django", "runscheduler"]

    def is_done():
        time.sleep(0.1)  # Constant queries would take the CPU from the node.
        return node.poll() is not None or condition()

    with subprocess.Popen(command, cwd=directory, env=environment) as node:
        try:
            wait_for(is_done, 120, "the expected runs")
        finally:
            node.terminate()
    assert node.returncode == 0


def test_recorded_rows_cover_every_released_model(release):
    released = released_apps(release).get_app_config("distcron").get_models()
    assert {model._meta.label for model in released if not model._meta.proxy} <= release.labels


def upgrade_cases():
    """CI upgrades the oldest release, which passes every migration, and on PostgreSQL the last."""
    if connection.vendor != "postgresql":
        return [(each, "plain") for each in size(RELEASES[:1], full=RELEASES)]
    layouts = ["plain", "partitioned"]
    two = [(RELEASES[0], "partitioned"), (RELEASES[-1], "plain")]
    return size(two, full=list(product(RELEASES, layouts)))


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("release", "layout"), upgrade_cases(), ids=str)
def test_released_database_migrates_and_a_node_runs_it(release, released_schema, layout, tmp_path):
    insert_released_rows(release)
    if layout == "partitioned":
        lifecycle.partition_runs("month", say=print)

    migrate()

    assert_rows_are_intact(release)
    job_runs = Run.objects.exclude(trigger="task")
    queued, failed = job_runs.get(state="queued"), job_runs.get(schedule__key="failing")
    new_runs = Run.objects.filter(pk__gt=Run.objects.latest("pk").pk)
    succeeded = new_runs.filter(state="succeeded").values_list("schedule__key", flat=True)
    expected = {"nightly", "follower", "interval"}
    ctl("maintenance", "off", "--reason", "Upgrade")
    if has_merged_calls(release):
        # Of the two other holds, only "Backup" has not expired.
        assert Maintenance.objects.on().get().reason == "Backup"
        ctl("maintenance", "off", "--reason", "Backup")
        tasks.unique.enqueue("unmerged")
    ctl("run", "failing")
    if "distcron.IsolatedSchedule" in release.labels:
        # This job only succeeds in the main thread.
        ctl("run", "isolated")
        expected.add("isolated")
    if Schedule.objects.filter(environments="production"):
        ctl("run", "command")
        expected |= {"command", "production"}
    if has_task_calls(release):
        ctl("resume", "tests.compatibility.tasks.paused")

    run_node_until(
        lambda: expected <= set(succeeded.all()) and not Run.objects.filter(finished_at=None),
        tmp_path,
    )

    assert expected <= set(succeeded)
    assert new_runs.get(schedule__key="once").state == "skipped"  # past the catch-up window
    assert not new_runs.filter(schedule__key__in=["paused", "pruned", "staging", "digest-1"])
    assert Run.objects.get(pk=queued.pk).state == "succeeded"
    assert Run.objects.get(schedule__key="interrupted").state == "lost"
    recovered = Run.objects.get(schedule__key="recoverable")
    assert (recovered.state, recovered.result) == ("succeeded", {"line": 500})
    # The stored retry_on still matches, and failures are still grouped together.
    retried = new_runs.get(schedule__key="failing")
    assert (retried.attempt, retried.fingerprint) == (2, failed.fingerprint)
    if has_task_calls(release):
        assert_open_task_calls_have_ended(release)


def has_task_calls(release):
    return release.path("task-results.json").exists()


def has_merged_calls(release):
    return any(row.get("served_by_id") for _label, row in release.rows)


def assert_open_task_calls_have_ended(release):
    recorded = json.loads(release.read("task-results.json"))
    outcomes = {
        case: (result["status"], result["value"])
        for case, result in tasks.read_results().items()
        if result != recorded.get(case)
    }
    expected = {
        "queued": ("SUCCESSFUL", [[1], {"two": 2}]),
        "claimed": ("SUCCESSFUL", [[], {}]),
        "deferred": ("SUCCESSFUL", [[], recorded["deferred"]["kwargs"]]),
        "paused": ("SUCCESSFUL", "paused"),
        "retrying": ("SUCCESSFUL", 2),
        "recoverable": ("SUCCESSFUL", 2),
        "interrupted": ("FAILED", None),
    }
    if has_merged_calls(release):
        expected |= dict.fromkeys(["merged-running", "merged-running+"], ("SUCCESSFUL", 2))
        expected |= dict.fromkeys(["unmerged", "unmerged+", "unmerged++"], ("SUCCESSFUL", 1))
        # One run served the two stored calls and the new one, so their digests are equal.
        assert Run.objects.filter(reason="merged").count() == 5
    assert outcomes == expected


@pytest.mark.every_database
@pytest.mark.parametrize("release", list(filter(has_task_calls, RELEASES)), ids=str)
def test_released_task_calls_give_the_results_that_they_gave(release):
    insert_released_rows(release)
    states = set(Run.objects.filter(trigger="task").values_list("state", flat=True))
    # Only a merged call is skipped.
    assert set(Run.State.values) - states == (set() if has_merged_calls(release) else {"skipped"})
    assert tasks.read_results() == json.loads(release.read("task-results.json"))


@pytest.mark.every_database
def test_last_release_can_write_to_the_current_schema():
    """Its nodes keep working during an upgrade, without knowing about newer tables and columns."""
    release = RELEASES[-1]
    insert_released_rows(release)
    assert_rows_are_intact(release)
    for name in ("Run", "Schedule", "Node", "Calendar"):
        assert released_apps(release).get_model("distcron", name).objects.all().delete()[0] > 0


@pytest.mark.tier("ci")
@pytest.mark.parametrize("release", ends(RELEASES), ids=str)
def test_released_rows_are_served_by_the_dashboard_and_the_api(release, client):
    insert_released_rows(release)
    response = client.get(reverse("distcron:api_runs"), headers=authorization(release))
    assert len(response.json()["runs"]) == Run.objects.count()
    client.force_login(User.objects.get())
    for row in (*Schedule.objects.all(), *Run.objects.all()):
        assert client.get(row.get_absolute_url()).status_code == 200, row


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "release",
    ends([each for each in RELEASES if "distcron.IdempotencyKey" in each.labels]),
    ids=str,
)
@pytest.mark.parametrize("other_body", [{}, {"data": {"reason": "another"}}, {"data": {}}])
def test_released_idempotency_key_still_replays(release, client, other_body):
    insert_released_rows(release)
    counts = (Run.objects.count(), IdempotencyKey.objects.count())

    url = reverse("distcron:api_run_schedule", args=["monthly"])
    headers = IDEMPOTENT_REQUEST["headers"] | authorization(release)
    response = client.post(url, **IDEMPOTENT_REQUEST | other_body | {"headers": headers})

    assert response.status_code == 200
    assert (Run.objects.count(), IdempotencyKey.objects.count()) == counts


@pytest.mark.tier("ci")
@pytest.mark.parametrize("release", ends(RELEASES), ids=str)
@pytest.mark.parametrize("name", ["export.json", "export.yaml"])
def test_released_export_document_imports_whole(release, name):
    Schedule.objects.create(key="code-parent", kind="manual", defined_in="shop.jobs:1")
    ctl("import", str(release.path(name)), "--yes")

    released = json.loads(release.read("export.json"))
    current = json.loads(ctl("export", "--json"))
    for section in ("calendars", "schedules"):
        for before, after in zip(released[section], current[section], strict=True):
            assert {key: after.get(key) for key in before} == before
