"""Every interface gives the same verdict, except as listed in docs/internals/alerting.md."""

import re
from datetime import UTC, datetime, timedelta

import pytest

from distcron_app.conf import get_config
from distcron_app.models import ChainLink, Node, Notification, Run, Schedule
from distcron_app.notifications import scanner
from distcron_app.testing import frozen_clock
from tests.factories import make_node, make_run, make_schedule
from tests.integration.api_client import client_for
from tests.integration.notifications.incidents import check, mark_invalid, repair, update
from tests.integration.schedulerctl import ctl
from tests.prometheus import samples_of

pytestmark = [pytest.mark.django_db, pytest.mark.tier("ci")]

NOW = datetime(2090, 3, 5, 12, tzinfo=UTC)
LOCK_ERROR = "lock level critical unavailable, its schedules are waiting: ReadOnlyError"


@pytest.fixture
def schedule(settings):
    settings.DISTCRON = {
        "ENVIRONMENT": "production",
        "LOCK_BACKEND": "memory",
        "METRICS_CLIENTS": ["127.0.0.1"],
        "NOTIFY": ["ops@example.com"],
    }
    with frozen_clock(ago(10)) as clock:
        scanner.open_cursor()
        clock.move_to(NOW)
        node("web-1")
        yield make_schedule("invoices", cron="* * * * *", environments="production")


def ago(seconds):
    return NOW - timedelta(seconds=seconds)


def node(name, **values):
    return make_node(name, **{"environment": "production", "queues": ["default"]} | values)


def nodes(**values):
    return lambda _schedule: Node.objects.update(**values)


def second_node(**values):
    return lambda _schedule: node("web-2", **values)


def edit(**values):
    return lambda schedule: update(schedule, **values)


def run(state, **values):
    times = {"due_at": ago(100), "scheduled_at": ago(100), "finished_at": ago(1)}
    return lambda schedule: make_run(schedule, state, **times | values)


def command(*words):
    def call(_schedule):
        assert ctl(*words, "--reason", "test").code == 0

    return call


def moving(schedule):
    schedule.refresh_from_db()
    times = {"due_at": schedule.next_run_at, "started_at": ago(5), "finished_at": ago(4)}
    make_run(make_schedule(), node=Node.objects.get(), attempt=1, **times)


def alerted(_schedule):
    check()


def undelivered(schedule):
    mark_invalid(schedule)
    check()
    repair(schedule)
    Notification.objects.update(sent_at=None, error="550 no such user")


def chained(schedule):
    ChainLink.objects.create(schedule=make_schedule("load"), follower=schedule, event="succeeded")


def parent_removed(schedule):
    update(schedule, kind="manual", cron="", next_run_at=None)
    Schedule.objects.filter(key="load").update(state="paused", left_code_at=NOW, state_at=NOW)


late, starved = edit(next_run_at=ago(100)), edit(next_run_at=ago(400))
maintenance, paused = command("maintenance", "on"), command("pause-node", "web-1", "--yes")
staging = second_node(environment="staging")
RETIRED = {"state": "draining", "retired_at": NOW}

