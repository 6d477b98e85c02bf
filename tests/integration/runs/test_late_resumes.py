"""A pause, maintenance or silence ends at its time, however late a node notices that."""

import pytest

from distcron_app import cron, once, schedules
from distcron_app.lifecycle.chains import queue_followers
from distcron_app.models import AuditEntry, Notification, Run, Schedule
from distcron_app.operations.maintenance import begin_maintenance
from distcron_app.operations.silences import silence_failure
from distcron_app.queries.scheduling.dropped_work import count_dropped_one_offs
from distcron_app.testing import run_due, run_until
from tests.integration.notifications.scans import make_finished_run, scan_now
from tests.integration.runs.public_jobs import DAY, HOUR, MINUTE, NINE, SECOND, link, recording
from tests.integration.schedulerctl import ctl

HOURLY = cron("0 * * * *", timezone="UTC")
RUN_ALL = {"misfire": "run_all", "catchup_window_seconds": 86_400}
AUTHOR = {"reason": "test", "actor": "operator", "via": "cli"}
END = NINE + HOUR + 30 * MINUTE


@pytest.fixture(autouse=True)
def recipient(settings):
    settings.DISTCRON = settings.DISTCRON | {"NOTIFY": ["ops@example.com"]}


def hours(seen):
    return sorted(ctx.scheduled_at.hour for ctx in seen)


def paused_past_its_end(clock, when=HOURLY, **options):
    """Pause from before 9:00 until 10:30, and move to 12:10 without a node."""
    seen = recording("sync", when, **options)
    schedules.pause("sync", reason="audit", until=END)
    clock.move_to(NINE + 3 * HOUR + 10 * MINUTE)
    return seen


@pytest.mark.every_database
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [12]),
        (RUN_ALL, [11, 12]),
        (RUN_ALL | {"on_resume": "misfire"}, [9, 10, 11, 12]),
        ({"misfire": "skip"}, []),
    ],
)
def test_times_after_the_end_follow_the_misfire_policy(clock, options, expected):
    seen = paused_past_its_end(clock, **options)
    assert [at.hour for at in schedules.get("sync").upcoming(len(expected) + 1)] == [*expected, 13]
    run_due()
    assert hours(seen) == expected
    assert schedules.get("sync").state_at == END
    paused = [run.details["count"] for run in Run.objects.filter(reason="paused")]
    assert paused == ([] if "on_resume" in options else [2])


def save_as_active():
    schedule = schedules.get("sync")
    schedule.state = "active"
    schedule.save()


@pytest.mark.parametrize(
    ("act", "expected"),
    [
        (lambda: schedules.resume("sync"), [11, 12]),
        (lambda: schedules.resume("sync", missed="all"), [9, 10, 11, 12]),
        (lambda: schedules.resume("sync", missed="latest"), [12]),
        (save_as_active, [11, 12]),
        (lambda: Schedule.objects.update(state="active"), [11, 12]),
        (lambda: schedules.update("sync", when=cron("0 11,12 * * *", timezone="UTC")), [11, 12]),
        (
            lambda: ctl("backfill", "sync", "--from", "2024-01-08", "--to", "2024-01-08", "--yes"),
            list(range(13)),
        ),
    ],
    ids=["resume", "all", "latest", "save", "update", "edit", "backfill"],
)
def test_a_user_who_acts_before_a_node_neither_loses_nor_repeats_a_time(clock, act, expected):
    seen = paused_past_its_end(clock, **RUN_ALL)
    act()
    run_until(SECOND)
    assert hours(seen) == expected


def test_a_new_pause_is_not_mistaken_for_the_one_that_is_over(clock):
    seen = paused_past_its_end(clock)
    schedules.pause("sync", reason="again")
    run_until(NINE + 5 * HOUR)
    assert (seen, schedules.get("sync").state_reason) == ([], "again")
    verbs = AuditEntry.objects.order_by("pk").values_list("verb", flat=True)
    assert list(verbs)[-3:] == ["pause", "resume", "pause"]


