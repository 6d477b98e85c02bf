"""Lost, stranded and hung calls are reported, with their number."""

import sys
import threading
from datetime import timedelta

import pytest
from django.core import mail
from django.tasks import signals

from distcron_app import lifecycle
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.locks.base import new_owner_token
from distcron_app.models import Node, Notification, Run, Schedule
from distcron_app.notifications import scanner
from distcron_app.notifications.messages import compose
from distcron_app.notifications.notifier import Notifier
from distcron_app.notifications.outbox import deliver
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.health import read_health
from distcron_app.task_backend import interruptions
from distcron_app.testing import run_due
from tests import sample_tasks as tasks
from tests.factories import make_node, make_run, make_schedule
from tests.integration.notifications.incidents import check, update
from tests.integration.notifications.scans import make_finished_run
from tests.integration.schedulerctl import ctl
from tests.sizes import size

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]
ADD = "tests.sample_tasks.add"


@pytest.fixture
def wait(settings, frozen_clock):
    """Return a function that scans, waits, delivers, and returns the new emails' subjects."""
    alerts = {"NOTIFY": ["ops@example.com"], "SITE_URL": "https://cron.example.com"}
    settings.DISTCRON = settings.DISTCRON | alerts
    scanner.open_cursor()

    def wait(seconds=5):
        before = len(mail.outbox)
        for step in (5, seconds - 5):
            frozen_clock.advance(step)
            scanner.scan(get_config())
            deliver(get_config())
        return [each.subject.removeprefix("[distcron] ") for each in mail.outbox[before:]]

    return wait


def start(count, node=None):
    node = node or make_node()
    for number in range(count):
        tasks.add.enqueue(number)
    queued = Run.objects.filter(state="queued").values_list("pk", flat=True)
    runs = lifecycle.claim_queued({pk: new_owner_token() for pk in queued}, node.pk).runs
    lifecycle.start(runs, node.pk)
    return runs


def lose(count):
    lifecycle.recover_owned(start(count), reason="node_died", final_state="lost", detail="")


def end(count, state="failed", **values):
    """Store ended calls without running them."""
    schedule = Schedule.objects.filter(name=ADD).first()
    if schedule is None:
        tasks.add.enqueue(0)
        run_due()
        schedule = Schedule.objects.get(name=ADD)
    values = {"trigger": "task", "scheduled_at": None, "ago": timedelta(0)} | values
    return [make_finished_run(schedule, state, **values) for _ in range(count)]


def told():
    sent = Notification.objects.exclude(sent_at=None)
    return sum(row.facts.get("count", 0) for row in sent)


@pytest.mark.every_database
def test_each_interruption_is_told_with_its_size(wait):
    subjects = []
    for count in (10, 16, 1, 11):
        lose(count)
        subjects += wait(260)
        end(1, "succeeded")
    subjects += wait(260)

    assert subjects == [
        f"{ADD}: 10 calls were lost",
        f"{ADD}: 16 more calls were lost",
        f"{ADD}: 1 more call was lost",
        f"{ADD}: 11 more calls were lost",
    ]


def test_alert_links_to_its_calls_in_every_format(wait, admin_client):
    runs = end(3)
    wait()
    message = compose(list(Notification.objects.all()), get_config())
    (event,) = message.events

    assert (event["count"], event["runs"]) == (3, [run.pk for run in runs])
    for text in (message.text, message.chat):
        assert ": 3 calls failed" in text
        assert event["url"] in text
    page = admin_client.get(event["url"].removeprefix("https://cron.example.com")).text
    assert all(run.get_absolute_url() in page for run in runs)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("fingerprint", "count"), [("OSError", size(3, full=4)), ("worker_died", size(11, full=27))]
)
def test_task_that_fails_all_day_floods_nobody(wait, fingerprint, count):
    subjects, failures = [], size(24, full=72)
    for _ in range(failures):
        end(1, fingerprint=fingerprint)
        subjects += wait(1200)

    assert count - 2 <= len(subjects) <= count + 2
    wait(12 * 3600)
    assert told() == failures


@pytest.mark.every_database
def test_new_error_is_not_hidden_by_an_open_alert(wait):
    for _ in range(4):
        end(1)
        wait(3600)
    end(2, fingerprint="KeyError")
    end(1, fingerprint="worker_died")

    assert len(wait(70)) == 1
    assert told() == 7


@pytest.mark.parametrize("count", [2, 150])
def test_overlapping_scans_count_a_call_once(wait, count):
    end(count)
    wait()
    end(count)
    assert wait() + wait() == []
    assert wait(600) == [f"{ADD}: {count} more calls failed"]


def test_outcome_that_is_stored_after_a_later_one_is_counted(wait):
    (first,) = end(1)
    wait()
    end(1, finished_at=first.finished_at - timedelta(seconds=1))
    end(1, finished_at=first.finished_at)
    assert wait(700) == [f"{ADD}: 2 more calls failed"]


