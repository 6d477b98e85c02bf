"""Each recipient hears of each failure, whatever happens before it is reported."""

import importlib
import uuid
from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.core import mail
from django.db import connection

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history.pruning import count_prunable_and_protected
from distcron_app.models import (
    Backfill,
    DeletedSchedule,
    FailureKey,
    Incident,
    Notification,
    NotificationLook,
    Run,
    Schedule,
)
from distcron_app.notifications import scanner
from distcron_app.notifications.events import has_recipients
from distcron_app.notifications.messages import compose
from distcron_app.notifications.notifier import Notifier
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.pings import ping_fleet
from distcron_app.operations import edits, silences
from distcron_app.operations.pauses import pause, resume
from distcron_app.operations.pruning import prune_one_offs
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.factories import make_run, make_schedule
from tests.integration.notifications import incidents
from tests.integration.notifications.scans import SECOND, make_finished_run
from tests.integration.views.backfills import make_daily, start_backfill
from tests.receivers import webhook_server

pytestmark = [pytest.mark.django_db, pytest.mark.tier("ci")]

HOUR, DAY = timedelta(hours=1), timedelta(days=1)
OPS, SITI = "ops@example.com", "siti@example.com"
AUTHOR = {"actor": "siti", "via": "cli"}
ERROR = FailureKey("project.demo.heartbeat", "", "OSError in shop.send")


@pytest.fixture(autouse=True)
def configure(settings):
    def change(**keys):
        settings.DISTCRON = {**settings.DISTCRON, **keys}

    change(NOTIFY=[OPS], NOTIFY_GATHER_SECONDS=0)
    return change


@pytest.fixture
def wait(frozen_clock):
    return lambda period: frozen_clock.advance(period.total_seconds())


@pytest.fixture
def mails(wait):
    """Return a function that scans a little later, and returns the addresses and subjects."""

    def read():
        wait(5 * SECOND)
        scanner.scan(get_config())
        deliver(get_config())
        sent = [(each.to[0], each.subject.partition("] ")[2]) for each in mail.outbox]
        mail.outbox.clear()
        return sorted(sent)

    return read


def one_off(key, **values):
    return make_schedule(key, kind="once", cron="", run_at=database_now() + HOUR, **values)


class TestRecipients:
    def test_a_mail_that_a_silence_dropped_follows_the_next_failure(self, configure, mails, wait):
        with webhook_server() as server:
            configure(NOTIFY_CHANNELS={"hook": {"webhook": server.url}}, NOTIFY=[OPS, "hook"])
            schedule = make_schedule("close")
            make_finished_run(schedule)
            scanner.scan(get_config())
            silences.silence_job_error(ERROR, until=database_now() + HOUR, reason="x", **AUTHOR)
            assert mails() == []
            wait(HOUR)
            make_finished_run(schedule)
            assert mails() == [(OPS, "Close failed")]
        assert len(server.posts) == 1

    @pytest.mark.parametrize(
        ("state", "reason"), [("failed", "error"), ("lost", "node_died"), ("skipped", "overlap")]
    )
    def test_one_added_during_an_alert_hears_of_the_next_run(self, mails, wait, state, reason):
        schedule = make_schedule(notify_on="failed lost late")
        make_finished_run(schedule, state, reason=reason)
        ((_address, subject),) = mails()
        wait(HOUR)
        Schedule.objects.update(notify=f"{OPS} {SITI}")
        make_finished_run(schedule, state, reason=reason)
        assert (mails(), mails()) == ([(SITI, subject)], [])

    def test_one_added_just_before_the_recovery_hears_of_both(self, mails):
        schedule = make_schedule("close")
        make_finished_run(schedule)
        mails()
        Schedule.objects.update(notify=f"{OPS} {SITI}")
        make_finished_run(schedule, ago=2 * SECOND)
        make_finished_run(schedule, "succeeded")
        assert mails() == [(OPS, "Close recovered"), (SITI, "Close failed; Close recovered")]
        assert not Notification.objects.filter(ended_at=None).exists()

    def test_one_added_during_a_stall_hears_of_it(self, configure):
        incidents.mark_invalid(make_schedule())
        assert incidents.check() == ["invalid"]
        alerted_at = Incident.objects.get().alerted_at
        configure(NOTIFY=[OPS, SITI])
        incidents.check_once()
        assert incidents.check() == ["invalid"] * 2
        assert [each.to for each in mail.outbox] == [[OPS], [SITI]]
        assert Incident.objects.get().alerted_at == alerted_at

    @pytest.mark.parametrize("by_job", [False, True])
    @pytest.mark.parametrize("next_error", ["other", ERROR.fingerprint])
    def test_a_failure_during_a_silence_is_not_reported_after_the_next_one(
        self, mails, wait, by_job, next_error
    ):
        def silence(fingerprint):
            options = {"until": database_now() + HOUR, "reason": "x", **AUTHOR}
            if by_job:
                silences.silence_job_error(ERROR._replace(fingerprint=fingerprint), **options)
            else:
                silences.silence_failure(schedule, fingerprint, **options)

        schedule = make_schedule()
        mails()
        silence(ERROR.fingerprint)
        wait(HOUR / 2)
        make_finished_run(schedule)
        wait(HOUR)
        silence(next_error)
        wait(2 * HOUR)
        assert mails() == []


