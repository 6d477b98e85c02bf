"""``dumpdata`` and ``loaddata``, into a database in which ``migrate`` has synced the code."""

import json
from datetime import UTC, date, datetime
from itertools import product

import pytest
from django.apps import apps
from django.core import serializers
from django.core.management import call_command
from django.db import IntegrityError, connection, models
from django.db.models.functions import Coalesce, Concat
from django.forms import model_to_dict

from distcron_app import cron
from distcron_app.models import (
    AuditEntry,
    Calendar,
    CalendarEntry,
    ChainLink,
    Run,
    RunOutput,
    Schedule,
    fields,
)
from distcron_app.testing import run_due
from distcron_app.transfer.sync.synchronizer import sync
from distcron_app.transfer.task_schedules import store_task_schedules
from tests import sample_tasks
from tests.compatibility import RELEASES
from tests.factories import make_run, make_schedule
from tests.integration.schemas import insert_released_rows, released_apps, reset_sequences
from tests.sizes import ends, size

pytestmark = pytest.mark.django_db

PRIMARY, FOREIGN = "--natural-primary", "--natural-foreign"
FORMATS = ["xml", "jsonl", "yaml", "json"]
FLAGS = [(PRIMARY, FOREIGN), (PRIMARY,), (FOREIGN,), ()]
MODELS = [each for each in apps.get_app_config("distcron").get_models() if not each._meta.proxy]
PRECISE = datetime(2090, 1, 1, 0, 0, 0, 123456, tzinfo=UTC)


@pytest.fixture
def dump(tmp_path):
    def write(*arguments, format="json"):
        path = tmp_path / f"dump.{format}"
        call_command("dumpdata", *arguments, format=format, output=str(path), verbosity=0)
        return path

    return write


def load(path):
    # The tests choose the ids that a real database would have taken from its sequences.
    reset_sequences(MODELS)
    call_command("loaddata", path, verbosity=0)


def empty():
    for model in reversed(MODELS):
        models.QuerySet(model)._raw_delete("default")


def synced(code, **ids):
    """Create schedules in code with these ids, as the first ``migrate`` does."""
    code.define(*(cron("0 3 * * *", key=key) for key in ids))
    sync("migrate")
    for offset in (10**6, 0):
        for key, pk in ids.items():
            models.QuerySet(Schedule).filter(key=key).update(id=pk + offset)
    for entry in AuditEntry.objects.filter(actor="migrate"):
        entry.object_id = ids[entry.after["key"]]
        entry.save()


def contents():
    """Return all rows. Those with a natural key to which nothing refers may get new ids."""
    rows = {}
    for model in MODELS:
        names = [field.attname for field in model._meta.fields]
        if model in (CalendarEntry, ChainLink):
            names.remove("id")
        rows[model.__name__] = list(model.objects.order_by("pk").values(*names))
    if connection.vendor == "mysql":
        # MySQL can change a large float's last digit each time that it parses a displayed result.
        for run in rows["Run"]:
            text = json.dumps(run["result"])
            run["result"] = json.loads(text, parse_float=lambda digits: f"{float(digits):.14g}")
    return rows


def ids():
    return dict(Schedule.objects.values_list("key", "pk"))


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("format", "flags"),
    size(list(zip(FORMATS, FLAGS, strict=True)), full=list(product(FORMATS, FLAGS))),
    ids=str,
)
def test_full_dump_restores_every_row(format, flags, dump, code):
    insert_released_rows(RELEASES[-1])
    deleted = make_schedule(id=500)
    run = make_run(deleted, error="\x1b[31mred\x1b[0m", scheduled_at=PRECISE)
    RunOutput.objects.create(run=run, output=" a\r\nb\n", traceback='distcron:json:"x"')
    deleted.delete()
    before, taken = contents(), ids()
    path = dump("distcron", *flags, format=format)
    empty()
    # Each has the id of the other.
    first, second = sorted(taken)[:2]
    synced(code, **{first: taken[second], second: taken[first]})
    AuditEntry.objects.all().delete()

    load(path)
    assert contents() == before


