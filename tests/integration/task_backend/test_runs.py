"""A task's run under transactions, pauses, limits, repairs and alerts."""

from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync
from django.db import OperationalError, connections
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from distcron_app import job, lifecycle, schedules
from distcron_app.checks.doctor.schedules import check_schedules
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.connection import atomic, db_alias
from distcron_app.database.instants import database_now
from distcron_app.jobs import registry
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle.repairs.clock_steps import rewind_open_runs
from distcron_app.lifecycle.repairs.unknown_jobs import UnknownJobRuns
from distcron_app.locks import wakeup
from distcron_app.locks.base import new_owner_token
from distcron_app.models import ChainLink, Notification, NotificationLook, Run, Schedule
from distcron_app.notifications import scanner, wake_times
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring import queue_lines
from distcron_app.queries.monitoring.health import failing_outcomes, failing_runs
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.queries.monitoring.tasks import read_task_loads
from distcron_app.queries.waiting.excuses import moving_calls
from distcron_app.scheduler.due.queue import _within_limits
from distcron_app.scheduler.due.types import QueuedRun
from distcron_app.testing import run_due
from tests import sample_tasks as tasks
from tests.factories import make_manual_schedule, make_node, make_run, make_schedule
from tests.integration.manual_retries import queue_retry
from tests.integration.notifications.incidents import check
from tests.integration.schedulerctl import ctl
from tests.integration.sleepers import make_sleeper

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]
ADD, FAIL = "task-tests-sample_tasks-add", "task-tests-sample_tasks-fail"
DAY = timedelta(days=1)


@pytest.fixture
def scan(settings, frozen_clock):
    """Return a function that scans for alerts, and returns each one's event and schedule."""
    settings.DISTCRON = settings.DISTCRON | {"NOTIFY": ["ops@example.com"]}
    scanner.open_cursor()

    def scan():
        frozen_clock.advance(5)
        scanner.scan(get_config())
        return list(Notification.objects.order_by("pk").values_list("event", "schedule__key"))

    return scan


def claim_all():
    tokens = {
        pk: new_owner_token() for pk in Run.objects.order_by("pk").values_list("pk", flat=True)
    }
    return lifecycle.claim_queued(tokens, make_node().pk).runs


async def first_failing():
    return await Schedule.objects.failing().afirst()


def stall_text(key):
    schedule = Schedule.objects.get(key=key)
    stall = classify_schedules(read_membership()).stalls.get(schedule.pk)
    return stall and stall.describe(schedule)


@pytest.mark.every_database
def test_task_rolls_back_with_its_caller():
    with pytest.raises(ZeroDivisionError), atomic():
        tasks.add.enqueue(1)
        1 / 0  # noqa: B018
    assert not Schedule.objects.exists()

    tasks.add.enqueue(2)
    assert [run.result for run in run_due()] == [3]


def test_transaction_wakes_the_nodes_once(monkeypatch, django_capture_on_commit_callbacks):
    tasks.add.enqueue(0)
    sent = []
    monkeypatch.setattr(wakeup, "wake_host", sent.append)
    with django_capture_on_commit_callbacks(using=Run.objects.db, execute=True):
        for number in range(3):
            tasks.add.enqueue(number)
        assert sent == []
    assert sent == [b"t"]


def test_clock_repair_leaves_deferred_tasks_alone():
    tasks.add.using(run_after=timezone.now() + DAY).enqueue(1)
    rewind_open_runs()
    assert run_due() == []


def test_retry_of_a_cancelled_task_keeps_its_time():
    tasks.add.using(run_after=timezone.now() + DAY).enqueue(1)
    run = Run.objects.get()
    lifecycle.request_cancel([run.pk], cause="by siti: a mistake")
    queue_retry(run.pk)

    assert run_due() == []
    assert len(run_due(2 * DAY)) == 1


@pytest.mark.every_database
def test_pause_holds_new_tasks_and_retries(use_tasks):
    use_tasks({"*": {"max_attempts": 2}})
    tasks.fail.enqueue()
    run_due()
    schedules.pause(FAIL, reason="the mail server is down")
    tasks.fail.enqueue()

    assert Run.objects.held().count() == 2
    assert run_due(DAY) == []
    Run.objects.update(due_at=timezone.now() - DAY)
    assert claim_all() == ()
    schedules.resume(FAIL)
    assert len(run_due()) == 2