class TestLongBreak:
    @pytest.mark.parametrize("days", [3, 400])
    def test_a_failure_before_it_is_reported_once(self, mails, wait, days):
        make_finished_run(make_schedule("reported"), ago=3 * SECOND)
        mails()
        make_finished_run(Schedule.objects.get(), "succeeded")
        mails()
        make_finished_run(make_schedule("close"))
        wait(days * DAY)
        assert (mails(), mails()) == ([(OPS, "Close failed")], [])

    def test_the_first_node_need_not_live_until_its_first_scan(self, mails, wait):
        Notifier(config=get_config(), clock=Clock()).start()
        make_finished_run(make_schedule("close"))
        wait(3 * DAY)
        assert mails() == [(OPS, "Close failed")]

    def test_pruning_waits_for_the_scan(self, configure, mails, wait):
        configure(KEEP_DAYS=1, KEEP_FAILED_DAYS=1, KEEP_ONE_OFF_DAYS=1, KEEP_FAILED=1)
        mails()
        chained = make_schedule("chained")
        make_finished_run(chained, trigger="chain", scheduled_at=None)
        make_finished_run(chained, trigger="manual", scheduled_at=None)
        make_finished_run(one_off("once"), "skipped", reason="misfire")
        Schedule.objects.filter(key="once").update(state="exhausted", next_run_at=None)
        wait(3 * DAY)

        def prune():
            runs = lifecycle.prune().count
            return runs, prune_one_offs(should_continue=lambda _count: True, **AUTHOR)

        assert (count_prunable_and_protected()[0], prune()) == (0, (0, 0))
        assert mails() == [(OPS, "Chained failed; Once failed")]
        assert prune() == (2, 1)

    def test_history_is_not_reported_when_alerts_are_turned_on_again(self, configure, mails, wait):
        mails()
        configure(NOTIFY=[])
        wait(2 * DAY)
        scanner.clean_up(get_config())
        assert NotificationLook.objects.unscanned_since() is None
        make_finished_run(make_schedule(), ago=HOUR)
        configure(NOTIFY=[OPS])
        assert mails() == []
        make_finished_run(make_schedule("close"))
        assert mails() == [(OPS, "Close failed")]

    @pytest.mark.parametrize("kept_running", [False, True])
    def test_the_upgrade_tells_a_break_from_alerts_that_were_off(self, mails, wait, kept_running):
        mails()
        make_finished_run(make_schedule("close"))
        wait(3 * DAY)
        if kept_running:
            make_finished_run(make_schedule(), "succeeded")
        migration = importlib.import_module("distcron_app.migrations.0025_deleted_schedules")
        migration.stop_abandoned_cursors(apps, SimpleNamespace(connection=connection))
        assert mails() == ([] if kept_running else [(OPS, "Close failed")])

    def test_a_ping_does_not_turn_alerts_on(self, configure, mails, wait):
        with webhook_server() as server:
            configure(PING_URL=server.url)
            ping_fleet(get_config())
        make_finished_run(make_schedule())
        wait(HOUR)
        assert mails() == []

    def test_switching_cursors_neither_repeats_nor_loses_events(self, configure, mails, wait):
        configure(ENVIRONMENT="production")
        mails()
        make_finished_run(make_schedule("close"))
        wait(3 * DAY)
        limited = make_schedule(environments="staging")
        assert mails() == [(OPS, "Close failed")]
        make_finished_run(make_schedule("quiet", notify="nobody"))
        wait(3 * DAY)
        mails()
        Schedule.objects.filter(key="quiet").update(notify="")
        limited.delete()
        assert mails() == []


