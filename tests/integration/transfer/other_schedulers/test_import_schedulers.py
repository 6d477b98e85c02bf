"""Edge cases of import-celery-beat and import-django-q. tests/hosts uses the real packages."""

from datetime import UTC, datetime

import pytest
from django.db import connection

from distcron_app.management.commands import schedulerctl
from distcron_app.models import Schedule
from distcron_app.transfer.other_schedulers import scheduler_tables
from tests.factories import make_schedule
from tests.integration.import_builders import outcomes, report, run_import, tables_of
from tests.integration.set_based import count_statements

pytestmark = pytest.mark.django_db(transaction=True)

JOB = "project.demo.invoice_close"
CALL_COMMAND = "django.core.management.call_command"
LATER = datetime(2090, 1, 1, 20, tzinfo=UTC)


@pytest.fixture
def add_task():
    with tables_of(scheduler_tables._PeriodicTask, scheduler_tables._Interval):
        interval = scheduler_tables._Interval.objects.create(every=5_000_000, period="microseconds")
        defaults = {"task": JOB, "interval_id": interval.pk, "enabled": True, "one_off": False}
        yield lambda name, **row: scheduler_tables._PeriodicTask.objects.create(
            name=name, **defaults | row
        )


@pytest.fixture
def add_row():
    defaults = {"func": JOB, "schedule_type": "H", "repeats": -1, "next_run": LATER}
    with tables_of(scheduler_tables._QSchedule):
        yield lambda **row: scheduler_tables._QSchedule.objects.create(**defaults | row)


def test_beat_fields_are_carried_over_or_reported(add_task):
    add_task(
        "a",
        args="null",
        kwargs="null",
        queue="shop.mail",
        headers='{"schema": "x"}',
        priority=0,
        exchange="e",
        routing_key="r",
    )
    add_task("done", one_off=True, total_run_count=1)

    answer = run_import("import-celery-beat")

    row = Schedule.objects.get(key="a")
    assert (row.arguments, row.interval_seconds, row.queue) == ({}, 5, "shop-mail")
    assert "exchange=e, routing_key=r, priority=0, headers.schema." in report(answer)
    assert Schedule.objects.get(key="done").state == "paused"


@pytest.mark.tier("ci")
def test_statements_do_not_grow_with_the_rows(add_row):
    def count(size):
        for number in range(size):
            add_row(name=f"cron-{size}-{number}", schedule_type="C", cron="0 8 * * *")
            add_row(name=f"once-{size}-{number}", schedule_type="O")
        return count_statements(lambda: run_import("import-django-q", "--disable-source"))

    count(1)  # Later imports also read the schedules of this one.
    assert count(2) == count(6)
    assert Schedule.objects.filter(imported_from__enabled=False).count() == 18


@pytest.mark.parametrize(("other", "is_error"), [(JOB, False), ("billing.unknown", True)])
def test_an_unneeded_cleanup_task_is_not_an_error(add_task, capsys, other, is_error):
    add_task("cleanup", task="celery.backend_cleanup")
    add_task("other", task=other)

    with pytest.raises(SystemExit) as raised:
        schedulerctl.Command().run_from_argv(["", "schedulerctl", "import-celery-beat", "--yes"])

    assert raised.value.code == 3
    assert ("error:" in capsys.readouterr().err) is is_error


def test_an_unknown_beat_task_is_reported_with_both_remedies(add_task):
    add_task("remote", task="billing.tasks.remote")

    text = report(run_import("import-celery-beat"))

    assert "--job billing.tasks.remote=JOB" in text
    assert "CELERY_TASKS" in text or "__init__.py" in text


def test_a_django_q_function_without_a_job_is_shown_as_one(add_row):
    add_row(func="shop.tasks.close")

    text = report(run_import("import-django-q"))

    assert "from shop.tasks import close; job(close)" in text
    assert "--job shop.tasks.close=JOB" in text


def test_a_django_q_function_finds_its_job_under_another_name(add_row):
    add_row(func="tests.factories.call_api", args="'key'")

    run_import("import-django-q")

    assert Schedule.objects.get().job == "tests.call_api"