@pytest.mark.parametrize(
    ("policy", "claimed"),
    [({}, [1, 1, 2]), ({"max_active": 1}, [1]), ({"concurrency_key": "add-{a}"}, [1, 2])],
)
def test_limits_apply_and_drop_nothing(use_tasks, policy, claimed):
    use_tasks({"*.add": policy})
    for value in (1, 1, 2):
        tasks.add.enqueue(value)

    assert [run.schedule.arguments["a"] for run in claim_all()] == claimed
    assert Run.objects.open().count() == 3


@pytest.mark.parametrize("policy", [{}, {"max_active": 1}])
def test_collision_names_the_setting_that_limits_the_task(use_tasks, policy):
    use_tasks({"*": policy})
    tasks.collide.enqueue()
    (run,) = run_due()
    assert run.error.endswith('"tests.sample_tasks.collide": {"max_active": 1}') == (not policy)


def test_replacing_schedule_does_not_stop_a_task_with_its_key(use_tasks):
    use_tasks({"*.add": {"concurrency_key": "shared"}})
    tasks.add.enqueue(1)
    claim_all()
    make_schedule(
        concurrency_key="shared", overlap="replace", kind="interval", interval_seconds=5, cron=""
    )
    run_due(timedelta(seconds=6))

    assert Run.objects.of(TASKS).get().cancel_requested_at is None


@pytest.mark.parametrize(
    ("delivery", "status"), [("at_most_once", "FAILED"), ("at_least_once", "READY")]
)
def test_interrupted_task_fails_unless_it_may_repeat(use_tasks, scan, delivery, status):
    use_tasks({"*": {"delivery": delivery}})
    result = tasks.add.enqueue(1)
    (run,) = claim_all()
    lifecycle.start([run], Run.objects.get().node_id)
    lifecycle.recover_owned([run], reason="node_died", final_state="lost", detail="")
    result.refresh()

    assert (result.status, result.attempts) == (status, 1)
    assert [error.exception_class.__name__ for error in result.errors] == ["RunStopped"]
    assert scan() == ([("lost", ADD)] if status == "FAILED" else [])


def test_failures_among_successes_are_one_alert(scan, frozen_clock):
    """Nothing is delivered here, so every failure is added to the first notification."""
    key = "task-tests-sample_tasks-maybe_fail"
    for fails in (True, False) * 3:
        tasks.maybe_fail.enqueue(fails)
        run_due()
        assert scan() == [("failed", key)]

    frozen_clock.advance(3600)
    tasks.maybe_fail.enqueue(False)
    run_due()
    assert scan() == [("failed", key), ("recovered", key)]


def test_failure_is_unhealthy_for_a_day(frozen_clock):
    tasks.fail.enqueue()
    run_due()
    frozen_clock.advance(86_000)
    assert len(failing_runs()) == 1
    frozen_clock.advance(1000)
    assert failing_runs() == {}


@pytest.mark.parametrize(
    ("delivery", "alerted"), [("at_most_once", "nightly"), ("transactional", FAIL)]
)
def test_scheduled_task_alerts_once(own_registry, scan, delivery, alerted):
    job(name="tests.failing")(tasks.fail)
    schedule = make_schedule("nightly", job="tests.failing", delivery=delivery)
    make_run(schedule, "queued", delivery=delivery)
    run_due()

    assert Run.objects.of(TASKS).get().state == "failed"
    assert scan() == [("failed", alerted)]


@pytest.mark.every_database
@pytest.mark.parametrize(("key", "kept"), [("ledger", ""), ("other", "other")])
def test_schedule_hands_its_key_to_the_task_that_it_waits_for(use_tasks, key, kept):
    use_tasks({"*": {"concurrency_key": "ledger"}})
    job(name="tests.adding")(tasks.add)
    make_schedule("sum", job="tests.adding", arguments={"a": 2}, concurrency_key=key)
    run = schedules.run_now("sum")
    run_due()

    run.refresh_from_db()
    assert (run.state, run.result, run.concurrency_key) == ("succeeded", 3, kept)


