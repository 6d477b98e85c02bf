"""``schedulerctl add``: a schedule from the shell."""

import pytest
from django.contrib.auth import get_user_model

from distcron_app.models import AuditEntry, Schedule
from tests.factories import make_invoice_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db
GREET = ("add", "hello", "project.demo.greet")


def test_makes_a_schedule_with_typed_arguments_and_says_when_it_comes() -> None:
    answer = ctl(*GREET, "0 9 * * *", "0 18 * * *", "--arg", "name=12", "--reason", "try it")

    assert answer.code == 0, answer.error
    assert answer.lines[0] == "hello  project.demo.greet"
    assert answer.lines[1] == "when  At 09:00 and 18:00 every day (Asia/Jakarta)"
    assert answer.lines[2].startswith("next  ") and ":00 WIB  in " in answer.lines[2]
    schedule = Schedule.objects.get(key="hello")
    assert (schedule.cron, schedule.arguments["name"]) == ("0 9 * * *\n0 18 * * *", "12")
    assert schedule.next_run_at is not None
    entry = AuditEntry.objects.get()
    assert (entry.verb, entry.via, entry.reason) == ("add", "cli", "try it")


def test_dry_run_prints_the_same_result_and_creates_nothing() -> None:
    answer = ctl(
        *(*GREET, "0 9 * * *", "--arg", "name=Siti", "--tz", "Europe/Riga", "--set", "priority=5"),
        *("--dry-run", "--json"),
    )
    assert (answer.data["timezone"], answer.data["dry_run"]) == ("Europe/Riga", True)
    assert answer.data["next_run_at"] is not None
    assert not Schedule.objects.exists()
    assert not AuditEntry.objects.exists()


def test_other_schedule_kinds_are_set_by_field() -> None:
    words = ("--arg", "name=Siti", "--set", "interval_seconds=90")
    assert ctl(*GREET, *words).code == 0
    assert Schedule.objects.get(key="hello").kind == "interval"


@pytest.mark.parametrize(
    ("words", "code", "problem"),
    [
        (("project.demo.greet", "0 25 * * *", "--arg", "name=x"), 2, "Hour '25'"),
        (("project.demo.greet", "0 2 * * *"), 2, "name: is required"),
        (("project.demo.greet", "--arg", "name=x"), 2, "CRON"),
        (("project.demo.gret", "0 2 * * *"), 2, "Did you mean 'project.demo.greet'"),
        (("project.demo.heartbeat", "0 2 * * *", "--set", "prority=1"), 2, "Did you mean priority"),
        (("project.demo.heartbeat", "0 2 * * *", "--user", "siti"), 5, "lacks the permission"),
    ],
)
def test_invalid_input_is_reported_and_creates_nothing(
    words: tuple[str, ...], code: int, problem: str
) -> None:
    get_user_model().objects.create_user("siti")
    answer = ctl("add", "hello", *words)
    assert answer.code == code
    assert problem in answer.error
    assert not Schedule.objects.exists()


def test_a_schedule_that_exists_is_left_as_it_is() -> None:
    make_invoice_schedule("hello")
    answer = ctl(*GREET, "0 9 * * *", "--arg", "name=Siti")
    assert answer.code == 5
    assert "already exists" in answer.error
    assert Schedule.objects.get().cron == "0 2 * * *"
