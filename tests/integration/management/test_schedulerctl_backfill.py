"""``schedulerctl backfill``, ``backfills`` and ``run --at``."""

from typing import Any

import pytest

from distcron_app.models import AuditEntry, Backfill, Run, Schedule
from tests.factories import make_invoice_schedule, make_past_run, make_user
from tests.integration.schedulerctl import Answer, ctl
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db(transaction=True)

RANGE = ("--from", "2026-06-01", "--to", "2026-06-03")


def backfill(*words: str) -> Answer:
    return ctl("backfill", "invoice-close", *RANGE, *words)


def test_a_dry_run_counts_and_writes_nothing() -> None:
    make_invoice_schedule()
    answer = backfill("--dry-run", "--per-minute", "2")
    assert answer.code == 0
    span, pace = answer.lines
    assert span.startswith("3 runs ")
    assert has_terms(span, ("invoice-close", "01 Jun 2026 02:00 WIB", "03 Jun 2026 02:00 WIB"))
    assert has_terms(pace, ("sequentially", " 2 runs per minute", " 1 min"))
    assert "dry run" in answer.error
    assert not Run.objects.exists()


def test_exclusions_are_reported() -> None:
    schedule = make_invoice_schedule()
    instant = "2026-06-01T19:00:00+00:00"
    make_past_run(schedule, "succeeded", nominal_at=instant)
    left_out = backfill("--dry-run")
    assert left_out.lines[0].startswith("2 runs of invoice-close")
    assert "Excluded: 1 scheduled time" in left_out.lines[2]
    repeated = backfill("--dry-run", "--repeat")
    assert repeated.lines[0].startswith("3 runs")
    assert "1 of them" in repeated.lines[2]
    assert backfill("--dry-run", "--repeat", "failed").lines[0].startswith("2 runs")


def test_it_queues_the_counted_runs_and_shows_how_to_follow_them() -> None:
    make_invoice_schedule()
    answer = backfill("--yes", "--reason", "after the outage")
    row = Backfill.objects.get()
    assert answer.code == 0
    assert answer.lines[-1] == f"backfill {row.pk}: 3 runs queued."
    assert f"backfills show {row.pk}" in answer.error
    assert set(Run.objects.values_list("state", "trigger")) == {("queued", "backfill")}
    entry = AuditEntry.objects.get()
    assert (entry.verb, entry.via, entry.reason) == ("backfill", "cli", "after the outage")
    assert entry.actor.startswith("cli:")


def test_without_a_terminal_it_needs_a_yes() -> None:
    make_invoice_schedule()
    answer = backfill()
    assert answer.code == 5
    assert "Queue 3 runs? Not confirmed." in answer.error
    assert not Run.objects.exists()


def test_its_json_has_the_plan_and_the_backfill() -> None:
    make_invoice_schedule(arguments={"batch": 5})
    counted = backfill("--dry-run", "--json").data
    assert (counted["verb"], counted["dry_run"], counted["backfill"]) == ("backfill", True, None)
    assert counted["plan"] == {
        "key": "invoice-close",
        "timezone": "Asia/Jakarta",
        "runs": 3,
        "first_at": "2026-05-31T19:00:00Z",
        "last_at": "2026-06-02T19:00:00Z",
        "repeated": 0,
        "existing": 0,
        "excluded": 0,
        "upcoming": 0,
        "outside": 0,
        "paced_seconds": 0.0,
        "may_skip": [],
    }
    done = backfill("--yes", "--json", "--arguments", '{"batch": 7}').data
    assert done["plan"]["runs"] == 3
    facts = done["backfill"]
    assert (facts["schedule"], facts["runs"], facts["ended"]) == ("invoice-close", 3, 0)
    assert (facts["state"], facts["states"], facts["arguments"]) == (
        "active",
        {"queued": 3},
        {"batch": 7},
    )


def test_nothing_left_to_run_is_not_an_error() -> None:
    make_invoice_schedule()
    backfill("--yes")
    answer = backfill("--yes")
    assert answer.code == 0
    summary, excluded = answer.lines
    assert "nothing to run" in summary and "Excluded: 3 " in excluded
    assert Backfill.objects.count() == 1


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (("--from", "soon", "--to", "2026-06-03"), 2, ("--from", "'soon'", "not a date")),
        (("--from", "2026-06-03", "--to", "2026-06-01"), 2, "end is before"),
        (("--from", "2097-06-03", "--to", "2098-06-01"), 2, "in the future"),
        ((*RANGE, "--most-active", "2"), 2, "concurrency limit"),
        ((*RANGE, "--overlap", "side_by_side", "--most-active", "2"), 2, "allows 1 active run"),
        ((*RANGE, "--arguments", '{"batch": "x"}'), 2, "batch: "),
        ((*RANGE, "--user", "nobody"), 4, "user 'nobody': not found"),
    ],
)
def test_invalid_input_is_reported(words: tuple[str, ...], code: int, text: Terms) -> None:
    make_invoice_schedule()
    answer = ctl("backfill", "invoice-close", "--yes", *words)
    assert answer.code == code
    assert has_terms(answer.error, text)
    assert not Run.objects.exists()