def test_scheduled_task_goes_before_other_tasks(own_registry):
    job(name="tests.adding")(tasks.add)
    tasks.add.using(priority=100).enqueue(1)
    make_schedule("sum", job="tests.adding", arguments={"a": 2})
    schedules.run_now("sum")
    run_due()

    assert Run.objects.of(TASKS).order_by("-priority").first().arguments["a"] == 2


@pytest.mark.parametrize("attempt", [0, 1])
def test_task_that_has_left_the_code_waits_and_alerts(use_tasks, scan, frozen_clock, attempt):
    use_tasks({"*": {"concurrency_key": "ledger"}})
    result = tasks.add.enqueue(1)
    Run.objects.update(attempt=attempt)
    registry.remove(TASKS.jobs)
    frozen_clock.advance(3600)
    make_node(jobs=registry.names())

    assert UnknownJobRuns(get_config(), Clock()).end() == 0
    assert run_due() == []
    assert "No node has this task" in stall_text(ADD)
    assert check() == ["blocked"]
    use_tasks()
    run_due()
    assert tasks.add.get_result(result.id).return_value == 2


LIMITS = pytest.mark.parametrize("limit", [{"max_active": 1}, {"concurrency_key": "ledger"}])


@LIMITS
@pytest.mark.every_database
def test_a_waiting_retry_holds_up_no_other_call(use_tasks, limit):
    use_tasks({"*": {"max_attempts": 2, "backoff_delays": [3600], **limit}})
    tasks.maybe_fail.enqueue(True)
    run_due()
    later = tasks.maybe_fail.enqueue(False)

    assert Run.objects.filter(attempt=0).startable().count() == 1
    run_due()
    later.refresh()
    assert later.status == "SUCCESSFUL"
    assert Run.objects.get(state="queued").attempt == 1


@LIMITS
@pytest.mark.every_database
@pytest.mark.parametrize("attempts", [(1, 0), (0, 1), (1, 1)])
def test_retries_and_new_calls_share_one_limit(use_tasks, limit, attempts):
    use_tasks({"*": limit})
    for attempt in attempts:
        tasks.add.enqueue(1)
        Run.objects.filter(pk=Run.objects.latest("pk").pk).update(attempt=attempt)

    assert [len(claim_all()) for _ in range(2)] == [1, 0]


@pytest.mark.every_database
@pytest.mark.parametrize("attempt", [0, 1], ids=["deferred", "retry"])
@pytest.mark.parametrize("trigger", ["chain", "manual"])
def test_a_waiting_call_does_not_keep_a_schedule_from_its_key(use_tasks, attempt, trigger):
    use_tasks({"*": {"concurrency_key": "ledger"}})
    tasks.add.using(run_after=database_now() + DAY).enqueue(1)
    Run.objects.update(attempt=attempt)
    follower = make_manual_schedule(key="follower", concurrency_key="ledger")
    ChainLink.objects.create(schedule=make_manual_schedule(key="parent"), follower=follower)

    schedules.run_now("parent" if trigger == "chain" else "follower")
    run_due()
    assert follower.runs.get().state == "succeeded"


@LIMITS
def test_a_poll_offers_a_new_call_beside_a_retry_that_is_almost_due(limit):
    now = database_now()
    common = {"schedule_id": 1, "now": now, "priority": 0, "lock_level": "standard", "job": "task"}
    common |= {"concurrency_key": limit.get("concurrency_key", ""), "overlap": "allow"}
    common |= {"max_active": 1, "is_jitter_pending": False, "trigger": "task", "recoveries": 0}
    new = QueuedRun(pk=1, due_at=now, attempt=0, **common)
    retry = QueuedRun(pk=2, due_at=now + timedelta(seconds=1), attempt=1, **common)

    assert new in _within_limits([new, retry])


def overdue_beside_an_end(frozen_clock, node_queues, **ended):
    """Leave a call in the queue "mail" overdue, while another has just ended on a new node."""
    tasks.add.using(queue_name="mail").enqueue(1)
    frozen_clock.advance(3600)
    tasks.add.enqueue(1)
    values = {"state": "succeeded", "finished_at": database_now()} | ended
    node = make_node(queues=node_queues)
    Run.objects.filter(queue="default").update(node=node, **values)