class TestPausedOneOff:
    @pytest.fixture
    def paused(self, mails, wait):
        schedules = [one_off("once"), make_schedule("hourly", cron="0 * * * *")]
        pause(schedules, reason="outage", until=database_now() + 2 * HOUR, **AUTHOR)
        assert mails() == []
        wait(3 * HOUR)
        return schedules

    @pytest.mark.parametrize("way", ["operation", "expiry", "update", "save"])
    def test_it_alerts_when_a_resume_drops_it(self, paused, mails, way):
        if way == "operation":
            resume(paused, **AUTHOR)
        elif way == "expiry":
            Sweeper(config=get_config(), clock=Clock()).sweep(uuid.uuid4(), (), 0.0)
        elif way == "update":
            Schedule.objects.update(state="active")
        else:
            schedule = Schedule.objects.get(key="once")
            schedule.state = "active"
            schedule.save()
        assert (mails(), mails()) == ([(OPS, "Once failed")], [])
        assert Notification.objects.get().facts["reason"] == "paused"

    @pytest.mark.parametrize("state", ["succeeded", "failed"])
    def test_a_catch_up_alerts_only_if_it_fails(self, paused, mails, state):
        resume(paused, missed="all", **AUTHOR)
        assert mails() == []
        Run.objects.filter(trigger="backfill").update(state=state, finished_at=database_now())
        assert mails() == ([(OPS, "Once failed; Hourly failed")] if state == "failed" else [])


class TestSkippedWhileCatchingUp:
    def skip(self, schedule, **values):
        marked = {"details": {Run.CATCHING_UP: True}, "trigger": "chain", "scheduled_at": None}
        return make_finished_run(schedule, "skipped", reason="overlap", **marked | values)

    def test_it_alerts_once_in_a_reminder_period_by_default(self, mails, wait):
        schedule, expected = make_schedule("child"), [(OPS, "Child was skipped or ran late")]
        self.skip(make_schedule(overlap="queue_one"), details=None)
        self.skip(make_schedule(notify_on="lost"))
        for period, sent in ((HOUR, expected), (12 * HOUR, []), (HOUR, expected)):
            self.skip(schedule)
            self.skip(schedule)
            assert mails() == sent
            wait(period)

    def test_a_recipient_of_late_runs_gets_the_advice_once(self, mails):
        schedule = make_schedule(notify_on="failed late", overlap="queue_one")
        self.skip(schedule, details=None)
        assert len(mails()) == 1
        both = make_schedule(notify_on="late")
        for each in (schedule, both):
            self.skip(each, ago=2 * SECOND)
            self.skip(each, details=None)
        assert (len(mails()), mails()) == (1, [])
        causes = Notification.objects.order_by("pk").values_list("cause", flat=True)
        assert list(causes) == ["overlap", Run.CATCHING_UP, Run.CATCHING_UP]

    @pytest.mark.parametrize("count", [1, 5])
    def test_every_text_has_the_advice(self, count):
        for _ in range(count):
            self.skip(make_schedule())
        scanner.scan(get_config())
        rows = list(Notification.objects.all())
        message = compose(rows, get_config(), summarize=True)
        for text in (message.text, message.chat, message.events[0]["error"]):
            assert 'overlap="queue_all"' in text


DELETIONS = {
    "instance": lambda schedule: schedule.delete(),
    "queryset": lambda _schedule: Schedule.objects.all().delete(),
    "operation": lambda schedule: edits.delete_schedules([schedule], reason="gone", **AUTHOR),
}


