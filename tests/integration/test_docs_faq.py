"""The FAQ's examples do what its answers say, and so do those for other schedulers."""

import sys
from datetime import UTC, datetime, timedelta
from types import ModuleType
from typing import Any

import pytest
from django.core import checks
from huey import MemoryHuey, crontab

from distcron_app import job, schedules
from distcron_app.models import Maintenance, Run, Schedule
from distcron_app.testing import frozen_clock, run_due, run_job, run_until
from tests.code import Code
from tests.docs import code_blocks, schedulerctl_calls
from tests.factories import make_past_run, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db
PAGE = "docs/faq.md"
OTHER_SCHEDULERS = "docs/how-to/importing.md"
MONDAY = datetime(2027, 1, 4, 0, 1, tzinfo=UTC)


@pytest.fixture(autouse=True)
def _jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    Code(monkeypatch)
    legacy = ModuleType("billing.cron")
    exec("def archive(days):\n    return days", vars(legacy))
    monkeypatch.setitem(sys.modules, "billing.cron", legacy)
    execute("# billing/jobs.py")
    execute("# In billing/jobs.py")
    assert ctl("sync").code == 0


def execute(prefix: str) -> None:
    for page in (PAGE, OTHER_SCHEDULERS):
        for source in code_blocks(page, "python", prefix):
            exec(source, {"__name__": "billing.jobs"})


def results(runs: list[Run]) -> list[Any]:
    return [run.result for run in runs]


def test_commands_succeed_and_queue_the_startup_run() -> None:
    for arguments in schedulerctl_calls(PAGE):
        result = ctl(*arguments)
        assert result.code == 0, (arguments, result)
    assert not Maintenance.objects.on().exists()
    assert Run.objects.get(state="queued").schedule.key == "rates"


@pytest.mark.tier("ci")
def test_next_run_counts_from_the_end_of_the_previous_one_until_a_pause() -> None:
    with frozen_clock(MONDAY):
        run_job("billing.poll_vendor")
        (late,) = run_due(timedelta(minutes=7), only="poll")
        assert Schedule.objects.get(key="poll").next_run_at == MONDAY + timedelta(minutes=12)
        runs = run_until(timedelta(minutes=10), only="poll")
        assert [run.state for run in (late, *runs)] == ["succeeded"] * 3
        schedules.pause("poll", reason="enough")
        run_job("billing.poll_vendor")
        assert run_until(timedelta(hours=1), only="poll") == []


def test_a_pause_during_a_run_ends_the_sequence(monkeypatch: pytest.MonkeyPatch) -> None:
    with frozen_clock(MONDAY):
        run_job("billing.poll_vendor")
        with monkeypatch.context() as patch:
            # The example's only work is to print.
            patch.setattr("builtins.print", lambda text: schedules.pause("poll", reason="done"))
            runs = run_until(timedelta(hours=1), only="poll")
    assert [run.state for run in runs] == ["succeeded"]
    assert Schedule.objects.get(key="poll").state == "paused"


def test_every_missed_hour_catches_up(settings: Any) -> None:
    settings.TIME_ZONE = "Asia/Jakarta"
    with frozen_clock(MONDAY):
        runs = run_due(timedelta(hours=3), only="billing-total-hour")
    assert results(runs) == [f"totals up to {hour:02}:00" for hour in (8, 9, 10)]


def test_last_success_is_read_outside_a_job(capsys: pytest.CaptureFixture[str]) -> None:
    run = make_past_run(make_schedule("orders"))
    execute("# In a view")
    assert str(run.finished_at) in capsys.readouterr().out


def test_a_huey_task_is_executed_and_not_enqueued(monkeypatch: pytest.MonkeyPatch) -> None:
    huey, calls, tasks = MemoryHuey(), [], ModuleType("billing.tasks")
    tasks.refresh_rates = huey.task(name="refresh_rates")(lambda: calls.append("called"))
    monkeypatch.setitem(sys.modules, "billing.tasks", tasks)
    execute("# With Huey")
    run_job("billing.refresh")
    assert (calls, huey.pending_count()) == (["called"], 0)


def test_a_replaced_huey_task_keeps_its_times() -> None:
    execute("# Without Huey")
    assert ctl("sync").code == 0
    timetable = Schedule.objects.get(job="billing.close_books").timetable()
    nights = [datetime(2027, 1, 1, 2, tzinfo=UTC) + timedelta(days=day) for day in range(365)]
    in_huey = list(filter(crontab(minute=0, hour=2, day="1-7", day_of_week=0), nights))
    assert len(in_huey) == 12
    assert list(filter(timetable.matches, nights)) == in_huey


def test_a_huey_task_as_a_job_gives_a_hint() -> None:
    task = MemoryHuey().periodic_task(crontab(), name="refresh_rates")(lambda: None)
    with pytest.raises(TypeError, match=r"Huey task.*call_local\(\)"):
        job(task)
    job(name="billing.enqueue")(task)
    (message,) = [each for each in checks.run_checks(tags=["distcron"]) if "Huey" in each.msg]
    assert message.level == checks.INFO
    assert "call_local()" in message.hint


@pytest.mark.tier("ci")
def test_a_django_cron_class_runs_on_its_interval() -> None:
    exec("class Cleanup:\n    def do(self): return 'done'", vars(sys.modules["billing.cron"]))
    execute("# From django-cron")
    assert ctl("sync").code == 0
    with frozen_clock(MONDAY):
        assert results(run_until(timedelta(hours=4), only="billing-cleanup")) == ["done"] * 2


@pytest.mark.tier("ci")
def test_jobs_from_other_schedulers_keep_their_timing() -> None:
    with frozen_clock(MONDAY):
        reports = run_until(timedelta(days=7), only="billing-send-report")
    with frozen_clock(MONDAY):
        archives = run_until(timedelta(days=1), only="billing-cron-archive")
    assert [run.state for run in reports] == ["succeeded"] * 5
    assert results(archives) == [30]


def test_an_empty_setting_turns_the_schedule_off(monkeypatch, settings) -> None:
    for value, state in [("@daily", "active"), ("", "paused"), ("@hourly", "active")]:
        Code(monkeypatch)
        settings.BACKUP_CRON = value
        execute("# With a setting")
        assert ctl("sync").code == 0
        assert Schedule.objects.get(key="backup").state == state


@pytest.mark.parametrize("typo", ["0 24 * * *", "0 0 30 2 *", "nightly", " "])
def test_a_typo_in_the_setting_falls_back_to_the_default(
    settings, caplog, django_assert_num_queries, typo
) -> None:
    settings.BACKUP_CRON = typo
    with django_assert_num_queries(0):
        execute("# With a setting")
    assert ctl("sync").code == 0
    assert Schedule.objects.get(key="backup").cron == "@daily"
    assert "BACKUP_CRON is invalid" in caplog.text
