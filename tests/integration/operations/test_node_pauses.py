"""Pausing and resuming a node, in each interface."""

from datetime import timedelta

import pytest

from distcron_app import lifecycle
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import node_controls, nodes
from distcron_app.management.cli.exits import NOT_FOUND, TIMED_OUT
from distcron_app.models import Node, Schedule
from distcron_app.models.node_controls import NodePause
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.stalls import classify_schedules, may_have_stalls
from tests.factories import make_node, make_run, make_schedule, make_user
from tests.integration.api_client import client_for
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db


def node(name="web-1", **values):
    return make_node(name, **{"environment": ""} | values)


def pause(*words, name="web-1"):
    return ctl("pause-node", name, "--reason", "<new> kernel", *words)


@pytest.mark.every_database
def test_a_pause_follows_the_name_within_its_environment():
    first, other, staging = node(), node("web-2"), node(environment="staging")
    assert pause().code == 0
    successor, tokens = node(), {make_run(state="queued").pk: "a" * 32}

    assert set(read_membership().paused) == {first.pk, successor.pk}
    assert set(Node.objects.values_list("state", flat=True)) == {"active"}
    assert nodes.current_shard(other.pk).nodes == 2
    assert not node_controls.is_paused(staging.pk)
    assert not lifecycle.claim_queued(tokens, successor.pk).runs
    assert ctl("resume-node", "web-1", "--json").data["changed"]
    assert lifecycle.claim_queued(tokens, successor.pk).runs
    assert not ctl("resume-node", "web-1", "--json").data["changed"]


@pytest.mark.every_database
def test_another_environments_node_is_selected_only_by_its_id():
    staging = node(environment="staging")
    assert pause().code == ctl("resume-node", "web-1").code == NOT_FOUND
    assert pause(name=str(staging.pk)).code == 0
    assert node_controls.is_paused(staging.pk)
    assert ctl("resume-node", str(staging.pk)[:8], "--json").data["changed"]


def test_resuming_by_name_keeps_the_pause_of_another_environment():
    own, staging = node(), node(environment="staging")
    pause(name=str(staging.pk))
    assert not ctl("resume-node", "web-1", "--json").data["changed"]

    pause()
    assert ctl("resume-node", "web-1", "--json").data["changed"]
    assert (node_controls.is_paused(own.pk), node_controls.is_paused(staging.pk)) == (False, True)


def test_a_timed_pause_ends_and_a_second_pause_replaces_the_first(frozen_clock):
    paused = node()
    pause()
    pause("--until", "+1h")
    assert node_controls.is_paused(paused.pk)
    frozen_clock.advance(3601)
    assert not node_controls.is_paused(paused.pk)
    assert read_membership().pauses == ()


@pytest.mark.every_database
def test_a_queue_without_another_node_is_named_beforehand_and_stalls_once_work_is_due(admin_client):
    paused = node()
    node("web-2", queues=["default"])
    make_schedule()
    report = make_schedule(queue="reports")
    make_run(state="queued", queue="mail")

    assert "mail, reports." in admin_client.get(f"/cron/nodes/{paused.pk}/pause/").text
    assert "mail, reports." in pause().error
    assert pause("--dry-run", "--json").data["unserved_queues"] == ["mail", "reports"]
    assert not NodePause.objects.exists()
    assert pause("--yes").code == 0
    assert classify_schedules(read_membership()).stalls == {}
    Schedule.objects.filter(pk=report.pk).update(next_run_at=database_now() - timedelta(minutes=5))
    assert may_have_stalls(database_now(), get_config())
    stalls = classify_schedules(read_membership()).stalls
    assert {pk: stall.reason for pk, stall in stalls.items()} == {report.pk: "unclaimed"}
    assert stalls[report.pk].describe(report).endswith(f"Node {paused.name} is paused.")


@pytest.mark.parametrize("work", ["scheduled time", "queued run"])
def test_maintenance_excuses_the_work_that_waits_for_a_paused_node(frozen_clock, work):
    paused, schedule = node(), make_schedule()
    pause("--yes")
    due = frozen_clock.now() - timedelta(minutes=5)
    if work == "queued run":
        make_run(schedule, "queued", due_at=due)
    else:
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=due)
    assert classify_schedules(read_membership()).stalls[schedule.pk].paused_nodes == (paused,)

    ctl("maintenance", "on", "--reason", "deploy")

    assert classify_schedules(read_membership()).stalls == {}


@pytest.mark.parametrize("is_asleep", [False, True])
def test_pausing_every_node_is_unhealthy(admin_client, is_asleep):
    asleep = {"state": "left", "wakes_at": database_now() + timedelta(hours=1)}
    node(**asleep if is_asleep else {})
    make_schedule()
    pause("--yes")

    assert ctl("status").code == 1
    assert read_membership().slots == 0
    assert "All nodes are paused" in admin_client.get("/cron/").text
    assert is_asleep or "paused</span>" in admin_client.get("/cron/queue/").text
    listed = ctl("nodes", "--json")
    (row,) = listed.data["nodes"]
    assert (listed.code, row["paused"]) == (0, True)
    assert row["state"] == ("sleeping" if is_asleep else "alive")


def test_a_pause_without_a_node_is_shown_and_can_be_ended(admin_client):
    node(state="left")
    pause()
    Node.objects.all().delete()

    page = admin_client.get("/cron/nodes/").text
    assert f"/cron/nodes/pauses/{NodePause.objects.get().pk}/resume/" in page
    assert "&lt;new&gt; kernel" in page
    assert "web-1 is paused" in ctl("nodes").error
    assert ctl("resume-node", "web-1", "--json").data["changed"]


def test_a_stored_row_without_an_environment_pauses_its_name_here():
    node(environment=None, state="left")
    assert pause("--yes").code == 0
    assert node_controls.is_paused(node().pk)


def test_waiting_includes_the_jobs_of_a_retired_predecessor():
    run = make_run(state="running", node=node(state="draining", retired_at=database_now()))
    node()
    assert pause("--yes", "--wait", "--timeout", "0.01").code == TIMED_OUT
    run.delete()
    assert pause("--yes", "--wait").code == 0


def test_a_replayed_request_does_not_undo_a_later_one():
    paused, send = node(), client_for(make_user("drain_node"))
    key = {"Idempotency-Key": "pause-web-1"}
    send("POST nodes/web-1/pause", {"reason": "x"}, headers=key)
    assert send("POST nodes/web-1/resume")["changed"]
    send("POST nodes/web-1/pause", {"reason": "x"}, headers=key)
    assert not node_controls.is_paused(paused.pk)


def test_a_node_reports_what_pauses_and_drains_rely_on(settings):
    settings.DISTCRON = settings.DISTCRON | {"DRAIN_SECONDS": 7}
    registered = Node.objects.get(pk=nodes.register(get_config()))
    assert (registered.environment, registered.drain_seconds) == ("", 7)