@pytest.mark.every_database
@pytest.mark.parametrize("policy", [{}, {"max_active": 1}, {"concurrency_key": "add-{a}"}])
@pytest.mark.parametrize(("queues", "alerts"), [(["default"], ["blocked"]), ([], [])])
def test_a_moving_task_excuses_only_the_calls_that_its_node_serves(
    use_tasks, scan, frozen_clock, policy, queues, alerts
):
    use_tasks({"*": policy})
    overdue_beside_an_end(frozen_clock, queues)
    make_node("mailer", queues=["mail"])

    assert (bool(stall_text(ADD)), check()) == (bool(alerts), alerts)


def test_calls_for_a_paused_node_name_it(frozen_clock):
    overdue_beside_an_end(frozen_clock, ["default"])
    make_node("mailer", queues=["mail"], environment="")
    assert ctl("pause-node", "mailer", "--yes", "--reason", "test").code == 0

    assert stall_text(ADD).endswith("Node mailer is paused.")


@pytest.mark.every_database
@pytest.mark.parametrize(
    ("ago", "queue", "is_stalled"),
    [(1, "default", False), (100, "default", True), (1, "mail", True)],
)
def test_calls_that_fail_into_a_backoff_count_as_progress(frozen_clock, ago, queue, is_stalled):
    tasks.add.using(queue_name=queue).enqueue(1)
    tasks.add.enqueue(1)
    frozen_clock.advance(3600)
    make_node()
    now = database_now()
    retry = {"attempt": 1, "started_at": now - timedelta(seconds=ago), "due_at": now + DAY}
    Run.objects.filter(pk=Run.objects.earliest("pk").pk).update(**retry)

    assert bool(stall_text(ADD)) is is_stalled


def test_another_tasks_retry_is_no_progress(frozen_clock):
    tasks.echo.enqueue(1)
    tasks.add.enqueue(1)
    frozen_clock.advance(3600)
    make_node()
    now = database_now()
    retry = {"attempt": 1, "started_at": now, "due_at": now + DAY}
    Run.objects.filter(pk=Run.objects.earliest("pk").pk).update(**retry)

    assert stall_text(ADD)


@pytest.mark.databases("sqlite")
def test_sqlite_finds_a_tasks_retry_in_the_queues_index_without_statistics():
    tasks.add.enqueue(1)
    pk, now, connection = Run.objects.get().pk, database_now(), connections[db_alias()]
    make_run(state="queued", trigger="task", attempt=1, started_at=now)
    with CaptureQueriesContext(connection) as queries:
        assert moving_calls([pk], [], now - DAY) == set()

    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN QUERY PLAN {queries[-1]['sql']}")
        assert "distcron_run_queue" in str(cursor.fetchall())


def test_queue_without_a_node_alerts_although_other_calls_run(scan, frozen_clock):
    tasks.add.using(queue_name="gpu").enqueue(1)
    frozen_clock.advance(3600)
    tasks.add.enqueue(1)
    Run.objects.filter(queue="default").update(state="succeeded", finished_at=timezone.now())
    make_node(queues=["default"])

    assert stall_text(ADD) == "No node serves the queue gpu."
    assert check() == ["blocked"]


def test_task_without_runs_needs_no_node():
    run_due()
    make_node(queues=["reports"])
    assert classify_schedules(read_membership()).stalls == {}


def test_moving_tasks_do_not_excuse_an_overdue_schedule(frozen_clock):
    tasks.add.enqueue(1)
    schedule = make_schedule(kind="interval", interval_seconds=60, cron="")
    frozen_clock.advance(300)
    node, now = make_node(), timezone.now()
    Run.objects.update(state="succeeded", node=node, started_at=now, finished_at=now)

    assert schedule.pk in classify_schedules(read_membership()).stalls


