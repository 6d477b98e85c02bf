"""Schedules from and to files, crontabs and the tables of other schedulers."""

import io
import json
import signal
import sys
from collections.abc import Iterator, Sequence
from datetime import UTC, date, datetime, time
from pathlib import Path
from typing import Any

import pytest
import yaml
from django.conf import settings
from django.core.management import call_command
from django.test import override_settings

from distcron_app import job
from distcron_app.management.cli.output.progress import Progress
from distcron_app.models import AuditEntry, Calendar, ChainLink, Schedule
from distcron_app.timetable.events import Event
from distcron_app.transfer.other_schedulers import scheduler_tables
from tests.factories import make_invoice_schedule
from tests.integration.import_builders import tables_of
from tests.integration.schedulerctl import Answer, ctl

pytestmark = pytest.mark.django_db

CRONTAB = r"""# nightly
MAILTO=ops@example.org
30 2 * * *    /srv/bin/backup.sh --full "my disk"
0 0 13 * 5    /srv/bin/friday.sh
@reboot       /srv/bin/start.sh
*/5 25 * * *  /srv/bin/never.sh
15 4 * * *    cd /srv/shop && ./close.sh > /dev/null
CRON_TZ=Europe/Riga
5 6 * * *     /srv/bin/backup.sh 100\%
"""


@job(name="tests.sends_invoices")
def sends_invoices(api_token: str, batch: int = 100) -> None:
    """Take a secret."""


@pytest.fixture(autouse=True)
def allowed_programs() -> Iterator[None]:
    programs = ["/srv/bin/backup.sh", "/srv/bin/friday.sh", "/bin/sh"]
    with override_settings(DISTCRON=settings.DISTCRON | {"SHELL_COMMANDS": programs}):
        yield


@pytest.fixture
def crontab(tmp_path: Path) -> Path:
    path = tmp_path / "nightly.crontab"
    path.write_text(CRONTAB)
    return path


def outcomes(answer: Answer) -> dict[str, tuple[str, str | None]]:
    return {each["from"]: (each["outcome"], each["key"]) for each in answer.data["schedules"]}


class TestCrontab:
    def test_lines_become_schedules_and_the_others_say_why_not(self, crontab: Path) -> None:
        answer = ctl("import-crontab", str(crontab), "--tz", "Asia/Jakarta", "--yes", "--json")

        assert answer.code == 3
        assert outcomes(answer) == {
            "line 3": ("created", "backup-sh"),
            "line 4": ("created", "friday-sh"),
            "line 5": ("refused", None),
            "line 6": ("refused", None),
            "line 7": ("refused", None),
            "line 9": ("created", "backup-sh-2"),
        }
        problems = [each["problems"] for each in answer.data["schedules"] if each["problems"]]
        (reboot,), (hour,), (redirect,) = problems
        assert "@reboot" in reboot and "'25'" in hour and "--shell" in redirect
        first, last = Schedule.objects.filter(key__startswith="backup").order_by("key")
        assert first.arguments["argv"] == ["/srv/bin/backup.sh", "--full", "my disk"]
        assert (first.cron, first.timezone) == ("30 2 * * *", "Asia/Jakarta")
        assert (last.arguments["argv"][1], last.timezone) == ("100%", "Europe/Riga")

    def test_mailto_recipients_are_notified_of_failures(self, crontab: Path) -> None:
        lines = "MAILTO=root\n1 1 * * * /srv/bin/friday.sh\nMAILTO=\n2 2 * * * /srv/bin/backup.sh\n"
        ctl("import-crontab", str(crontab), "--yes")
        assert set(Schedule.objects.values_list("notify", flat=True)) == {"ops@example.org"}
        Schedule.objects.all().delete()
        crontab.write_text(lines)
        answer = ctl("import-crontab", str(crontab), "--yes", "--json")
        assert set(Schedule.objects.values_list("notify", flat=True)) == {""}
        notes = [each["notes"] for each in answer.data["schedules"]]
        (note,), others = notes
        assert "MAILTO: root" in note and others == []

    def test_a_dry_run_changes_nothing(self, crontab: Path) -> None:
        answer = ctl("import-crontab", str(crontab), "--dry-run")

        assert (answer.code, Schedule.objects.count()) == (3, 0)
        assert "At 00:00 on the 13th or any Friday" in answer.out
        assert "3 to create, 3 skipped" in answer.error

    def test_a_second_import_recognises_the_imported_schedules(self, crontab: Path) -> None:
        ctl("import-crontab", str(crontab), "--yes")
        crontab.write_text(CRONTAB.replace("30 2 * * *", "45 2 * * *"))

        again = outcomes(ctl("import-crontab", str(crontab), "--yes", "--json"))

        assert again["line 3"] == ("changed", "backup-sh")
        assert again["line 4"] == ("unchanged", "friday-sh")
        assert Schedule.objects.get(key="backup-sh").cron == "45 2 * * *"

    def test_reports_the_missing_settings_and_their_risks(self, tmp_path: Path) -> None:
        path = tmp_path / "report.crontab"
        path.write_text("17 3 * * * /usr/bin/python3 /srv/report.py\n")

        answer = ctl("import-crontab", str(path), "--yes")

        assert (answer.code, Schedule.objects.count()) == (3, 0)
        assert "'/bin/sh', '/usr/bin/python3']" in answer.error
        assert "Allowing /usr/bin/python3" in answer.error

    def test_disable_source_comments_out_imported_lines_and_keeps_a_copy(
        self, crontab: Path
    ) -> None:
        ctl("import-crontab", str(crontab), "--disable-source", "--yes")

        lines = crontab.read_text().splitlines()
        assert [line for line in lines if line.startswith("# distcron: ")] == [
            '# distcron: 30 2 * * *    /srv/bin/backup.sh --full "my disk"',
            "# distcron: 0 0 13 * 5    /srv/bin/friday.sh",
            "# distcron: 5 6 * * *     /srv/bin/backup.sh 100\\%",
        ]
        assert crontab.with_name("nightly.crontab.before-distcron").read_text() == CRONTAB

    def test_a_crontab_that_is_exported_is_imported_as_the_same(
        self, crontab: Path, tmp_path: Path
    ) -> None:
        ctl("import-crontab", str(crontab), "--yes")
        make_invoice_schedule()
        exported = ctl("export-crontab")
        copy = tmp_path / "copy.crontab"
        copy.write_text(exported.out)

        again = ctl("import-crontab", str(copy), "--yes", "--json")

        assert (exported.code, again.code) == (3, 0)
        assert "# invoice-close: project.demo.invoice_close is Python code" in exported.out
        assert {outcome for outcome, _key in outcomes(again).values()} == {"unchanged"}