def test_calls_are_not_added_to_a_message_that_is_being_sent(wait, frozen_clock, monkeypatch):
    for _ in range(2):
        end(1)
        wait()
    end(5)
    build = scanner._build_notifications

    def send_meanwhile(*arguments):
        Notification.objects.waiting().update(due_at=database_now())
        deliver(get_config())
        return build(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(scanner, "_build_notifications", send_meanwhile)
        wait()
    assert wait(4000) == [f"{ADD}: 5 more calls failed"]


def test_held_calls_are_told_before_the_recovery(wait):
    for seconds in (700, 3500, 200, 100):
        end(1)
        wait(seconds)
    end(1)
    wait()
    end(1, "succeeded")
    wait(3700)

    assert not Notification.objects.waiting().exists()
    assert told() == 5


def test_held_calls_do_not_release_the_held_messages_of_an_outage(wait):
    def fail(key):
        make_finished_run(make_schedule(key), ago=timedelta(0))

    end(1)
    fail("first")
    assert len(wait(70)) == 1
    end(1)
    fail("second")
    assert wait(70) + wait(70) == []


def test_lost_one_offs_are_told_within_minutes(wait):
    for number in range(4):
        schedule = make_schedule(f"once-{number}")
        make_finished_run(schedule, "lost", ago=timedelta(0), fingerprint="node_died")
        assert len(wait(320)) == 1


@pytest.fixture
def finished():
    results = []

    def receive(task_result, **_arguments):
        results.append((task_result.status, task_result.errors[-1].exception_class.__name__))
        sys.exit()

    signals.task_finished.connect(receive)
    yield results
    signals.task_finished.disconnect(receive)


@pytest.mark.every_database
@pytest.mark.parametrize(("delivery", "count"), [("at_most_once", 2), ("at_least_once", 0)])
def test_task_finished_is_sent_once_unless_the_call_is_requeued(
    use_tasks, finished, django_capture_on_commit_callbacks, delivery, count
):
    use_tasks({"*": {"delivery": delivery}})
    node = make_node()
    start(2, node)
    Node.objects.update(state="dead")
    with django_capture_on_commit_callbacks(execute=True):
        lifecycle.recover()
        lifecycle.recover()
    interruptions.wait()

    assert finished == [("FAILED", "RunStopped")] * count


def test_slow_receiver_does_not_hold_up_the_recovery(django_capture_on_commit_callbacks):
    recovered, seen = threading.Event(), []

    def receive(**_arguments):
        seen.append(recovered.wait(20))

    signals.task_finished.connect(receive)
    with django_capture_on_commit_callbacks(execute=True):
        lose(1)
    recovered.set()
    interruptions.wait()
    signals.task_finished.disconnect(receive)

    assert seen == [True]


@pytest.mark.every_database
@pytest.mark.parametrize(
    ("before", "after", "other_node", "is_stranded"),
    [
        pytest.param("live:live", "prod:prod", None, True, id="renamed"),
        pytest.param("live:live", "prod:prod", "live", False, id="old node finishes"),
        pytest.param("live:live", ":", None, True, id="names removed"),
        pytest.param("stage:live", "staging:live", None, True, id="staging renamed"),
        pytest.param("staging:live", "live:live", None, False, id="shared with staging"),
        pytest.param("live:live", "staging:live", None, False, id="copy"),
    ],
)
def test_calls_of_a_renamed_environment_alert(
    settings, use_tasks, frozen_clock, before, after, other_node, is_stranded
):
    def use(names):
        name, default = names.split(":")
        values = {"ENVIRONMENT": name, "DEFAULT_ENVIRONMENTS": default.split()}
        settings.DISTCRON = settings.DISTCRON | values | {"NOTIFY": ["ops@example.com"]}
        use_tasks()
        return name

    use(before)
    tasks.add.enqueue(1)
    tasks.add.enqueue(2)
    frozen_clock.advance(100)
    make_node(environment=use(after))
    if other_node:
        make_node(environment=other_node)
    scanner.open_cursor()

    assert read_health(read_membership()).is_healthy is not is_stranded
    assert check() == ["blocked"] * is_stranded
    assert all("2 calls wait for the environment" in each.body for each in mail.outbox)


@pytest.mark.every_database
@pytest.mark.parametrize("count", [3, 4])
def test_calls_that_take_every_slot_are_named(wait, frozen_clock, admin_client, count):
    hung = start(count, make_node(slots=4, lease_seconds=3600))
    tasks.fail.enqueue()
    make_schedule()
    frozen_clock.advance(120)
    check()
    (message,) = mail.outbox
    page, named = (
        admin_client.get("/cron/").text,
        f"{count} × {ADD} (#{min(run.run_id for run in hung)}, ",
    )

    for text in (message.body, page, ctl("status").out):
        assert (named in text) is (count == 4)
    assert (f"Runs of {ADD} take every slot" in message.subject) is (count == 4)
    assert f"{count} task calls are running" in page
    assert "No jobs are running" not in page


def test_runs_that_take_every_slot_of_the_schedules_are_named(wait, frozen_clock):
    node, hung = make_node(slots=2, lease_seconds=3600), make_schedule("hung")
    for _ in range(2):
        make_run(hung, "running", node=node, scheduled_at=None, trigger="manual", attempt=1)
    update(make_schedule("victim"), next_run_at=database_now())
    frozen_clock.advance(120)

    assert check() == ["overdue"]
    assert f"2 × {hung.name} (" in mail.outbox[0].body


def test_lasting_fault_of_a_worker_alerts_and_is_unhealthy(wait, frozen_clock):
    notifier, node = (
        Notifier(config=get_config(), clock=frozen_clock),
        make_node(lease_seconds=9999),
    )

    def report(*faults):
        frozen_clock.advance(31)
        Node.objects.filter(pk=node.pk).update(alert=notifier.report_faults(faults))
        notifier.wait(20)
        return read_health(read_membership()).is_healthy, len(mail.outbox)

    assert [report("stuck"), report()] == [(True, 0)] * 2
    assert [report("stuck") for _ in range(3)] == [(True, 0), (False, 1), (False, 1)]
    assert report() == (True, 2)
    assert [report(*faults) for faults in (["stuck"], ["stuck"], []) * 3][-1] == (True, 3)
    assert ["does not work" in each.subject for each in mail.outbox] == [True, False, True]