def test_a_one_off_after_the_end_runs(clock):
    seen = paused_past_its_end(clock, once(NINE + 2 * HOUR))
    assert count_dropped_one_offs([schedules.get("sync").pk]) == 0
    run_due()
    assert hours(seen) == [11]


@pytest.mark.parametrize("on_resume", ["from_now", "misfire"])
def test_a_time_that_is_missed_after_the_end_alerts(clock, on_resume):
    recording("monthly", cron("0 9 8 * *", timezone="UTC"), on_resume=on_resume)
    schedules.pause("monthly", reason="audit", until=NINE - SECOND / 2)
    clock.move_to(NINE + 2 * DAY)
    run_due()
    scan_now()
    assert [row.event for row in Notification.objects.all()] == ["failed"]


def test_a_time_after_the_end_is_not_explained_by_the_pause(clock):
    def codes():
        times = ("2024-01-08T10:00Z", "2024-01-08T11:00Z")
        return ["paused" in ctl("explain", "sync", "--at", at).out for at in times]

    paused_past_its_end(clock)
    assert codes() == [True, False]
    schedules.resume("sync")
    assert codes() == [True, False]


def test_a_chained_run_after_the_end_is_not_skipped(clock):
    seen = recording("follower", None)
    recording("parent", None)
    link("parent", "follower")
    schedules.pause("follower", reason="audit", until=END)
    clock.move_to(END + MINUTE)
    queue_followers([make_finished_run(schedules.get("parent"), "succeeded").pk])
    run_due()
    assert len(seen) == 1


def test_a_pause_lasts_while_the_schedule_is_removed_from_the_code(clock):
    seen = paused_past_its_end(clock, **RUN_ALL)
    Schedule.objects.mark_removed_from_code(NINE)
    schedule = schedules.get("sync")
    schedule.left_code_at = None
    schedule.save()
    run_due()
    assert (seen, schedules.get("sync").state) == ([], "active")


@pytest.mark.parametrize(("back_at", "expected"), [(HOUR, []), (3 * HOUR, [11, 12])])
def test_an_automatic_pause_counts_from_the_failure(clock, back_at, expected):
    seen = recording("sync", HOURLY, auto_pause_after=1, auto_pause_minutes=90, **RUN_ALL)
    clock.move_to(NINE)
    make_finished_run(schedules.get("sync"), ago=0 * SECOND)
    clock.move_to(NINE + back_at)
    run_due()
    schedule = schedules.get("sync")
    assert (hours(seen), schedule.paused_until or schedule.state_at) == (expected, END)


def test_times_after_maintenance_follow_the_misfire_policy(clock):
    seen = recording("sync", HOURLY)
    begin_maintenance(until=END, **AUTHOR)
    clock.move_to(NINE + 3 * HOUR + 10 * MINUTE)
    run_due()
    assert hours(seen) == [12]
    times = ("2024-01-08T10:00Z", "2024-01-08T11:00Z")
    answers = [ctl("explain", "sync", "--at", at).out.lower() for at in times]
    assert ["maintenance" in each for each in answers] == [True, False]


@pytest.mark.parametrize(("failed_at", "count"), [(END - SECOND, 0), (END + SECOND, 1)])
def test_a_silence_covers_the_failures_before_its_end(clock, failed_at, count):
    recording("sync", None)
    schedule = schedules.get("sync")
    silence_failure(schedule, "OSError in shop.send", until=END, **AUTHOR)
    clock.move_to(END + 2 * SECOND)
    make_finished_run(schedule, ago=clock.now - failed_at)
    scan_now()
    assert Notification.objects.count() == count


@pytest.mark.parametrize("words", [["sync"], ["--all", "--yes"]])
def test_the_command_pauses_a_schedule_whose_pause_is_over(clock, words):
    paused_past_its_end(clock)
    ctl("pause", *words, "--reason", "again")
    assert schedules.get("sync").state_reason == "again"