class TestDocument:
    @pytest.fixture
    def schedules(self) -> Sequence[Schedule]:
        holidays = Calendar.objects.create(name="Holidays", timezone="Asia/Jakarta", weekdays="7")
        holidays.replace_entries([Event(date(2026, 12, 25), date(2026, 12, 26), "Natal")])
        first = make_invoice_schedule(
            arguments={"batch": 5},
            calendar=holidays,
            overlap="queue_one",
            starts_at=datetime(2026, 1, 2, 3, 4, tzinfo=UTC),
        )
        second = make_invoice_schedule(
            "month-end",
            kind="calendar",
            cron="",
            calendar_every=1,
            calendar_unit="months",
            calendar_date=date(2026, 1, 31),
            calendar_time=time(18),
        )
        paused = make_invoice_schedule("legacy", state="paused", state_reason="vendor outage")
        ChainLink.objects.create(schedule=first, follower=second, event="failed")
        return first, second, paused

    @pytest.mark.parametrize("flags", [(), ("--json",)], ids=["yaml", "json"])
    def test_an_export_can_be_imported_elsewhere_unchanged(
        self, schedules: Sequence[Schedule], tmp_path: Path, flags: tuple[str, ...]
    ) -> None:
        exported = ctl("export", *flags).out
        path = tmp_path / "schedules"
        path.write_text(exported)
        Schedule.objects.all().delete()
        Calendar.objects.all().delete()

        planned = ctl("import", str(path), "--dry-run", "--json")
        done = ctl("import", str(path), "--yes", "--reason", "new host")

        assert {outcome for outcome, _key in outcomes(planned).values()} == {"created"}
        assert (planned.code, done.code) == (0, 0)
        assert done.error == "3 created\nNew calendars: Holidays.\n"
        assert ctl("export", *flags).out == exported
        assert Schedule.objects.get(key="legacy").state == "paused"
        assert AuditEntry.objects.filter(verb="add", reason="new host").count() == 3

    def test_an_import_brings_changed_rows_back_and_leaves_the_others(
        self, schedules: Sequence[Schedule], tmp_path: Path
    ) -> None:
        path = tmp_path / "schedules.json"
        path.write_text(ctl("export", "--json").out)
        first, second, _paused = schedules
        version = Schedule.objects.get(pk=second.pk).version
        Schedule.objects.filter(pk=first.pk).update(overlap="allow", priority=7)
        ChainLink.objects.all().delete()

        answer = ctl("import", str(path), "--yes", "--json")

        changed = {each["key"]: each["changed"] for each in answer.data["schedules"]}
        assert changed == {
            "invoice-close": ["overlap", "priority", "starts"],
            "legacy": [],
            "month-end": [],
        }
        assert Schedule.objects.get(pk=second.pk).version == version
        assert ChainLink.objects.get().follower == second

    def test_a_secret_is_masked_and_kept_if_it_is_already_stored(self, tmp_path: Path) -> None:
        arguments = {"batch": 5, "api_token": "hush"}
        schedule = make_invoice_schedule(arguments=arguments, job="tests.sends_invoices")
        assert "hush" in ctl("export", "--json", "--with-secrets").out
        path = tmp_path / "schedules.json"
        path.write_text(ctl("export", "--json").out.replace('"batch": 5', '"batch": 6'))

        here = ctl("import", str(path), "--yes")
        kept = Schedule.objects.get(pk=schedule.pk).arguments
        Schedule.objects.all().delete()
        elsewhere = ctl("import", str(path), "--yes")

        assert "hush" not in path.read_text()
        assert (here.code, kept) == (0, {"batch": 6, "api_token": "hush"})
        assert (elsewhere.code, "a secret is masked" in elsewhere.out) == (3, True)

    def test_a_time_without_quotes_is_a_time(self, tmp_path: Path) -> None:
        path = tmp_path / "schedules.yaml"
        path.write_text(
            "schedules:\n- key: daily\n  name: Daily\n  job: project.demo.heartbeat\n"
            "  kind: calendar\n  calendar_every: 1\n  calendar_date: 2026-01-31\n"
            "  calendar_time: 18:30\n"
        )

        answer = ctl("import", str(path), "--yes")

        assert answer.code == 0
        assert f"{Schedule.objects.get().calendar_time:%H:%M}" == "18:30"

    @pytest.mark.parametrize(
        ("text", "code", "problem"),
        [
            ("a: [", 2, "invalid YAML"),
            ("[]", 2, '"schedules" list'),
            ('{"version": 2, "schedules": []}', 2, "version 2"),
            ('{"schedules": [{"key": "a", "corn": "* * * * *"}]}', 3, "Did you mean cron?"),
            ('{"schedules": [{"key": "a", "job": "shop.gone"}]}', 3, "not registered"),
        ],
    )
    def test_unreadable_input_is_reported(
        self, tmp_path: Path, text: str, code: int, problem: str
    ) -> None:
        path = tmp_path / "schedules"
        path.write_text(text)

        answer = ctl("import", str(path), "--yes")

        assert (answer.code, problem in answer.out + answer.error) == (code, True)

    def test_a_schedule_defined_in_code_is_refused(self, tmp_path: Path) -> None:
        path = tmp_path / "schedules.json"
        make_invoice_schedule()
        path.write_text(ctl("export", "--json").out)
        Schedule.objects.update(defined_in="shop.jobs:7", name="In code")

        answer = ctl("import", str(path), "--yes")

        assert (answer.code, "shop.jobs:7" in answer.out) == (3, True)
        assert json.loads(ctl("export", "--json").out)["schedules"] == []


