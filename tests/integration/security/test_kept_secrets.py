"""A secret that was masked stays masked after an edit, a run or a change of job."""

import dataclasses
import json
import logging
import random
from datetime import timedelta

import pytest
from django.contrib.admin.models import LogEntry
from django.core import mail
from django.urls import reverse

from distcron_app import cron, job, schedules
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.errors import BackfillMovedOn
from distcron_app.jobs import registry
from distcron_app.jobs.secrets.masking import MASK
from distcron_app.models import AuditEntry, Backfill, Notification, Run, RunOutput, Schedule
from distcron_app.notifications.outbox import deliver
from distcron_app.operations.backfills import BackfillRequest, backfill
from distcron_app.operations.roles import PERMISSIONS
from distcron_app.testing import run_due
from distcron_app.transfer.sync.synchronizer import sync
from tests.code import Code
from tests.factories import make_past_run, make_schedule, make_user
from tests.integration.notifications.scans import scan_now
from tests.integration.schedulerctl import ctl
from tests.integration.security.edits import (
    CHARGE,
    CHARGE_PERMISSION,
    OPEN,
    SECRET,
    TO_NUMBERS,
    TO_PATH,
    Person,
    leaks,
    register_jobs,
)
from tests.sizes import size

pytestmark = pytest.mark.django_db

URL = f"postgres://app:{SECRET}@db/app"
EDITS = ["edit_by_api", "edit_in_admin", "save_as_new", "edit_in_python", "edit_by_cli"]
RUNS = ["run_by_api", "run_in_dashboard", "run_in_admin"]
BACKFILLS = ["backfill_by_api", "backfill_in_dashboard", "backfill_by_cli"]
VIEWER, OPERATOR = PERMISSIONS.values()
EDITOR = (*OPERATOR, "add_schedule", "change_schedule")


@pytest.fixture(autouse=True)
def code(monkeypatch, settings):
    settings.DISTCRON = settings.DISTCRON | {"LOCK_BACKEND": "memory", "NOTIFY": ["a@example.com"]}
    code = Code(monkeypatch)
    register_jobs()
    return code


@pytest.fixture
def owner():
    return Person(make_user(*EDITOR, CHARGE_PERMISSION))


def stored(schedule):
    return Schedule.objects.values_list("job", "arguments").get(pk=schedule.pk)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("how", [*EDITS, *RUNS, *BACKFILLS])
def test_a_mask_that_is_no_longer_recognized_asks_for_the_value(owner, how):
    schedule = make_schedule(job=OPEN, arguments={"url": URL})
    seen = getattr(owner, how)(schedule, arguments={"url": f"postgres://app:{MASK}db2/app"})
    assert "Enter its value again" in seen
    assert not leaks(seen)
    assert list(Schedule.objects.values_list("arguments", flat=True)) == [{"url": URL}]
    assert not Run.objects.exists()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("how", [*RUNS, *BACKFILLS])
def test_a_run_keeps_a_secret_that_stays_masked(owner, how):
    schedule = make_schedule(job=OPEN, arguments={"url": URL})
    getattr(owner, how)(schedule, {"url": f"postgres://app:{MASK}@db2/app"})
    assert Run.objects.get().arguments == {"url": f"postgres://app:{SECRET}@db2/app"}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("how", EDITS)
@pytest.mark.parametrize("new_job", [OPEN, TO_NUMBERS])
def test_another_job_does_not_get_a_declared_secret(owner, how, new_job):
    schedule = make_schedule(job=CHARGE, arguments={"card": SECRET})
    seen = getattr(owner, how)(schedule, job=new_job)
    assert "Enter its value again" in seen
    assert not leaks(seen)
    assert list(Schedule.objects.values_list("job", flat=True)) == [CHARGE]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("how", ["edit_by_api", "edit_in_admin"])
def test_the_job_changes_once_the_value_is_entered_again(owner, how):
    schedule = make_schedule(job=CHARGE, arguments={"card": SECRET, "url": URL})
    arguments = {"card": SECRET, "url": f"postgres://app:{MASK}@db/app"}
    getattr(owner, how)(schedule, OPEN, arguments)
    assert stored(schedule) == (OPEN, {"card": SECRET, "url": URL})