@pytest.mark.tier("ci")
@pytest.mark.parametrize("release", ends(RELEASES), ids=str)
def test_dump_of_an_earlier_release_loads(release, tmp_path, code):
    insert_released_rows(release)
    old = released_apps(release).get_app_config("distcron").get_models()
    rows = [row for model in old if not model._meta.proxy for row in model.objects.all()]
    path, before, taken = tmp_path / "old.json", contents(), ids()
    path.write_text(serializers.serialize("json", rows, use_natural_primary_keys=True))
    empty()
    synced(code, nightly=max(taken.values()))
    AuditEntry.objects.all().delete()

    load(path)
    assert contents() == before


@pytest.mark.parametrize("flags", [(PRIMARY, FOREIGN), ()], ids=" ".join)
def test_partial_dump_keeps_the_schedule_in_code_that_has_its_id(flags, dump, code):
    pk = make_schedule("other").pk
    path = dump("distcron.Schedule", *flags)
    empty()
    synced(code, cleanup=pk)

    load(path)
    assert ids().keys() == {"other", "cleanup"}
    assert AuditEntry.objects.get().object_id == str(ids()["cleanup"])


@pytest.mark.every_database
def test_natural_dump_replaces_nothing_else_and_loads_twice(dump):
    def create(prefix):
        calendar = Calendar.objects.create(id=1, name=prefix)
        CalendarEntry.objects.create(id=1, calendar=calendar, first="2090-01-01", last="2090-01-01")
        first = make_schedule(f"{prefix}-1", id=1, calendar=calendar)
        ChainLink.objects.create(id=1, schedule=first, follower=make_schedule(f"{prefix}-2", id=2))

    create("a")
    path = dump("distcron", PRIMARY, FOREIGN)
    empty()
    create("b")

    load(path)
    load(path)
    assert sorted(map(str, ChainLink.objects.all())) == [
        "a-1 succeeded → a-2",
        "b-1 succeeded → b-2",
    ]
    days = Schedule.objects.values_list("key", "calendar__name", "calendar__entries__first")
    assert sorted(days.exclude(calendar=None)) == [
        ("a-1", "a", date(2090, 1, 1)),
        ("b-1", "b", date(2090, 1, 1)),
    ]


def test_schedule_with_history_keeps_its_id_and_fencing_token(dump, code):
    make_schedule("cleanup", id=1, notes="from the dump")
    by_id, natural = dump("distcron.Schedule", format="xml"), dump("distcron.Schedule", PRIMARY)
    empty()
    synced(code, cleanup=2)
    run = make_run(Schedule.objects.get())
    models.QuerySet(Schedule).update(fencing_token=9)

    with pytest.raises(IntegrityError):
        load(by_id)
    load(natural)
    stored = Schedule.objects.get()
    assert (stored.pk, stored.notes, stored.fencing_token) == (run.schedule_id, "from the dump", 9)


def test_dump_with_ids_replaces_the_row_with_that_id(dump):
    make_schedule("old", id=1)
    path = dump("distcron.Schedule")
    models.QuerySet(Schedule).update(key="renamed")
    load(path)
    assert ids() == {"old": 1}


def test_handwritten_fixture_needs_no_ids(tmp_path, code):
    synced(code, cleanup=1000)
    values = {"key": "new", "name": "New", "job": "shop.close_books", "kind": "manual"}
    link = {"schedule": ["cleanup"], "follower": ["new"]}
    path = tmp_path / "fixture.json"
    path.write_text(
        json.dumps(
            [
                {"model": "distcron.schedule", "fields": values},
                {"model": "distcron.chainlink", "fields": link},
            ]
        )
    )
    load(path)
    assert str(ChainLink.objects.get()) == "cleanup succeeded → new"


