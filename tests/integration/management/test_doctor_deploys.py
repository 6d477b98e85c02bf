"""``schedulerctl doctor`` during and after a deploy."""

import io
import socket
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import pytest
from django.urls import reverse
from django.utils.html import strip_tags

from distcron_app import every
from distcron_app.checks.doctor.nodes import wait_for_nodes
from distcron_app.checks.doctor.runner import diagnose
from distcron_app.checks.doctor.shutdown import check_long_jobs
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.conf.routes import page_url
from distcron_app.database.connection import db_alias
from distcron_app.models import Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.cluster.old_code import find_old_code
from distcron_app.transfer.from_code.deploy_problems import sync_advice
from distcron_app.transfer.sync.post_migrate import sync_after_migrate
from tests.code import Code
from tests.factories import make_node, make_run, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("instant_waits")]

EARLIER = datetime(2020, 1, 1, tzinfo=UTC)
CHANGED: dict[str, Any] = {"code_changed_at": EARLIER}
RETIRED: dict[str, Any] = {"state": "draining", "retired_at": EARLIER}


def findings(code: str, *words: str) -> list[dict[str, Any]]:
    found = ctl("doctor", "--json", *words).data["findings"]
    return [each for each in found if each["code"].startswith(code) and each["level"] != "ok"]


class SteppingClock(Clock):
    """Each wait takes the next step, and fails if none is left."""

    def __init__(self, *steps: Any) -> None:
        self.steps = list(steps)

    def wait(self, *args: Any) -> bool:
        self.steps.pop(0)()
        return False


def test_the_wait_ends_when_each_queue_has_a_new_node() -> None:
    make_schedule(queue="reports")
    make_node("old", state="draining")
    clock = SteppingClock(
        lambda: make_node("a", queues=["default"]), lambda: make_node("b", queues=["reports"])
    )

    assert wait_for_nodes(600, clock, lambda: None) == []
    assert clock.steps == []


@pytest.mark.parametrize(
    ("node", "code"),
    [
        ({"state": "left"}, "nodes.alive"),
        ({"state": "draining"}, "nodes.ready"),
        ({"environment": "staging"}, "nodes.ready"),
    ],
)
def test_a_wait_without_a_new_node_is_one_problem(node: dict[str, Any], code: str) -> None:
    make_node(**node)

    found = findings("nodes.", "--wait", "0.01")

    assert [(each["code"], each["level"]) for each in found] == [(code, "problem")]


def test_the_wait_lasts_until_the_overdue_runs_are_claimed() -> None:
    make_node(queues=["default"])
    schedule = make_schedule()
    Schedule.objects.update(next_run_at=EARLIER)
    clock = SteppingClock(schedule.delete)

    assert wait_for_nodes(600, clock, lambda: None) == clock.steps == []


def test_a_paused_node_is_named_and_not_waited_for() -> None:
    for node in (make_node("web 1", environment=""), make_node(environment="staging")):
        ctl("pause-node", str(node.pk), "--reason", "kernel")
    make_schedule()
    Schedule.objects.update(next_run_at=EARLIER)

    (paused,) = (each for each in diagnose() if each.code == "nodes.paused")

    assert paused.is_advice and paused.fix.endswith("resume-node 'web 1'")
    assert wait_for_nodes(600, SteppingClock(), lambda: None) == []


def test_wait_needs_no_value() -> None:
    make_node()

    assert findings("nodes.", "--wait", "--wide") == []


def test_the_wait_lasts_until_the_old_release_has_gone(settings: Any) -> None:
    settings.DISTCRON = settings.DISTCRON | {"RELEASE": "v2"}
    make_node(release="v2")
    clock = SteppingClock(make_node(release="v1").delete)

    assert wait_for_nodes(600, clock, lambda: None) == clock.steps == []


@pytest.mark.parametrize(
    ("node", "is_old"),
    [
        ({}, False),
        ({"release": "v2"}, False),
        ({"release": "v1"}, True),
        (CHANGED, True),
        (CHANGED | {"follows_code": True, "jobs": []}, True),
        (CHANGED | {"follows_code": True, "jobs": [], "wakes_at": EARLIER}, False),
        (CHANGED | RETIRED, False),
        (CHANGED | {"environment": "staging", "release": "v1"}, False),
        (CHANGED | {"follows_code": True, "release": "v1"}, False),
        ({"follows_code": True, "release": "v1", "host": socket.gethostname()}, False),
        ({"follows_code": True, "release": "v1", "host": "old-container"}, True),
        ({"release": "v1", "queues": ["crm"], "jobs": ["crm.export"]}, False),
    ],
)
def test_which_nodes_have_old_code(settings: Any, node: dict[str, Any], is_old: bool) -> None:
    settings.DISTCRON = settings.DISTCRON | {"RELEASE": "v2"}

    make_node(**node)
    assert bool(find_old_code(read_membership())) is is_old


def test_without_a_release_of_its_own_the_caller_expects_the_newest_nodes() -> None:
    make_node("a", release="v2", started_at=EARLIER)
    make_node("b", release="v1")

    assert [each["nodes"] for each in ctl("nodes", "--json").data["old_code"]] == [["a"]]