class TestDeletedSchedule:
    @pytest.mark.parametrize("way", DELETIONS)
    def test_its_own_recipients_hear_of_a_run_that_fails_later(self, configure, mails, wait, way):
        configure(NOTIFY=[])
        schedule = make_schedule("close", notify=SITI)
        run = make_run(schedule, "running")
        mails()
        DELETIONS[way](schedule)
        wait(3 * DAY)
        mails()
        scanner.clean_up(get_config())
        Run.objects.filter(pk=run.pk).update(state="failed", finished_at=database_now())
        assert has_recipients(get_config())
        assert (mails(), mails()) == ([(SITI, "Close failed")], [])
        wait(2 * DAY)
        mails()
        scanner.clean_up(get_config())
        assert not DeletedSchedule.objects.exists()

    def test_its_settings_and_silences_still_apply(self, mails):
        make_finished_run(make_schedule(notify="nobody"))
        make_finished_run(make_schedule(notify_on="lost"))
        silenced, until = make_schedule(), database_now() + HOUR
        silences.silence_failure(silenced, ERROR.fingerprint, until=until, reason="x", **AUTHOR)
        make_finished_run(silenced)
        make_finished_run(one_off("once"), "skipped", reason="expired")
        Schedule.objects.all().delete()
        assert mails() == [(OPS, "Once failed")]

    @pytest.mark.parametrize("default", [[], ["production"]])
    def test_only_its_environment_finds_and_sends_the_alert(self, configure, mails, default):
        configure(ENVIRONMENT="production", DEFAULT_ENVIRONMENTS=default)
        schedule = make_schedule("close", environments="staging")
        make_finished_run(schedule)
        schedule.delete()
        assert mails() == []
        configure(ENVIRONMENT="staging")
        scanner.scan_until_now(get_config())
        configure(ENVIRONMENT="production")
        assert mails() == []
        configure(ENVIRONMENT="staging")
        assert mails() == [(OPS, "Close failed")]

    def test_its_recovery_has_the_key_of_its_alert(self, mails):
        schedule = make_schedule("close")
        make_finished_run(schedule)
        mails()
        make_finished_run(schedule, "succeeded")
        schedule.delete()
        assert mails() == [(OPS, "Close recovered")]
        assert len({row.facts["alert"] for row in Notification.objects.all()}) == 1

    def test_a_restored_schedule_has_its_present_settings(self, mails):
        schedule = make_schedule("close")
        pk = schedule.pk
        schedule.delete()
        restored = make_schedule("close", pk=pk, notify=SITI)
        make_finished_run(restored)
        assert mails() == [(SITI, "Close failed")]
        restored.delete()
        assert DeletedSchedule.objects.get().notify == SITI

    def test_the_manager_cannot_delete(self):
        assert not hasattr(Schedule.objects, "delete")


def test_a_backfill_alerts_once_never_recovers_and_hides_no_other_failure(mails):
    schedule = make_daily(name="Close")
    start_backfill(schedule)
    sent = []
    for run, state in zip(Run.objects.all(), ("failed", "succeeded", "failed"), strict=True):
        Run.objects.filter(pk=run.pk).update(state=state, finished_at=database_now())
        sent += mails()
    assert sent == [(OPS, "Close failed")]

    make_finished_run(schedule)
    assert mails() == [(OPS, "Close failed")]


@pytest.mark.every_database
def test_each_backfill_has_its_own_alert(mails):
    schedule = make_daily(name="Close")
    first = start_backfill(schedule)
    second = Backfill.objects.get()
    second.pk = None
    second.save()
    Run.objects.filter(pk=Run.objects.first().pk).update(backfill=second)
    for run in Run.objects.order_by("pk"):
        Run.objects.filter(pk=run.pk).update(state="failed", finished_at=database_now())
        mails()

    facts = [each.facts for each in Notification.objects.order_by("pk")]
    assert [each["backfill"] for each in facts] == [first.pk, second.pk]
    assert facts[0]["alert"] != facts[1]["alert"]