EVERY = {"overview", "status", "scheduler-only", "doctor", "alert"}
OF_SCHEDULES, OF_NODES = EVERY - {"scheduler-only"}, EVERY - {"alert"}
# The steps, the health check that fails, and the interfaces that report a problem.
TROUBLES = {
    "none": ([], "", set()),
    "overdue": ([late], "overdue", EVERY),
    "in turn": ([late, moving], "", {"scheduler-only"}),
    "in turn with an open alert": ([late, alerted, moving], "overdue", EVERY),
    "starved": ([starved, moving], "overdue", EVERY),
    "maintenance": ([late, maintenance], "", {"scheduler-only"}),
    "invalid": ([mark_invalid], "invalid", OF_SCHEDULES),
    "unserved queue": ([late, edit(queue="reports")], "blocked", EVERY),
    "run not started": ([run("queued", finished_at=None)], "blocked", OF_SCHEDULES),
    "lost parent": ([chained, parent_removed], "blocked", OF_SCHEDULES),
    "failed": ([run("failed", attempt=1)], "failing", {"overview", "status", "alert"}),
    "lost": ([run("lost", attempt=1)], "failing", EVERY - {"doctor"}),
    "missed": (
        [run("skipped", reason="misfire", details={Run.MISSED: True})],
        "",
        {"overview", "alert"},
    ),
    "dropped": (
        [chained, run("skipped", reason="overlap", trigger="chain", scheduled_at=None)],
        "",
        {"overview", "alert"},
    ),
    "no node": ([nodes(state="left")], "no_nodes", OF_NODES),
    "only a retired node": ([nodes(**RETIRED)], "no_nodes", OF_NODES),
    "also a retired node": ([second_node(**RETIRED)], "", set()),
    "one silent node": ([second_node(heartbeat_age_seconds=70)], "", {"overview"}),
    "old code": ([nodes(code_changed_at=ago(600))], "", set()),
    "all nodes paused": ([paused], "all_paused", {"overview", "status"}),
    "work for a paused node": ([paused, late], "all_paused overdue", EVERY),
    "paused in maintenance": ([paused, maintenance], "", set()),
    "paused beside staging": ([staging, paused, late], "overdue", EVERY),
    "staging takes over": ([staging, paused, edit(environments="")], "", set()),
    "undelivered": ([undelivered], "undelivered", OF_SCHEDULES),
    "cannot alert": ([nodes(alert=Node.ALERTS_FAILED)], "cannot_alert", OF_NODES),
    "faulty worker": (
        [nodes(alert=f"[{Node.WORKER_FAILED}] a shared event loop is blocked")],
        "worker_faults",
        {"overview", "status", "doctor"},
    ),
    "copied database": (
        [nodes(alert=f"[{Node.COPIED_WORK}] the database looks like a copy")],
        "copied_work",
        {"overview", "status", "doctor"},
    ),
    "node without locks": (
        [nodes(alert=f"[locks_away] {LOCK_ERROR}")],
        "locks_unavailable",
        {"overview", "status", "doctor"},
    ),
}
CASES = [pytest.param(*row, id=name) for name, row in TROUBLES.items()]


@pytest.mark.parametrize(("steps", "failed", "reporting"), CASES)
def test_the_interfaces_agree(schedule, admin_client, admin_user, steps, failed, reporting):
    for step in steps:
        step(schedule)
    status = ctl("status", "--json")
    # The API includes the findings of doctor.
    api = client_for(admin_user)("GET health")
    metrics = samples_of(admin_client.get("/metrics").text)
    overview = admin_client.get("/cron/")
    scanner.scan(get_config())
    problems = [each["code"] for each in api["findings"] if each["level"] == "problem"]

    verdicts = {
        "overview": "Healthy" not in overview.text,
        "status": status.code,
        "scheduler-only": not status.data["scheduler_healthy"],
        "doctor": problems,
        "alert": check(),
    }
    assert {name for name, is_bad in verdicts.items() if is_bad} == reporting, verdicts
    checks = status.data["checks"]
    assert " ".join(name for name, count in checks.items() if count) == failed
    for key in ("checks", "healthy", "scheduler_healthy"):
        assert api[key] == status.data[key]
    for name, count in checks.items():
        assert metrics[f'distcron_health_problems{{check="{name}"}}'] == count
    assert metrics["distcron_healthy"] == (not failed)
    assert metrics["distcron_schedules_overdue"] == (late in steps or starved in steps)
    assert ("1 overdue" in overview.text) == ("schedules.overdue" in problems) == checks["overdue"]
    alive = Node.objects.filter(state="active", expires_at__gt=NOW).count()
    assert overview.context["alive"] == status.data["nodes"]["alive"] == alive


@pytest.mark.parametrize(
    ("step", "label"),
    [(late, "overdue"), (moving, "waiting its turn"), (maintenance, "in maintenance")],
)
def test_a_late_schedule_has_one_label(schedule, admin_client, admin_user, step, label):
    late(schedule)
    step(schedule)
    get = admin_client.get
    page = get(schedule.get_absolute_url())

    assert f"</svg>{label}<" in page.text
    assert f"</svg>{label}<" in get("/cron/schedules/").text
    assert f"Invoices: {label}" in get(page.context["badge"]).text
    assert re.search(rf"{label} +1 \(invoices\)", ctl("status").out)
    for url in ("/cron/schedules/?state=overdue", "/admin/distcron/schedule/?health=late&_facets"):
        assert ("Invoices" in get(url).text) is (label == "overdue")
    assert len(client_for(admin_user)("GET schedules?state=overdue")["schedules"]) == 1


@pytest.mark.parametrize(("code", "level"), [("[locks_away] ", "problem"), ("", "warning")])
def test_status_shows_a_nodes_own_lock_error(schedule, code, level):
    Node.objects.update(alert=code + LOCK_ERROR)
    out = ctl("status").out
    assert re.search(rf"{level} +web-1 .*ReadOnlyError", out)
    assert ("unavailable on these nodes: web-1" in out) is bool(code)