@pytest.mark.parametrize(
    ("parent_id", "remedy"), [(None, "runscheduler service"), (UUID(int=1), "schedulerctl restart")]
)
def test_old_code_is_shown_with_its_remedy(admin_client: Any, parent_id: Any, remedy: str) -> None:
    make_node("web-1", parent_id=parent_id, **CHANGED)
    listing = ctl("nodes")
    pages = [admin_client.get(page_url(name)) for name in ("overview", "nodes")]

    for text in (
        listing.error,
        str(findings("nodes.old_code")),
        *(strip_tags(p.text) for p in pages),
    ):
        assert "running on web-1" in text and remedy in text
    assert listing.code == 0
    assert pages[0].context["overview"].is_healthy


def test_another_release_under_hot_restart_needs_no_full_restart(settings: Any) -> None:
    settings.DISTCRON = settings.DISTCRON | {"RELEASE": "v2"}

    make_node(release="v1", parent_id=UUID(int=1))
    (old,) = find_old_code(read_membership())

    assert "RELEASE from a file" in old.fix and old.fix.endswith("schedulerctl restart")


def make_long_job() -> None:
    schedule = make_schedule("invoices")
    for days, seconds in enumerate([180, 1]):
        at = EARLIER + timedelta(days=days)
        make_run(schedule, started_at=at, finished_at=at + timedelta(seconds=seconds))


@pytest.mark.every_database
@pytest.mark.parametrize(
    ("node", "warns"),
    [
        ({}, True),
        ({"drain_seconds": 0}, True),
        ({"drain_seconds": 200}, False),
        ({"drain_seconds": None}, False),
        ({"parent_id": UUID(int=1)}, False),
        ({"queues": ["other"]}, False),
    ],
)
def test_durations_are_compared_with_the_drain_period(node: dict[str, Any], warns: bool) -> None:
    make_long_job()
    make_schedule("never-ran")

    found = check_long_jobs(get_config(), [make_node(**{"drain_seconds": 25} | node)])

    assert ["of invoices (3 min" in each.text for each in found] == [True] * warns


def test_the_deploy_warnings_do_not_fail_strict() -> None:
    make_long_job()
    make_node(drain_seconds=25, **CHANGED)
    ctl("maintenance", "on", "--reason", "deploy")

    advice = {each.code for each in diagnose() if each.is_advice and each.level == "warning"}

    assert advice >= {"nodes.old_code", "stopping.long_jobs", "schedules.maintenance"}


def test_maintenance_is_one_warning(code: Code) -> None:
    make_node(started_at=EARLIER)
    make_run(make_schedule(), "queued", due_at=EARLIER)
    Schedule.objects.update(next_run_at=EARLIER)
    assert findings("schedules.overdue")

    ctl("maintenance", "on", "--reason", "deploy")

    assert [each["code"] for each in findings("schedules.")] == ["schedules.maintenance"]
    assert wait_for_nodes(600, SteppingClock(), lambda: None) == []


def test_a_retired_node_is_neither_a_scheduler_nor_a_mixed_version() -> None:
    make_node(version="0.0.1", zone_data="2020a", **RETIRED)
    assert [each["code"] for each in findings("nodes.")] == ["nodes.alive"]

    make_node(zone_data="2026a")
    assert findings("nodes.") == []
    assert not ctl("nodes", "--json").data["mixed_versions"]


def test_a_successor_does_not_hide_a_late_heartbeat() -> None:
    make_node(heartbeat_age_seconds=60, lease_seconds=600, started_at=EARLIER, **RETIRED)
    make_node()

    assert len(findings("nodes.suspect")) == 1


@pytest.fixture
def code(monkeypatch: pytest.MonkeyPatch, settings: Any) -> Code:
    settings.DISTCRON = settings.DISTCRON | {"SYNC_ON_MIGRATE": True}
    return Code(monkeypatch)


def migrate() -> str:
    output = io.StringIO()
    sync_after_migrate(using=db_alias(), verbosity=1, stdout=output)
    return output.getvalue()


def test_a_rollback_is_told_to_sync_and_the_sync_names_its_changes(code: Code) -> None:
    code.define(every(60), name="shop.old")
    migrate()
    code.drop("shop.old")
    code.define(every(60), name="shop.new")
    assert "1 created: shop-new" in migrate()
    code.drop("shop.new")
    code.define(every(60), name="shop.old")
    Schedule.objects.filter(key="shop-new").update(state="invalid", next_run_at=None)

    assert [each["fix"] for each in findings("schedules.")] == [sync_advice()] * 2
    assert "1 restored: shop-old\n    1 removed from code: shop-new" in migrate()
    assert findings("schedules.") == []


def test_a_job_that_only_the_nodes_lack_needs_a_restart(code: Code) -> None:
    code.define(every(60))
    migrate()
    Schedule.objects.update(state="invalid", next_run_at=None)

    (invalid,) = findings("schedules.invalid")

    assert invalid["fix"].startswith("Restart")


def test_lists_say_removed_but_json_says_paused(code: Code, admin_client: Any) -> None:
    code.define(every(60))
    migrate()
    code.drop()
    code.define(name="shop.close_book")
    migrate()
    schedule = Schedule.objects.get(key="shop-close-books")
    admin_list = reverse("admin:distcron_schedule_changelist")

    for url in (page_url("schedules"), schedule.get_absolute_url(), admin_list):
        html = admin_client.get(url).text
        assert "removed</span>" in html and "Did you mean" not in html
    assert " removed" in ctl("list").out
    assert " removed" in ctl("show", schedule.key).out
    assert [each["state"] for each in ctl("list", "--json").data["schedules"]] == ["paused"]
    assert "(removed)" in admin_client.get(page_url("overview")).text
