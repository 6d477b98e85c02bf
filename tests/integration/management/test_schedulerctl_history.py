"""The show, tail, failures and audit subcommands."""

import json
import threading
from datetime import timedelta

import pytest
from django.contrib.auth import get_user_model
from django.db import connection

from distcron_app.database.instants import database_now
from distcron_app.management.cli.output import times
from distcron_app.management.cli.subcommands import tail
from distcron_app.models import AuditEntry, Run
from distcron_app.operations.pauses import pause, resume
from tests.factories import make_invoice_schedule, make_past_run, write_output
from tests.integration.schedulerctl import ctl
from tests.services import wait_for

pytestmark = pytest.mark.django_db

LOG = "INFO shop: begin\nWARNING shop: slow\n  since the disk is full\nINFO shop: end\n"


class TestShow:
    def test_a_schedule_shows_its_rule_non_default_options_runs_and_changes(self) -> None:
        schedule = make_invoice_schedule(
            overlap="queue_one", arguments={"batch": 5, "api_token": "hush"}
        )
        failed = make_past_run(schedule, "failed", attempt=1, error="OSError: no route")
        pause([schedule], reason="books are closed", actor="ana", via="cli")

        answer = ctl("show", "invoice-close")

        assert answer.code == 0
        assert answer.lines[0] == "invoice-close  ⏸ paused"
        assert "when        At 02:00 every day (Asia/Jakarta)" in answer.lines
        assert f": {failed.schedule.get_overlap_display()}" in answer.out
        assert "hush" not in answer.out
        assert f"{failed.pk}  ✖ failed" in answer.out
        assert answer.lines[-1].split("WIB")[1].split()[:2] == ["ana", "pause"]

    def test_a_run_shows_why_it_is_as_it_is(self) -> None:
        run = make_past_run(make_invoice_schedule(), "lost", attempt=1, reason="node_died")

        answer = ctl("show", f"#{run.pk}")

        assert answer.lines[0] == f"run {run.pk} of invoice-close  ✖ lost"
        assert f"To retry: python manage.py schedulerctl retry {run.pk}" in answer.error

    def test_a_number_is_a_run_unless_a_schedule_has_it_as_its_key(self) -> None:
        run = make_past_run(make_invoice_schedule("7", id=3), "succeeded", id=7)

        assert ctl("show", "7", "--json").data["schedule"]["key"] == "7"
        assert ctl("show", "#7", "--json").data["run"]["id"] == run.pk

    def test_an_unknown_key_names_those_that_come_near(self) -> None:
        make_invoice_schedule()

        answer = ctl("show", "invoice-clos")

        assert (answer.code, "Did you mean invoice-close?" in answer.error) == (4, True)