@pytest.mark.tier("ci")
@pytest.mark.parametrize("holder", ["in code", "in code, by id", "with history"])
def test_no_schedule_inherits_the_runs_of_a_deleted_one(holder, dump, code):
    make_schedule("kept", id=1)
    make_run(make_schedule(id=2), id=1).schedule.delete()
    path = dump("distcron", *(() if "by id" in holder else (PRIMARY, FOREIGN)))
    empty()
    synced(code, cleanup=2)
    if holder == "with history":
        make_run(Schedule.objects.get(), id=2)

    load(path)
    assert ids().keys() == {"kept", "cleanup"}
    with pytest.raises(Schedule.DoesNotExist):
        _ = Run.objects.get(pk=1).schedule


@pytest.mark.django_db(transaction=True)
def test_new_schedule_does_not_get_the_id_of_a_deleted_one(dump):
    pk = make_schedule().pk + 1000
    make_run(make_schedule(id=pk)).schedule.delete()
    path = dump("distcron")
    call_command("flush", interactive=False, verbosity=0)

    load(path)
    assert make_schedule().pk > pk


def test_loaded_days_change_the_revision_by_which_processes_cache_a_calendar(dump):
    calendar = Calendar.objects.create(name=" Holidays\x1b", timezone="UTC")
    entry = CalendarEntry.objects.create(calendar=calendar, first="2090-01-01", last="2090-01-01")
    path = dump("distcron.CalendarEntry", PRIMARY, FOREIGN, format="xml")
    entry.delete()
    make_schedule(calendar=calendar)
    before = Schedule.objects.get()
    assert not before.excluded(PRECISE)

    load(path)
    assert Calendar.objects.get().revision != before.calendar.revision
    assert Schedule.objects.get().excluded(PRECISE)


def test_values_differ_only_in_dumps():
    text = 'distcron:json:"x"'
    schedule = make_schedule(notes=text, kind="once", run_at=PRECISE)
    schedule.full_clean()
    schedule.refresh_from_db()
    assert model_to_dict(schedule, ["id", "notes", "run_at"]) == {
        "id": schedule.pk,
        "notes": text,
        "run_at": PRECISE,
    }
    (dumped,) = json.loads(serializers.serialize("json", [schedule]))
    assert (dumped["pk"], dumped["fields"]["notes"]) == (schedule.pk, text)
    assert "id" not in dumped["fields"]


def test_every_key_that_outlives_its_schedule_can_be_dumped():
    for field in (field for model in MODELS for field in model._meta.fields):
        if field.related_model is Schedule and not field.db_constraint:
            assert field.primary_key or isinstance(field, fields.HistoryKey), field


def test_columns_combine_with_djangos_own_types():
    run = make_run()
    values = Coalesce("parent", "schedule"), Concat(models.Value("#"), "job")
    assert Run.objects.values_list(*values).get() == (run.schedule_id, f"#{run.job}")


@pytest.mark.every_database
@pytest.mark.parametrize("flags", FLAGS, ids=" ".join)
def test_tasks_are_restored_over_the_rows_that_migrate_created(dump, use_tasks, flags):
    make_schedule("close", pk=1)
    reset_sequences(MODELS)
    done = sample_tasks.log_in.enqueue("ann", "hunter2-secret")
    run_due()
    waiting = sample_tasks.add.enqueue(2, b=3)
    path = dump("distcron", *flags)
    empty()
    store_task_schedules("migrate")
    for offset in (10**6, 0):
        for pk, key in enumerate(Schedule.objects.order_by("key").values_list("key", flat=True), 1):
            models.QuerySet(Schedule).filter(key=key).update(id=pk + offset)
    keys = {"close", *Schedule.objects.values_list("key", flat=True)}

    load(path)
    run_due()

    assert set(Schedule.objects.values_list("key", flat=True)) == keys
    assert all(run.job == run.schedule.job for run in Run.objects.all())
    assert sample_tasks.add.get_result(waiting.id).return_value == 5
    assert sample_tasks.log_in.get_result(done.id).return_value == "ann:hunter2-secret"