@pytest.mark.every_database
@pytest.mark.parametrize(
    ("config", "limited", "requested_in"),
    [
        ({}, False, None),
        ({}, True, "staging"),
        ({"DEFAULT_ENVIRONMENTS": ["live"]}, False, "staging"),
    ],
)
def test_task_runs_and_alerts_where_it_was_enqueued(
    settings, use_tasks, config, limited, requested_in
):
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "staging", **config}
    use_tasks()
    if limited:
        make_schedule(environments="live")
    tasks.fail.enqueue()

    assert [run.requested_in for run in run_due()] == [requested_in]
    assert len(failing_runs()) == 1


@pytest.mark.every_database
@pytest.mark.parametrize(("environment", "starts"), [("live", True), ("staging", False)])
def test_call_from_before_the_environments_runs_only_in_the_default_ones(
    settings, use_tasks, frozen_clock, environment, starts
):
    tasks.add.enqueue(1)
    config = {"ENVIRONMENT": environment, "DEFAULT_ENVIRONMENTS": ["live"]}
    settings.DISTCRON = settings.DISTCRON | config
    use_tasks()
    Schedule.objects.update(environments="*")
    frozen_clock.advance(3600)
    make_node()

    assert Run.objects.get().starts_here is starts
    assert bool(stall_text(ADD)) is starts
    assert len(run_due()) == starts


@pytest.mark.every_database
@pytest.mark.parametrize(
    ("environment", "make", "node_environment", "warns"),
    [
        ("production", make_node, "production", True),
        ("production", make_node, "live", False),
        ("production", make_sleeper, "live", False),
        ("live", make_node, "staging", False),
    ],
)
def test_doctor_warns_of_calls_whose_environment_has_no_node(
    settings, use_tasks, environment, make, node_environment, warns
):
    config = {"ENVIRONMENT": "live", "DEFAULT_ENVIRONMENTS": ["live"]}
    settings.DISTCRON = settings.DISTCRON | config
    use_tasks()
    tasks.add.enqueue(1)
    run_due()
    tasks.add.enqueue(2)
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": environment}
    make(environment=node_environment)

    found = [each for each in check_schedules(get_config()) if each.code == "schedules.stranded"]
    expected = ("warning", "live", "queued tasks of an environment that has no node: 1")
    assert [(each.level, each.subject, each.text) for each in found] == [expected] * warns


def test_retry_is_called_although_its_earlier_attempts_cannot_be_read(use_tasks):
    use_tasks({"*": {"max_attempts": 2, "backoff_delays": [60]}})
    result = tasks.succeed_in_attempt.enqueue(2)
    run_due()

    def outage(execute, sql, *rest):
        if "distcron:call" in f"{sql}{rest[0]}" and sql.startswith("SELECT"):
            raise OperationalError("the server has closed the connection")
        return execute(sql, *rest)

    with connections[db_alias()].execute_wrapper(outage):
        (run,) = run_due(DAY)
    assert run.result == [result.id, 2, 0]


@pytest.mark.every_database
def test_task_fails_by_the_order_in_which_its_calls_end(frozen_clock):
    tasks.maybe_fail.using(run_after=database_now() + DAY).enqueue(True)
    tasks.maybe_fail.enqueue(False)
    run_due()
    frozen_clock.advance(86_401)
    (failed,) = run_due()
    assert failing_runs() == {failed.schedule_id: failed.pk}
    assert async_to_sync(first_failing)() == failed.schedule

    frozen_clock.advance(1)
    tasks.maybe_fail.enqueue(False)
    run_due()
    assert (failing_runs(), Schedule.objects.failing().count()) == ({}, 0)


@pytest.mark.every_database
def test_alert_after_counts_calls_in_the_order_of_their_ends(use_tasks, scan, frozen_clock):
    use_tasks({"*": {"alert_after": 3}})
    for hours in (1, 2, 3):
        tasks.maybe_fail.using(run_after=database_now() + timedelta(hours=hours)).enqueue(True)
        tasks.maybe_fail.enqueue(False)
    run_due()

    counts = []
    for _ in range(3):
        frozen_clock.advance(3601)
        run_due()
        counts.append(len(scan()))
    assert counts == [0, 0, 1]


