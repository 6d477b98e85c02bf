"""``schedulerctl edit --set``. The interactive editor is in test_schedulerctl_process."""

import tempfile
from pathlib import Path
from unittest.mock import Mock

import pytest
from django.contrib.auth import get_user_model

from distcron_app import job
from distcron_app.database.instants import database_now
from distcron_app.errors import StaleVersion
from distcron_app.management.cli.subcommands import edit
from distcron_app.models import AuditEntry, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.transfer.documents import editable_text, parse_edited
from distcron_app.transfer.plans import import_schedules
from tests.factories import make_invoice_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db
AUTHOR = Actor("ratna", user=None, via="cli", reason="")


@job(name="tests.report_to")
def report_to(api_token: str) -> None:
    """Take a secret."""


def test_changes_the_named_fields_and_records_the_actor() -> None:
    schedule = make_invoice_schedule()

    answer = ctl(
        *("edit", "invoice-close", "--set", "cron=0 19 * * *", "--set", "priority=10"),
        *("--reason", "books close later"),
    )

    assert answer.code == 0
    assert answer.lines[:2] == [
        "Cron expression  0 2 * * * → 0 19 * * *",
        "Priority         0 → 10",
    ]
    assert answer.lines[2].startswith("Next run         ")
    assert "19:00 WIB" in answer.lines[2]
    schedule.refresh_from_db()
    assert (schedule.cron, schedule.priority) == ("0 19 * * *", 10)
    assert schedule.next_run_at is not None and schedule.next_run_at.hour == 12
    entry = AuditEntry.objects.get()
    assert (entry.verb, entry.via, entry.reason) == ("change", "cli", "books close later")
    assert entry.after == {"cron": "0 19 * * *", "priority": 10}


def test_a_dry_run_says_when_it_would_come_next_and_changes_nothing() -> None:
    schedule = make_invoice_schedule()

    answer = ctl("edit", "invoice-close", "--set", "cron=0 19 * * *", "--dry-run", "--json")

    assert answer.data == {
        "version": 1,
        "verb": "edit",
        "dry_run": True,
        "key": "invoice-close",
        "changed": ["cron"],
        "before": {"cron": "0 2 * * *"},
        "after": {"cron": "0 19 * * *"},
        "next_run_at": answer.data["next_run_at"],
    }
    assert answer.data["next_run_at"].endswith("T12:00:00Z")
    schedule.refresh_from_db()
    assert schedule.cron == "0 2 * * *"
    assert not AuditEntry.objects.exists()


@pytest.mark.parametrize(
    ("pair", "column", "value"),
    [
        ("interval_seconds=90", "kind", "interval"),
        ("max_runs=", "max_runs", None),
        ("retry_stops_at_next=true", "retry_stops_at_next", True),
        ('arguments={"batch": 7}', "arguments", {"batch": 7}),
        ("notes=12", "notes", "12"),
    ],
)
def test_a_value_is_read_as_its_column_says(pair: str, column: str, value: object) -> None:
    make_invoice_schedule(max_runs=5)

    assert ctl("edit", "invoice-close", "--set", pair).code == 0

    assert getattr(Schedule.objects.get(), column) == value


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (("--set", "crn=0 19 * * *"), 2, "Did you mean cron?"),
        (("--set", "cron=0 25 * * *"), 2, "cron: "),
        (("--set", "priority=high"), 2, "priority: "),
        ((), 2, "--set is required"),
        (("--set", "priority=1", "--user", "dewi"), 5, "lacks the permission"),
    ],
)
def test_invalid_edit_is_reported_and_changes_nothing(
    words: tuple[str, ...], code: int, text: str
) -> None:
    get_user_model().objects.create_user("dewi")
    before = make_invoice_schedule().version

    answer = ctl("edit", "invoice-close", *words)

    assert (answer.code, answer.out) == (code, "")
    assert text in answer.error
    assert Schedule.objects.get().version == before