@pytest.mark.django_db(transaction=True)
class TestOtherSchedulers:
    @pytest.fixture
    def beat(self) -> Iterator[Any]:
        tables = (
            scheduler_tables._PeriodicTask,
            scheduler_tables._Interval,
            scheduler_tables._Crontab,
            scheduler_tables._Clocked,
            scheduler_tables._Changes,
        )
        with tables_of(*tables):
            yield scheduler_tables._PeriodicTask.objects

    @pytest.fixture
    def queue(self) -> Iterator[Any]:
        with tables_of(scheduler_tables._QSchedule):
            yield scheduler_tables._QSchedule.objects

    def test_periodic_tasks_of_celery_become_schedules(self, beat: Any) -> None:
        weekdays = scheduler_tables._Crontab.objects.create(
            minute="30",
            hour="2",
            day_of_month="*",
            month_of_year="*",
            day_of_week="mon-fri",
            timezone="Asia/Jakarta",
        )
        both = scheduler_tables._Crontab.objects.create(
            minute="0",
            hour="0",
            day_of_month="13",
            month_of_year="*",
            day_of_week="5",
            timezone="UTC",
        )
        often = scheduler_tables._Interval.objects.create(every=10, period="minutes")
        plain = {"one_off": False, "enabled": True}
        nightly = beat.create(
            name="Nightly report",
            task="project.demo.tasks.invoice_close",
            crontab_id=weekdays.pk,
            args="[7]",
            **plain,
        )
        beat.create(
            name="digest",
            task="shop.mail",
            interval_id=often.pk,
            **plain | {"enabled": False},
        )
        beat.create(name="13th", task="project.demo.heartbeat", crontab_id=both.pk, **plain)
        beat.create(name="gone", task="shop.gone", interval_id=often.pk, **plain)

        words = ("--job", "shop.mail=project.demo.heartbeat", "--yes", "--disable-source")
        answer = ctl("import-celery-beat", *words, "--json")

        assert answer.code == 3
        assert outcomes(answer) == {
            "Nightly report": ("created", "nightly-report"),
            "digest": ("created", "digest"),
            "13th": ("created", "13th"),
            "gone": ("refused", None),
        }
        report, digest = (Schedule.objects.get(key=key) for key in ("nightly-report", "digest"))
        assert (report.cron, report.timezone) == ("30 2 * * mon-fri", "Asia/Jakarta")
        assert (report.job, report.arguments) == ("project.demo.invoice_close", {"batch": 7})
        assert (digest.interval_seconds, digest.state) == (600, "paused")
        # Only the imported entries are disabled at the source.
        assert not beat.get(pk=nightly.pk).enabled
        assert beat.get(name="gone").enabled
        assert scheduler_tables._Changes.objects.filter(pk=1).exists()

    def test_schedules_of_django_q_continue_from_their_next_run(self, queue: Any) -> None:
        at = datetime(2090, 1, 31, 11, 30, 7, tzinfo=UTC)
        plain = {"next_run": at, "repeats": -1}
        call = "django.core.management.call_command"
        queue.create(name="sessions", func=call, args="'clearsessions'", schedule_type="D", **plain)
        queue.create(
            name="close",
            func="project.demo.invoice_close",
            kwargs="batch=7",
            schedule_type="M",
            **plain | {"repeats": 4},
        )
        queue.create(
            name="evil",
            func="project.demo.heartbeat",
            args="__import__('os')",
            schedule_type="H",
            **plain,
        )

        answer = ctl("import-django-q", "--paused", "--yes", "--json")

        assert outcomes(answer) == {
            "sessions": ("created", "sessions"),
            "close": ("created", "close"),
            "evil": ("refused", None),
        }
        sessions, close = (Schedule.objects.get(key=key) for key in ("sessions", "close"))
        assert sessions.job == "distcron.management_command"
        assert sessions.arguments == {"command": "clearsessions"}
        assert (close.arguments, close.max_runs) == ({"batch": 7}, 4)
        assert (close.calendar_unit, str(close.calendar_date)) == ("months", "2090-01-31")
        assert f"{close.calendar_time:%H:%M}" == "18:30"  # of the project, in Jakarta
        assert {sessions.state, close.state} == {"paused"}

    def test_without_their_tables_there_is_nothing_to_import(self) -> None:
        answer = ctl("import-celery-beat")

        assert answer.code == 4
        assert "django_celery_beat_periodictask" in answer.error


