"""``schedulerctl prune``: counts, confirmation, batches and interruption."""

import json
import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.contrib.auth import get_user_model
from django.contrib.auth.models import Permission
from django.test import override_settings

from distcron_app.database.instants import database_now
from distcron_app.lifecycle import PruneOptions
from distcron_app.lifecycle.history.pruning import count_prunable_and_protected
from distcron_app.management.cli.output import progress
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations.pruning import prune_history
from tests.factories import make_invoice_schedule, make_past_run
from tests.integration.schedulerctl import ctl
from tests.messages import Terms, has_terms
from tests.terminal import read_terminal

pytestmark = pytest.mark.django_db

ROOT = Path(__file__).parents[3]


@pytest.fixture(autouse=True)
def thirty_and_ninety_days() -> Iterator[None]:
    with override_settings(DISTCRON=settings.DISTCRON | {"KEEP_DAYS": 30, "KEEP_FAILED_DAYS": 90}):
        yield


def old_runs(schedule: Schedule, count: int, state: str = "succeeded", days: int = 40) -> None:
    for _ in range(count):
        make_past_run(schedule, state, finished_at=database_now() - timedelta(days=days))


@pytest.fixture
def history() -> Schedule:
    """Three runs beyond the retention period and two within it."""
    schedule = make_invoice_schedule()
    old_runs(schedule, 3)
    old_runs(schedule, 2, days=1)
    return schedule


def test_a_dry_run_counts_and_deletes_nothing(history: Schedule) -> None:
    answer = ctl("prune", "--dry-run")
    assert answer.code == 0
    assert "3 of 5" in answer.out and "would" in answer.out
    assert "dry run" in answer.error
    assert Run.objects.count() == 5
    assert not AuditEntry.objects.exists()


def test_without_a_terminal_it_needs_yes(history: Schedule) -> None:
    answer = ctl("prune")
    assert (answer.code, answer.out) == (5, "")
    assert "3 of 5" in answer.error and "--yes" in answer.error
    assert Run.objects.count() == 5


def test_deletes_and_is_audited_with_the_count(
    history: Schedule, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LOGNAME", "ops")
    answer = ctl("prune", "--yes", "--reason", "disk is full")
    assert (answer.code, answer.out) == (0, "3 runs deleted.\n")
    assert Run.objects.count() == 2
    entry = AuditEntry.objects.get()
    assert (entry.actor, entry.via, entry.verb, entry.reason) == (
        "cli:ops",
        "cli",
        "prune",
        "disk is full",
    )
    assert (entry.object_type, entry.object_id, entry.object_label) == ("run", "", "runs")
    assert entry.after == {"deleted": 3}


def test_limits_and_schedule_of_the_command_line_come_first(history: Schedule) -> None:
    other = make_invoice_schedule("other")
    old_runs(other, 2)
    old_runs(history, 3, "failed", days=2)
    words = ["prune", "--schedule", "invoice-close", "--keep-days", "0", "--keep-failed", "1"]
    assert ctl(*words, "--yes").out == "2 runs deleted.\n"
    assert Run.objects.filter(schedule=other).count() == 2
    entry = AuditEntry.objects.get()
    assert (entry.object_type, entry.object_id) == ("schedule", str(history.pk))
    assert entry.after == {"deleted": 2, "keep_days": 0, "keep_failed": 1}


def test_nothing_to_delete_is_shown_and_not_audited() -> None:
    answer = ctl("prune")
    assert answer.code == 0
    assert "Nothing to delete" in answer.out
    assert not AuditEntry.objects.exists()


def test_json_has_the_numbers(history: Schedule) -> None:
    asked = {"version": 1, "verb": "prune", "schedule": None, "runs": 5, "prunable": 3}
    asked |= {"prunable_one_offs": 0, "deleted_one_offs": 0}
    assert ctl("prune", "--dry-run", "--json").data == asked | {"dry_run": True, "deleted": 0}
    assert ctl("prune", "--yes", "--json").data == asked | {"dry_run": False, "deleted": 3}


def test_a_pipe_gets_a_plain_line_periodically(
    history: Schedule, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress, "_LINE_EVERY_SECONDS", 0.0)
    answer = ctl("prune", "--yes", "--batch", "1")
    lines = answer.error.splitlines()
    assert [line.partition("  ")[0] for line in lines[:3]] == [
        "1 of 3 runs deleted",
        "2 of 3 runs deleted",
        "3 of 3 runs deleted",
    ]
    assert "33 %" in lines[0]
    assert "\r" not in answer.error
    assert ctl("prune", "--yes", "-q").error == ""


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["--schedule", "invoice-clos"], "Did you mean invoice-close?"),
        (["--keep-days", "-1"], ("--keep-days:", "0 to 36500,", "'-1'")),
        (["--keep-failed", "x"], ("--keep-failed:", "0 to 10000000,", "'x'")),
        (["--batch", "0"], ("--batch:", "1 to 10000,", "'0'")),
        (["--user", "nobody"], "user 'nobody': not found"),
    ],
)
def test_invalid_arguments_report_the_allowed_values(
    history: Schedule, words: list[str], text: Terms
) -> None:
    answer = ctl("prune", *words, "--yes")
    assert answer.code != 0
    assert has_terms(answer.error, text)
    assert Run.objects.count() == 5