class TestTail:
    def test_the_newest_runs_come_last_with_their_output(self) -> None:
        schedule = make_invoice_schedule()
        first = make_past_run(schedule, "succeeded", started_at=None)
        second = make_past_run(schedule, "failed", error="OSError: no route", started_at=None)
        write_output(second, "page 1\n")

        lines = ctl("tail", "-n", "2").lines

        assert f"✔ succeeded   invoice-close #{first.pk}" in lines[0]
        assert lines[1] == f"  invoice-close #{second.pk} | page 1"
        assert f"✖ failed      invoice-close #{second.pk} · OSError: no route" in lines[2]

    def test_a_level_omits_lower_records_and_their_continuation_lines(self) -> None:
        run = make_past_run(make_invoice_schedule(), "succeeded", started_at=None)
        write_output(run, LOG)

        answer = ctl("tail", str(run.pk), "--level", "warning")

        assert answer.lines[:2] == ["  WARNING shop: slow", "    since the disk is full"]
        assert "begin" not in answer.out and "end" not in answer.out

    def test_since_omits_runs_that_ended_earlier(self) -> None:
        schedule, now = make_invoice_schedule(), database_now()
        make_past_run(schedule, "succeeded", finished_at=now - timedelta(hours=2))
        new = make_past_run(schedule, "succeeded", finished_at=now - timedelta(minutes=30))

        events = ctl("tail", "--since", "1h", "--json").data["events"]

        assert [event["run"]["id"] for event in events] == [new.pk]

    def test_to_follow_a_run_that_ended_long_ago_ends_at_once(self) -> None:
        old = make_past_run(make_invoice_schedule(), "succeeded", id=5)
        make_past_run(old.schedule, "succeeded", id=5_000)

        assert ctl("tail", "5", "--follow").code == 0

    def test_to_follow_without_end_needs_jsonl(self) -> None:
        assert ctl("tail", "--follow", "--json").code == 2

    @pytest.mark.django_db(transaction=True)
    def test_follows_one_run_to_its_end_and_exits_with_its_outcome(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(tail, "_POLL_SECONDS", 0.01)
        run = make_past_run(
            make_invoice_schedule(), "running", attempt=1, started_at=database_now()
        )
        write_output(run, "one\ntw")
        reported: list[str] = []
        real = tail._Tail._output

        def output(tail: tail._Tail, of: Run, line: str) -> None:
            reported.append(line)
            real(tail, of, line)

        monkeypatch.setattr(tail._Tail, "_output", output)

        def work() -> None:
            try:
                wait_for(lambda: reported == ["one"], what="the first line to be printed")
                write_output(run, "one\ntwo\n")
                wait_for(lambda: reported == ["one", "two"], what="the second line to be printed")
                Run.objects.filter(pk=run.pk).update(state="failed", error="OSError: no route")
            finally:
                connection.close()

        thread = threading.Thread(target=work)
        thread.start()
        answer = ctl("tail", str(run.pk), "--follow", "--jsonl")
        thread.join()

        events = [json.loads(line) for line in answer.lines]
        assert [event["event"] for event in events] == ["started", "output", "output", "ended"]
        assert (answer.code, answer.error) == (1, f"run {run.pk}: failed, OSError: no route")


class TestFailures:
    def test_runs_of_one_schedule_with_one_type_of_error_are_one_group(self) -> None:
        invoices, digest = make_invoice_schedule(), make_invoice_schedule("mail-digest")
        for error in ("OSError: no route", "OSError: timed out", "ValueError: month"):
            kind = error.partition(":")[0]
            make_past_run(invoices, "failed", error=error, fingerprint=f"{kind} in shop.close")
        make_past_run(
            digest, "failed", error="OSError: no route", fingerprint="OSError in shop.send"
        )
        lost = make_past_run(digest, "lost", reason="node_died", fingerprint="node_died")
        make_past_run(digest, "failed", finished_at=database_now() - timedelta(hours=25))

        groups = ctl("failures", "--json").data["failures"]

        assert [(each["schedule"], each["error_type"], each["runs"]) for each in groups] == [
            ("mail-digest", "node_died", 1),
            ("mail-digest", "OSError", 1),
            ("invoice-close", "ValueError", 1),
            ("invoice-close", "OSError", 2),
        ]
        assert groups[0]["newest_run"] == lost.pk

    def test_nothing_failed_is_said_and_no_error(self) -> None:
        answer = ctl("failures")

        assert (answer.code, answer.out) == (0, "")
        assert answer.error.startswith("No failures since ")

    def test_a_failure_is_silenced_by_one_of_its_runs_and_the_silence_ended(self) -> None:
        alike = {"error": "OSError: no route", "fingerprint": "OSError in shop.send"}
        schedule = make_invoice_schedule()
        first, second = (make_past_run(schedule, "failed", **alike) for _ in range(2))
        until = "2090-01-01T00:00Z"

        silenced = ctl("silence", str(first.pk), "--until", until, "--reason", "vendor outage")
        (group,) = ctl("failures", "--json").data["failures"]
        table = ctl("failures").lines[0]
        rehearsed = ctl("end-silence", str(second.pk), "--dry-run")
        ended = [ctl("end-silence", str(second.pk), "--json").data["changed"] for _ in range(2)]

        assert "OSError in shop.send (invoice-close)" in silenced.error
        assert "is silenced" in silenced.error
        assert "01 Jan 2090 07:00 WIB" in silenced.error
        assert (group["silenced_until"], "SILENCED UNTIL" in table) == (
            "2090-01-01T00:00:00Z",
            True,
        )
        assert "would no longer" in rehearsed.error
        assert ended == [True, False]
        assert ctl("failures", "--json").data["failures"][0]["silenced_until"] is None
        entries = AuditEntry.objects.order_by("pk").values_list("verb", "reason")
        assert list(entries) == [("silence", "vendor outage"), ("end_silence", "")]

    def test_to_silence_needs_the_permission_and_a_run_that_failed(self) -> None:
        get_user_model().objects.create_user("ana")
        schedule = make_invoice_schedule()
        failed = make_past_run(schedule, "failed", fingerprint="timeout")
        fine = make_past_run(schedule, "succeeded")

        refused = ctl("end-silence", str(failed.pk), "--user", "ana")

        assert (refused.code, "distcron.silence_failure" in refused.error) == (5, True)
        assert ctl("end-silence", str(fine.pk)).code == 5


class TestAudit:
    def test_narrows_by_schedule_user_and_action(self) -> None:
        invoices, digest = make_invoice_schedule(), make_invoice_schedule("mail-digest")
        pause([invoices, digest], reason="move", actor="ana", via="cli")
        resume([invoices], reason="done", actor="siti", via="cli")

        def shown(*words: str) -> list[tuple[str, str, str]]:
            entries = ctl("audit", *words, "--json").data["entries"]
            return [(each["actor"], each["action"], each["object"]) for each in entries]

        assert shown() == [
            ("siti", "resume", "invoice-close"),
            ("ana", "pause", "mail-digest"),
            ("ana", "pause", "invoice-close"),
        ]
        assert shown("invoice-close", "--by", "an") == [("ana", "pause", "invoice-close")]
        assert shown("--action", "resume") == [("siti", "resume", "invoice-close")]


def test_jsonl_has_a_line_for_each_row() -> None:
    make_invoice_schedule()
    make_invoice_schedule("mail-digest")

    lines = [json.loads(line) for line in ctl("list", "--jsonl").lines]

    assert [(line["verb"], line["key"]) for line in lines] == [
        ("list", "invoice-close"),
        ("list", "mail-digest"),
    ]


@pytest.mark.parametrize(
    ("text", "begin"),
    [
        ("90m", "2026-11-30 10:30"),
        ("08:00", "2026-11-30 01:00"),
        ("20:00", "2026-11-29 13:00"),
        ("2026-11-28", "2026-11-27 17:00"),
    ],
)
def test_since_reads_spans_times_of_day_and_dates(text: str, begin: str) -> None:
    now = times.parse_from("2026-11-30T12:00Z", "UTC")

    assert f"{times.parse_since(text, 'Asia/Jakarta', now):%Y-%m-%d %H:%M}" == begin