def test_an_unconfirmed_import_changes_nothing(crontab: Path) -> None:
    answer = ctl("import-crontab", str(crontab))

    assert (answer.code, Schedule.objects.count()) == (5, 0)
    assert "Create 3" in answer.error
    assert "update 0" in answer.error
    assert "Not confirmed" in answer.error


def test_ctrl_c_ends_an_import_between_two_schedules_and_says_how_to_continue(
    crontab: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Progress, "show", lambda *_given: signal.raise_signal(signal.SIGINT))

    answer = ctl("import-crontab", str(crontab), "--yes")

    assert (answer.code, [each.key for each in Schedule.objects.all()]) == (130, ["backup-sh"])
    assert "interrupted after 1 of 6" in answer.error


@pytest.mark.django_db
def test_export_falls_back_to_json_without_pyyaml(monkeypatch: pytest.MonkeyPatch) -> None:
    make_invoice_schedule()
    monkeypatch.setitem(sys.modules, "yaml", None)

    answer = ctl("export")

    assert (answer.code, answer.data) == (0, ctl("export", "--json").data)
    assert "PyYAML" in answer.error


@pytest.mark.parametrize(("options", "load"), [([], yaml.safe_load), (["--json"], json.loads)])
def test_an_export_to_a_stream_in_a_code_page_keeps_every_character(options, load):
    notes = "é ✔ 日本語 🎉"
    make_invoice_schedule(notes=notes)
    stream = io.TextIOWrapper(io.BytesIO(), "cp1252", write_through=True)

    call_command("schedulerctl", "export", *options, stdout=stream)

    assert load(stream.buffer.getvalue())["schedules"][0]["notes"] == notes