@pytest.mark.every_database
@pytest.mark.parametrize(
    ("policy", "values", "is_blocked"),
    [
        ({"max_active": 1}, [1, 2], True),
        ({"concurrency_key": "add-{a}"}, [1, 1], True),
        ({"concurrency_key": "add-{a}"}, [1, 2], False),
        ({"max_active": 1}, [1], False),
        ({"max_active": 1, "run_timeout_seconds": 7200}, [1, 2], False),
    ],
)
def test_hung_call_that_holds_up_others_alerts(
    use_tasks, scan, frozen_clock, policy, values, is_blocked
):
    use_tasks({"*.add": policy})
    for value in values:
        tasks.add.enqueue(value)
    claimed = claim_all()
    lifecycle.start(claimed, Run.objects.get(pk=claimed[0].run_id).node_id)
    frozen_clock.advance(3600)
    make_node("alive")

    assert ("which has no timeout" in (stall_text(ADD) or "")) == is_blocked
    assert check() == ["blocked"] * is_blocked


@pytest.mark.every_database
@pytest.mark.parametrize("priority", [-1, 1])
def test_backlog_of_a_task_hides_no_call_without_a_node(frozen_clock, monkeypatch, priority):
    monkeypatch.setattr(queue_lines, "SAMPLE_SIZE", 20)
    monkeypatch.setattr(queue_lines, "LEADING_COUNT", 4)
    later = tasks.add.using(run_after=database_now() + DAY)
    for number in range(20):
        later.enqueue(number)
    tasks.add.enqueue(1)
    tasks.add.using(queue_name="gpu", priority=priority).enqueue(1)
    frozen_clock.advance(3600)
    make_node(queues=["default"])

    assert stall_text(ADD) == "No node serves the queue gpu."


def test_task_recovers_by_the_order_in_which_its_calls_end(scan, frozen_clock):
    for hours, fails in ((3, False), (6, True), (0, True)):
        tasks.maybe_fail.using(run_after=database_now() + timedelta(hours=hours)).enqueue(fails)
    for _ in range(3):
        run_due()
        events = [event for event, _key in scan()]
        frozen_clock.advance(3 * 3600)
    assert events == ["failed", "recovered", "failed"]


@pytest.mark.every_database
def test_task_recovers_an_hour_after_its_failure_without_another_call(scan, frozen_clock):
    def call_and_scan(fails):
        tasks.maybe_fail.enqueue(fails)
        run_due()
        frozen_clock.advance(600)
        return [event for event, _key in scan()]

    failed_at = database_now()
    assert call_and_scan(True) == call_and_scan(False) == ["failed"]
    frozen_clock.advance(600)
    assert len(scan()) == 1
    wake = wake_times.WORK["rescan"]
    assert wake(get_config(), database_now()) == failed_at + timedelta(hours=1)
    frozen_clock.advance(1800)
    assert [event for event, _key in scan()] == ["failed", "recovered"]
    assert wake(get_config(), database_now()) is None
    assert call_and_scan(True) == ["failed", "recovered", "failed"]


def test_task_alert_that_a_scan_has_left_open_does_not_keep_a_node_awake(scan, frozen_clock):
    for fails in (True, False):
        tasks.maybe_fail.enqueue(fails)
        run_due()
        frozen_clock.advance(60)
        scan()
    frozen_clock.advance(2 * 3600)
    NotificationLook.objects.update(until=database_now())
    assert wake_times.WORK["rescan"](get_config(), database_now()) is None


@pytest.mark.parametrize("gap", [0, 60])
def test_success_before_or_with_the_last_failure_is_no_recovery(scan, frozen_clock, gap):
    tasks.maybe_fail.enqueue(True)
    run_due()
    scan()
    for seconds, fails in ((60, False), (gap, True)):
        frozen_clock.advance(seconds)
        tasks.maybe_fail.enqueue(fails)
        run_due()
    frozen_clock.advance(2 * 3600)
    assert [event for event, _key in scan()] == ["failed"]
    assert Schedule.objects.failing().get() == failing_outcomes().get().schedule


def test_load_adds_up_new_calls_and_retries():
    for number in range(3):
        tasks.add.enqueue(number)
    retry, now = Run.objects.latest("pk"), database_now() + DAY
    Run.objects.filter(pk=retry.pk).update(attempt=1, due_at=now - 2 * DAY)
    assert read_task_loads(now) == {retry.schedule_id: (3, 0, now - 2 * DAY, 0)}