@pytest.mark.parametrize("lacking", ["distcron.backfill_schedule", "auth.view_group"])
def test_a_user_needs_the_permission_and_the_one_of_the_job(lacking: str) -> None:
    make_invoice_schedule(job="tests.call_api", arguments={"api_key": "s3cr3t"})
    needed = {"distcron.backfill_schedule", "auth.view_group"}
    make_user(*(needed - {lacking}), username="siti")
    answer = backfill("--yes", "--user", "siti")
    assert answer.code == 5
    assert lacking in answer.error
    assert not Run.objects.exists()


def test_backfills_are_listed_with_how_far_they_are() -> None:
    assert "--all" in ctl("backfills").error
    assert "--dry-run" in ctl("backfills", "--all").error
    make_invoice_schedule()
    backfill("--yes")
    Run.objects.filter(pk=Run.objects.first().pk).update(state="succeeded")
    listed = ctl("backfills")
    assert listed.lines[0].split()[:4] == ["ID", "STATE", "KEY", "FROM"]
    assert "invoice-close" in listed.lines[1]
    assert "33 %" in listed.lines[1]
    Backfill.objects.update(state="done")
    assert ctl("backfills").lines == []
    assert [row["state"] for row in ctl("backfills", "--all", "--json").data["backfills"]] == [
        "done"
    ]


def test_one_backfill_is_shown_with_a_bar_and_its_states() -> None:
    make_invoice_schedule()
    backfill("--yes", "--reason", "after the outage")
    row = Backfill.objects.get()
    Run.objects.filter(pk=Run.objects.first().pk).update(state="failed")
    answer = ctl("backfills", "show", str(row.pk))
    assert answer.code == 0
    assert answer.lines[0].startswith(f"backfill {row.pk} of invoice-close · ▶ active")
    assert answer.lines[1].startswith("▓▓▓▓▓▓░░░░░░░░░░░░░░ 33 % · 1 of 3 runs finished · about")
    assert answer.lines[2] == "○ queued 2 · ✖ failed 1"
    assert "after the outage" in answer.out
    assert ctl("backfills", "show", "999").code == 4


def test_cancel_requires_confirmation_and_a_reason() -> None:
    make_invoice_schedule()
    backfill("--yes")
    number = str(Backfill.objects.get().pk)
    refused = ctl("backfills", "cancel", number, "--reason", "wrong month")
    assert refused.code == 5
    assert "Cancel 3 unfinished runs?" in refused.error
    assert ctl("backfills", "cancel", number, "--yes", "--reason", "").code == 2
    answer = ctl("backfills", "cancel", number, "--yes", "--reason", "wrong month", "--json")
    assert answer.code == 0
    assert (answer.data["cancelled"], answer.data["asked"]) == (3, 0)
    assert answer.data["backfill"]["state"] == "cancelled"
    assert "3 runs will not start." in answer.error
    again = ctl("backfills", "cancel", number, "--yes", "--reason", "wrong month")
    assert (again.code, "it has ended" in again.error) == (5, True)


def test_cancel_dry_run_reports_the_affected_runs_and_changes_nothing() -> None:
    make_invoice_schedule()
    backfill("--yes")
    number = str(Backfill.objects.get().pk)
    answer = ctl("backfills", "cancel", number, "--dry-run", "--reason", "wrong month")
    assert answer.code == 0
    assert "3 runs would not" in answer.error and ", 0 would" in answer.error
    assert Run.objects.filter(state="queued").count() == 3


def test_cancel_requires_permission() -> None:
    make_invoice_schedule()
    backfill("--yes")
    make_user("distcron.backfill_schedule", username="siti")
    number = str(Backfill.objects.get().pk)
    answer = ctl("backfills", "cancel", number, "--yes", "--reason", "no", "--user", "siti")
    assert (answer.code, "distcron.cancel_run" in answer.error) == (5, True)


# --- run --at -----------------------------------------------------------------------


def run_at(text: str, **fields: Any) -> Answer:
    make_invoice_schedule(**fields)
    return ctl("run", "invoice-close", "--at", text, "--json")


def test_run_at_a_scheduled_time_is_in_the_zone_of_the_schedule() -> None:
    answer = run_at("2026-06-01T02:30")
    assert answer.code == 0
    assert answer.data["run"]["scheduled_at"] == "2026-05-31T19:30:00Z"
    assert answer.data["run"]["trigger"] == "manual"


def test_run_at_a_scheduled_time_with_an_offset() -> None:
    assert run_at("2026-06-01T02:30Z").data["run"]["scheduled_at"] == "2026-06-01T02:30:00Z"


def test_run_at_a_time_that_dst_repeats_means_the_first() -> None:
    answer = run_at("2026-11-01T01:30", timezone="America/New_York")
    assert answer.data["run"]["scheduled_at"] == "2026-11-01T05:30:00Z"


def test_run_at_a_time_that_dst_skips_is_refused() -> None:
    answer = run_at("2026-03-08T02:30", timezone="America/New_York")
    assert answer.code == 2
    assert "--at: '2026-03-08T02:30': does not exist in America/New_York" in answer.error
    assert not Run.objects.exists()
    assert Schedule.objects.get().version == 1