def test_a_schedule_in_code_is_changed_there() -> None:
    make_invoice_schedule(defined_in="billing/jobs.py:41")

    answer = ctl("edit", "invoice-close", "--set", "priority=1")

    assert answer.code == 5
    assert "billing/jobs.py:41" in answer.error


def test_arguments_and_notes_of_a_schedule_in_code_are_changed_here() -> None:
    make_invoice_schedule(
        defined_in="billing/jobs.py:41", arguments={"batch": 5}, notes="Ask Budi."
    )

    assert ctl("edit", "invoice-close", "--set", 'arguments={"batch": 7}').code == 0

    schedule = Schedule.objects.get()
    assert (schedule.arguments, schedule.overridden) == ({"batch": 7}, {"arguments": {"batch": 5}})
    assert "arguments: {'batch': 5}" in ctl("show", "invoice-close").out
    assert ctl("edit", "invoice-close", "--set", 'arguments={"batch": 5}').code == 0
    assert Schedule.objects.get().overridden is None


def test_deleting_a_line_in_the_editor_restores_the_code_value() -> None:
    said = {"arguments": {"batch": 5}, "notes": "Ask Budi."}
    schedule = make_invoice_schedule(
        defined_in="billing/jobs.py:41", arguments={"batch": 7}, notes="mine", overridden=said
    )
    text = editable_text(schedule)
    assert text == (
        'arguments:\n  batch: 7\nnotes: mine\n\n#arguments: {"batch": 5}\n#notes: "Ask Budi."\n'
    )

    (done,) = import_schedules([parse_edited(schedule, text.replace("notes: mine\n", ""))], AUTHOR)
    assert (done.problems, done.changed) == ((), ("notes",))
    stored = Schedule.objects.get()
    assert (stored.notes, stored.overridden) == ("Ask Budi.", {"arguments": {"batch": 5}})

    (done,) = import_schedules([parse_edited(stored, "")], AUTHOR)
    assert (done.problems, done.changed) == ((), ("arguments",))
    assert Schedule.objects.get().overridden is None


def test_editing_a_schedule_removed_from_code_makes_it_user_managed() -> None:
    make_invoice_schedule(defined_in="billing/jobs.py:41", left_code_at=database_now())
    assert ctl("edit", "invoice-close", "--set", "priority=1").code == 0
    assert (Schedule.objects.get().defined_in, Schedule.objects.get().priority) == ("", 1)


def test_an_unknown_schedule_exits_with_4() -> None:
    assert ctl("edit", "invoice", "--set", "priority=1").code == 4


def test_a_text_that_is_left_as_it_is_changes_nothing() -> None:
    secret = {"api_token": "s3cret"}
    schedule = make_invoice_schedule(job="tests.report_to", arguments=secret, notes="Ask Budi: 1")

    text = editable_text(schedule)
    (done,) = import_schedules([parse_edited(schedule, text)], AUTHOR)

    assert "s3cret" not in text
    assert (done.outcome, done.problems) == ("unchanged", ())


def test_the_editor_must_save_utf8(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    schedule = make_invoice_schedule()
    text = editable_text(schedule).replace(f"name: {schedule.name}", "name: Отчёт")
    encodings = iter(["cp1251", "utf-16", "utf-8-sig"])
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(edit, "_run_editor", lambda path: path.write_text(text, next(encodings)))
    monkeypatch.setattr("sys.stdin", Mock(isatty=lambda: True))
    console = Mock()

    edit._edit_interactively(console, schedule, AUTHOR, dry_run=False)

    errors = [call.args[0] for call in console.error.call_args_list]
    assert [str(tmp_path) in each and "save it as UTF-8" in each for each in errors] == [True, True]
    assert Schedule.objects.get().name == "Отчёт"


def test_stale_edit_is_rejected() -> None:
    schedule = make_invoice_schedule()
    text = editable_text(schedule).replace("#priority: 0", "priority: 7")
    ctl("edit", "invoice-close", "--set", "notes=mine")

    with pytest.raises(StaleVersion):
        import_schedules([parse_edited(schedule, text)], AUTHOR)