@pytest.mark.tier("ci")
@pytest.mark.parametrize("how", ["edit_by_api", "edit_in_admin", "save_as_new", "edit_in_python"])
def test_changing_the_job_needs_the_permission_of_the_old_one(how):
    schedule = make_schedule(job=CHARGE, arguments={"batch": 1})
    seen = getattr(Person(make_user(*EDITOR)), how)(schedule, job=OPEN)
    assert CHARGE_PERMISSION in seen
    assert list(Schedule.objects.values_list("job", flat=True)) == [CHARGE]


def test_the_cli_needs_no_job_permission():
    schedule = make_schedule(job=CHARGE, arguments={"batch": 1})
    Person(make_user(*EDITOR)).edit_by_cli(schedule, job=OPEN)
    assert stored(schedule) == (OPEN, {"batch": 1})


@pytest.mark.tier("ci")
def test_a_revert_to_another_job_needs_the_permission_and_keeps_the_secret(owner):
    schedule = make_schedule(job=OPEN, arguments={})
    owner.edit_by_api(schedule, job=CHARGE)
    entry = AuditEntry.objects.filter(verb="change").get()
    owner.edit_by_api(schedule, arguments={"card": SECRET})
    assert CHARGE_PERMISSION in Person(make_user(*EDITOR)).revert(schedule, entry)
    assert "A secret would no longer be masked" in owner.revert(schedule, entry)
    assert stored(schedule) == (CHARGE, {"card": SECRET})


def test_the_arguments_of_a_former_job_are_not_offered_again(owner):
    schedule = make_schedule(job=OPEN, arguments={})
    run = make_past_run(schedule, job=CHARGE, arguments={"card": SECRET})
    page = owner.client.get(reverse("distcron:run_now", args=[schedule.pk]), {"like": run.pk})
    assert (page.status_code, leaks(page.text)) == (200, False)


def test_a_backfill_is_refused_if_the_job_changed_after_it_was_checked():
    schedule = make_schedule(job=CHARGE, arguments={"card": SECRET})
    Schedule.objects.update(job=OPEN, arguments={})
    at = schedule.next_run_at - timedelta(days=3)
    request = BackfillRequest(first_at=at, last_at=at, arguments={"card": SECRET})
    with pytest.raises(BackfillMovedOn, match="job has changed"):
        backfill(schedule, request, actor="ops", via="cli")


def test_sync_does_not_move_an_overridden_secret_to_a_job_that_shows_it(code):
    job(name="vault.old", secret="day", schedule=cron("0 2 * * *", key="close"))(lambda day="": 0)
    sync("deploy")
    schedule = schedules.update("close", arguments={"day": SECRET})
    registry._jobs["vault.old"] = dataclasses.replace(registry.get("vault.old"), schedules=())
    code.define(cron("0 2 * * *", key="close"))
    (problem,) = sync("deploy").problems
    assert "would show a secret" in problem
    assert stored(schedule) == ("vault.old", {"day": SECRET})


PLANTED = [
    {"card": SECRET, "note": "x"},
    {"password": SECRET, "options": {"api_key": SECRET}},
    {"url": URL, "cookie": SECRET},
    {"url": f"https://example.com/{'a' * 12}?access_token={SECRET}&page={'1' * 40}"},
    {"args": ["mysql", f"-p{SECRET}", "--api-key", SECRET, f"--password={SECRET}"]},
    {"command": f"PGPASSWORD='a {SECRET}' curl -H 'Authorization: Bearer {SECRET}'"},
]
PIECES = ["@", ":", " ", "'", '"', "=", "&", "/", "x", "--", "no-", "\x00", MASK, "password="]