def test_invalid_beat_rows_do_not_stop_the_import(add_task):
    invalid = [{"args": text} for text in ("5", "[", "[" * 50_000, "1" * 70_000, "[NaN]")]
    invalid += [{"kwargs": "[1]"}, {"args": "[1]", "kwargs": '{"batch": 2}'}, {"interval_id": 99}]
    for number, row in enumerate([*invalid, {}]):
        add_task(f"t{number}", **row)

    assert outcomes(run_import("import-celery-beat")) == [("refused", None)] * 8 + [
        ("created", "t8")
    ]


def test_invalid_django_q_rows_do_not_stop_the_import(add_row):
    invalid = [{"args": text} for text in ("{[]}", "b'a'", "-" * 60_000 + "1", "(" * 500)]
    invalid += [{"kwargs": text} for text in ("{1}", "**{}", "q_options=1", "{1: 2}")]
    invalid += [{"schedule_type": "X"}, {"func": CALL_COMMAND}]
    for row in [*invalid, {}]:
        add_row(name="a", **row)

    assert outcomes(run_import("import-django-q")) == [("refused", None)] * 10 + [("created", "a")]


def test_django_q_fields_are_carried_over_or_reported(add_row):
    options = "q_options={'timeout': 90, 'save': False}"
    add_row(
        schedule_type="C",
        cron="0 3 */2 * 1",
        cluster="slow",
        intended_date_kwarg="day",
        kwargs=options,
    )

    answer = run_import("import-django-q")

    row = Schedule.objects.get()
    assert (row.cron, row.starts_at) == ("0 3 1-31/2 * 1", LATER)
    assert (row.queue, row.run_timeout_seconds) == ("slow", 90)
    assert "q_options.save. intended_date_kwarg day is not passed" in report(answer)


def test_call_command_options_become_flags(add_row, settings):
    options = "interactive=False, clear=True, link=False, ignore=['a', 'b'], verbosity=0"
    add_row(func=CALL_COMMAND, args="'collectstatic'", kwargs=options)
    add_row(func=CALL_COMMAND, args="'collectstatic'", kwargs="colour=1")
    settings.DISTCRON = settings.DISTCRON | run_import("import-django-q").data["required_settings"]

    answer = run_import("import-django-q")

    flags = ["--noinput", "--clear", "--ignore=a", "--ignore=b", "--verbosity=0"]
    assert Schedule.objects.get(key="collectstatic").arguments["args"] == flags
    assert "The option colour" in report(answer)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("has_record", [True, False])
def test_deleting_a_row_does_not_shift_the_others(add_row, has_record):
    rows = [add_row(args=str(batch)) for batch in (1, 2, 3)]
    keys = [key for _outcome, key in outcomes(run_import("import-django-q"))]
    rows[0].delete()
    if not has_record:
        Schedule.objects.update(imported_from=None)

    assert outcomes(run_import("import-django-q")) == [("unchanged", key) for key in keys[1:]]


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.parametrize("has_record", [True, False])
def test_only_the_schedule_of_a_deleted_row_is_paused(add_row, has_record):
    add_row(name="mapped", func="shop.close")
    gone, once = add_row(name="gone"), add_row(name="once", schedule_type="O")
    run_import("import-django-q", "--job", f"shop.close={JOB}")
    make_schedule("unrelated")
    Schedule.objects.filter(key="once").update(state="exhausted")
    if not has_record:
        Schedule.objects.update(imported_from=None)
    gone.delete()
    once.delete()

    answer = run_import("import-django-q", "--pause-removed")

    assert answer.data["removed"] == [{"key": "gone", "outcome": "paused"}]


def test_two_schedulers_do_not_overwrite_each_other(add_task, add_row):
    add_task("close")
    add_row(name="close")
    run_import("import-celery-beat")

    assert outcomes(run_import("import-django-q")) == [("created", "close-2")]


@pytest.mark.every_database
def test_tables_of_other_versions_are_read(add_row):
    add_row()
    with connection.cursor() as cursor:
        cursor.execute("ALTER TABLE django_q_schedule RENAME COLUMN intended_date_kwarg TO tenant")

    answer = run_import("import-django-q")

    assert (answer.code, "Not carried over: tenant." in report(answer)) == (0, True)
