"""``retry``, ``cancel``, ``pause`` and ``resume`` with ``--all``."""

import signal
from typing import Any

import pytest
from django.db.models.signals import post_save

from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Run, Schedule
from distcron_app.operations import batches
from tests.factories import make_past_run, make_schedule, make_user
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

MAIL = ("--all", "--tag", "mail")


@pytest.fixture(autouse=True)
def customers() -> list[Schedule]:
    made = [make_schedule(f"digest-{number}", tags="mail") for number in range(3)]
    for schedule in (*made, make_schedule("close")):
        make_past_run(schedule, "failed")
    return made


def test_the_count_comes_first_and_nothing_changes_without_confirmation() -> None:
    refused, dry_run = ctl("retry", *MAIL), ctl("retry", *MAIL, "--dry-run")
    assert (refused.code, dry_run.code) == (5, 0)
    assert refused.error.startswith("3 runs match.")
    assert "3 runs would change." in dry_run.error.splitlines()
    assert not AuditEntry.objects.exists()


def test_a_skipped_run_is_reported_with_exit_code_3(customers: list[Schedule]) -> None:
    make_past_run(customers[0], "failed", job="gone")
    answer = ctl("retry", *MAIL, "--yes", "--json")
    assert (answer.code, answer.data["total"], answer.data["changed"]) == (3, 4, 3)
    assert answer.data["skipped"] == [{"reason": "Job 'gone': not registered.", "count": 1}]


def test_matching_runs_are_cancelled_by_a_permitted_user(customers: list[Schedule]) -> None:
    for schedule in customers:
        make_past_run(schedule, "queued")
    words = ("cancel", "--all", "--schedule", "digest-1", "--reason", "wrong", "--yes", "--user")
    assert ctl(*words, make_user().username).code == 5
    assert ctl(*words, make_user("cancel_run").username).code == 0
    assert Run.objects.get(state="cancelled").schedule == customers[1]


def test_an_interrupted_retry_continues_without_repeating_a_run(monkeypatch) -> None:
    monkeypatch.setattr(batches, "_BATCH_SIZE", 1)

    def interrupt(**_kwargs: Any) -> None:
        signal.raise_signal(signal.SIGINT)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    post_save.connect(interrupt, sender=Run)
    try:
        answer = ctl("retry", *MAIL, "--yes")
    finally:
        post_save.disconnect(interrupt, sender=Run)
        signal.signal(signal.SIGINT, previous)
    assert answer.code == 130
    assert (
        Run.objects.filter(state="queued").update(state="failed", finished_at=database_now()) == 1
    )
    ended_by = answer.error.split("--ended-by ")[-1].split()[0]
    assert ctl("retry", *MAIL, "--yes", "--ended-by", ended_by, "--json").data["changed"] == 2


@pytest.mark.tier("ci")
@pytest.mark.parametrize("verb", ["retry", "cancel", "pause", "resume"])
@pytest.mark.parametrize(
    "words",
    [
        *(("--all", flag, " ") for flag in ("--tag", "--owner", "--key-prefix")),
        *(("--all", flag, "") for flag in ("--pause-reason", "--queue", "--state", "--job")),
        ("--all", "--tga", "mail"),
        ("--tag", "mail"),
        ("1", "--tag", "mail"),
    ],
)
def test_a_bad_filter_changes_nothing(verb: str, words: tuple[str, ...]) -> None:
    assert ctl(verb, *words, "--reason", "x", "--yes").code in (1, 2)  # 1 is the parser's here
    assert not AuditEntry.objects.exists()


def test_all_runs_need_a_filter() -> None:
    assert ctl("retry", "--all", "--yes").code == 2


def test_an_earlier_pause_outlasts_an_outage() -> None:
    ctl("pause", "digest-0", "--reason", "on holiday")
    assert ctl("pause", *MAIL, "--reason", "outage", "--yes").code == 0
    lines = [line.split() for line in ctl("resume", *MAIL, "--dry-run").error.splitlines()]
    assert ["2", "outage"] in lines and ["1", "on", "holiday"] in lines
    assert lines[0][0] == "3"
    assert ["3", "schedules", "would", "change."] in lines
    assert ctl("resume", "--all", "--pause-reason", "outage", "--yes").code == 0
    assert Schedule.objects.get(state="paused").key == "digest-0"