def mangled(value, rng):
    """Return the value with a random edit: mostly to the text beside a mask."""
    if isinstance(value, dict) and value:
        name = rng.choice(sorted(value))
        if rng.random() < 0.15:
            return value | {rng.choice(["note", "url", "card", "token"]): value[name]}
        return value | {name: mangled(value[name], rng)}
    if isinstance(value, list) and value:
        index, items = rng.randrange(len(value)), list(value)
        items[index : index + 1] = rng.choice([[], [mangled(items[index], rng)], ["-v", MASK]])
        return items
    if not isinstance(value, str):
        return value
    at = max(0, rng.choice([value.find(MASK), value.rfind(MASK) + len(MASK), 0]) - rng.randrange(2))
    return value[:at] + rng.choice(["", *PIECES]) + value[at + rng.choice([0, 1, 1, 3]) :]


def random_step(person, rng):
    schedule = rng.choice(list(Schedule.objects.order_by("pk")))
    shown = registry.masked_arguments(schedule.arguments, schedule.job)
    typed = mangled(shown, rng) if rng.random() < 0.7 else shown
    how = rng.choice([*EDITS, *EDITS, *RUNS, *BACKFILLS, "duplicate", "revert", "revert", "key"])
    if how == "duplicate":
        return person.duplicate(schedule)
    if how == "revert":
        changes = AuditEntry.objects.filter(object_id=schedule.pk, verb="change").order_by("pk")
        return person.revert(schedule, rng.choice(list(changes))) if changes else ""
    if how == "key":
        template = "{" + rng.choice([*shown, "note"]) + "}"
        return person.api("PATCH", f"schedules/{schedule.key}", {"concurrency_key": template}).text
    if how in EDITS:
        new_job = rng.choice([None, None, CHARGE, OPEN, TO_PATH, TO_NUMBERS])
        return getattr(person, how)(schedule, new_job, rng.choice([typed, typed, None]))
    return getattr(person, how)(schedule, typed)


def everything_published(reader):
    """Yield each place from which a user could read the secret, with its text."""
    urls = [
        *(reverse(f"distcron:{name}") for name in ("overview", "schedules", "failures", "audit")),
        *(reverse(f"distcron:{name}") for name in ("runs_csv", "runs_json", "notifications")),
        *(each.get_absolute_url() for each in Backfill.objects.all()),
    ]
    for schedule in Schedule.objects.all():
        urls.append(schedule.get_absolute_url())
        yield schedule.key, reader.api("GET", f"schedules/{schedule.key}").text
    for run in Run.objects.all():
        urls.append(run.get_absolute_url())
        yield f"run {run.pk}", reader.api("GET", f"runs/{run.pk}").text
        if run.schedule_id:
            urls.append(f"{reverse('distcron:run_now', args=[run.schedule_id])}?like={run.pk}")
    for url in urls:
        yield url, reader.client.get(url).getvalue().decode()
    for words in (["export"], ["export-crontab"], ["backfills", "--json"], ["audit"]):
        yield words[0], ctl(*words).out
    for model in (AuditEntry, LogEntry, Notification, RunOutput):
        yield model.__name__, str(list(model.objects.values()))
    yield "alerts", str([email.body for email in mail.outbox])


@pytest.mark.tier("ci")
@pytest.mark.parametrize("seed", range(len(PLANTED) * size(1, full=2)))
def test_no_sequence_of_edits_publishes_a_secret(seed, owner, caplog):
    rng = random.Random(seed)
    caplog.set_level(logging.DEBUG, "distcron")
    planted = PLANTED[seed % len(PLANTED)]
    first_job = CHARGE if {"card", "password"} & planted.keys() else OPEN
    schedules.create_or_update("planted", first_job, cron("30 2 * * *"), arguments=planted)
    schedules.run_now("planted")
    people = [Person(make_user(*role)) for role in (VIEWER, OPERATOR, EDITOR)] + [owner] * 3
    for step in range(size(6, full=20)):
        assert not leaks(random_step(rng.choice(people), rng)), f"step {step}"
        run_due()
    Schedule.objects.update(state="active", next_run_at=database_now())
    run_due()
    scan_now()
    deliver(get_config())
    assert SECRET in json.dumps(Run.objects.earliest("pk").arguments)
    assert any("RuntimeError" in email.body for email in mail.outbox)
    assert [place for place, text in everything_published(owner) if leaks(text)] == []
    assert "failed with" in caplog.text
    assert not leaks(caplog.text)