def test_a_user_needs_the_permission_to_delete_runs(history: Schedule) -> None:
    siti = get_user_model().objects.create_user("siti")
    refused = ctl("prune", "--yes", "--user", "siti")
    assert refused.code == 5
    assert "distcron.delete_run" in refused.error
    siti.user_permissions.set(Permission.objects.filter(codename="delete_run"))
    assert ctl("prune", "--yes", "--user", "siti").code == 0
    assert AuditEntry.objects.get().actor == "siti"


def test_stops_between_batches_on_request(history: Schedule) -> None:
    reported: list[int] = []

    def should_continue(count: int) -> bool:
        reported.append(count)
        return count < 2

    done = prune_history(
        PruneOptions(), actor="cli:ops", via="cli", batch=1, should_continue=should_continue
    )
    assert (done, reported) == (2, [1, 2])
    assert count_prunable_and_protected()[0] == 1
    assert AuditEntry.objects.get().after == {"deleted": 2}


def test_deletions_before_an_error_are_audited(history: Schedule) -> None:
    def should_continue(_count: int) -> bool:
        raise ConnectionError

    with pytest.raises(ConnectionError):
        prune_history(
            PruneOptions(), actor="cli:ops", via="cli", batch=2, should_continue=should_continue
        )
    assert AuditEntry.objects.get().after == {"deleted": 2}


class OnTerminal:
    """The command as a subprocess, with a database file and a terminal."""

    def __init__(self, folder: Path) -> None:
        self.environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": "project.settings",
            "DATABASE_URL": f"sqlite:///{folder}/db.sqlite3",
            "DISTCRON_DATA_DIR": str(folder),
            "NO_COLOR": "1",
            "TERM": "xterm",
        }
        self.environment.pop("REDIS_URL", None)

    def python(self, code: str) -> str:
        words = [sys.executable, "manage.py", "shell", "--no-imports", "-c", code]
        done = subprocess.run(
            words, env=self.environment, cwd=ROOT, check=True, capture_output=True, text=True
        )
        return done.stdout

    def start(self, *words: str) -> tuple[subprocess.Popen[bytes], int]:
        ours, theirs = pty.openpty()
        process = subprocess.Popen(
            [sys.executable, "manage.py", "schedulerctl", "prune", *words],
            env=self.environment,
            cwd=ROOT,
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
        )
        os.close(theirs)
        return process, ours


FILL = """
from datetime import timedelta
from distcron_app.database.instants import database_now
from distcron_app.models import Run, Schedule
s = Schedule.objects.create(key="k", name="k", job="project.demo.heartbeat", cron="0 0 * * *")
at = database_now() - timedelta(days=400)
Run.objects.bulk_create([
    Run(schedule=s, schedule_name="k", job="x", delivery="at_most_once", due_at=at,
        finished_at=at, state="succeeded") for _ in range(2000)])
"""
LEFT = """
from distcron_app.models import AuditEntry, Run
import json
pruned = AuditEntry.objects.filter(verb="prune")
print(json.dumps([Run.objects.count(), [entry.after["deleted"] for entry in pruned]]))
"""


@pytest.fixture
def project(tmp_path: Path, copy_database) -> OnTerminal:
    copy_database(tmp_path)
    terminal = OnTerminal(tmp_path)
    terminal.python(FILL)
    return terminal


def remaining_output(terminal: int) -> str:
    shown = b"".join(iter(lambda: read_terminal(terminal), b""))
    os.close(terminal)
    return shown.decode()


def remaining_rows(project: OnTerminal) -> Any:
    return json.loads(project.python(LEFT))


@pytest.mark.tier("ci")
def test_a_terminal_is_asked_and_shows_a_bar(project: OnTerminal) -> None:
    process, terminal = project.start("--batch", "500")
    os.write(terminal, b"y\n")
    shown = remaining_output(terminal)
    assert process.wait(60) == 0
    assert "Delete 2,000 of 2,000 runs? [y/N]" in shown
    assert "\r500 of 2,000 runs deleted  ▓▓▓▓▓░░░░░░░░░░░░░░░ 25 %" in shown
    assert "ETA 0:00" in shown
    assert shown.splitlines()[-1] == "2,000 runs deleted."
    assert remaining_rows(project) == [0, [2000]]


@pytest.mark.tier("ci")
def test_no_on_a_terminal_changes_nothing(project: OnTerminal) -> None:
    process, terminal = project.start()
    os.write(terminal, b"n\n")
    shown = remaining_output(terminal)
    assert process.wait(60) == 5
    assert "not confirmed" in shown
    assert remaining_rows(project) == [2000, []]


@pytest.mark.tier("ci")
def test_ctrl_c_ends_between_two_batches_and_is_audited(project: OnTerminal) -> None:
    process, terminal = project.start("--yes", "--batch", "1")
    shown = b""
    while b"runs deleted" not in shown:
        shown += read_terminal(terminal)
    process.send_signal(signal.SIGINT)
    text = shown.decode() + remaining_output(terminal)
    assert process.wait(60) == 130
    assert "interrupted" in text
    assert "manage.py schedulerctl prune" in text
    assert "Traceback" not in text
    rows, (deleted,) = remaining_rows(project)
    assert 0 < deleted < 2000
    assert rows == 2000 - deleted
