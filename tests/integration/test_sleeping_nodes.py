"""A sleeping node is healthy until it misses its time, and any change on its host wakes it."""

import contextlib
import json
import os
from datetime import date, timedelta

import pytest
from django.core import serializers
from django.core.management import call_command
from django.core.management.sql import emit_post_migrate_signal

from distcron_app import schedules
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import nodes
from distcron_app.locks.wakeup_pipes import PipeListener
from distcron_app.models import Calendar, CalendarEntry, Node, Run, Schedule
from tests.factories import make_node, make_run, make_schedule
from tests.integration.api_client import client_for
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

HOUR = timedelta(hours=1)
TOKEN = "a-token-for-prometheus"
NO_NODE = "No scheduler is running."
OUT_OF_REACH, DELAYED = "cannot be woken from here", "The run starts when it wakes:"


@pytest.fixture(autouse=True)
def own_lock_directory(settings, tmp_path):
    changes = {"LOCK_DIRECTORY": str(tmp_path / "locks"), "METRICS_TOKEN": TOKEN}
    settings.DISTCRON = settings.DISTCRON | changes


@pytest.fixture
def take_wakeups():
    """Hold a pipe as a sleeping node's parent does."""
    listener = PipeListener(lambda: None)
    listener.start()
    listener.stop()

    def take():
        with contextlib.suppress(BlockingIOError):
            return bool(os.read(listener.descriptor, 4096))
        return False

    yield take
    listener.close()


def make_sleeper(duration=HOUR, **values):
    node = make_node(get_config().label, **values)
    assert nodes.fall_asleep(get_config(), node.pk, until=database_now() + duration)
    Node.objects.filter(pk=node.pk).update(heartbeat_at=database_now() - HOUR)
    return Node.objects.get(pk=node.pk)


def metrics(client):
    return client.get("/cron/metrics", headers={"Authorization": f"Bearer {TOKEN}"}).text


def test_a_sleeping_node_is_healthy_everywhere(admin_client, admin_user, take_wakeups):
    make_schedule()
    node = make_sleeper()

    assert Node.objects.alive().exists()
    assert ctl("status").code == 0
    assert ctl("list").error == ""
    assert "sleeping until" in ctl("nodes").out
    (listed,) = ctl("nodes", "--json").data["nodes"]
    assert (listed["state"], bool(listed["wakes_at"])) == ("sleeping", True)
    assert "nodes.wakeup" not in ctl("doctor", "--json").out
    api = client_for(admin_user)
    assert api("GET health")["healthy"]
    assert len(api("GET nodes")["nodes"]) == 1
    for url in ("/cron/", "/cron/nodes/", "/cron/queue/", "/admin/distcron/node/"):
        text = admin_client.get(url).text
        assert "sleep" in text, url
        assert NO_NODE not in text, url
        assert OUT_OF_REACH not in text, url
    assert node.wakes_at.isoformat()[:19] in admin_client.get("/cron/nodes/").text
    # The released Prometheus rules count this state as alive, and warn of an old heartbeat.
    assert 'distcron_nodes{state="waiting"} 1' in metrics(admin_client)
    assert "distcron_node_heartbeat_timestamp_seconds{" not in metrics(admin_client)


def test_a_node_that_misses_its_time_is_reported_and_declared_dead(admin_client, admin_user):
    node = make_sleeper(-timedelta(minutes=1))

    assert not Node.objects.alive().exists()
    assert ctl("status").code == 1
    assert client_for(admin_user)("GET health")["checks"]["no_nodes"] == 1
    text = admin_client.get("/cron/nodes/").text
    assert NO_NODE in text
    assert "It should have woken at" in text
    assert 'distcron_nodes{state="dead"} 1' in metrics(admin_client)
    assert nodes.declare_dead() == [node.pk]
    assert not nodes.wake_up(get_config(), node.pk)
    assert not nodes.was_drained(node.pk)


def test_other_nodes_leave_it_its_jobs_but_do_not_wait_for_its_share():
    make_sleeper(jobs=["shop.only_here"])
    other = make_node("other", jobs=[])

    assert nodes.current_shard(other.pk) == nodes.SINGLE_SHARD
    assert nodes.registered_jobs() == {"shop.only_here"}
    assert nodes.continue_stopped(get_config()) is None
    assert nodes.declare_dead() == []


@pytest.mark.every_database
def test_a_node_keeps_its_row_until_the_release_changes(settings):
    config = get_config()
    node_id = nodes.register(config)
    assert nodes.fall_asleep(config, node_id, until=database_now() - HOUR)
    assert nodes.wake_up(config, node_id)
    assert nodes.claim_time(node_id)

    assert nodes.fall_asleep(config, node_id, until=database_now() + HOUR)
    assert nodes.claim_time(node_id) is None
    settings.DISTCRON = settings.DISTCRON | {"RELEASE": "next"}
    assert not nodes.wake_up(get_config(), node_id)
    assert not Node.objects.registered().exists()
    assert not nodes.was_drained(node_id)


@pytest.mark.every_database
def test_a_drain_stops_a_sleeping_node_and_keeps_another_from_sleeping():
    asleep, awake = make_sleeper(), make_node("awake")
    for node in (asleep, awake):
        assert ctl("drain", node.name, "--reason", "test", "--yes").code == 0

    assert nodes.was_drained(asleep.pk)
    assert list(Node.objects.alive().values_list("name", "state")) == [("awake", "draining")]
    assert not nodes.fall_asleep(get_config(), awake.pk, until=database_now() + HOUR)


def test_a_new_node_replaces_only_the_sleeper_with_its_name_and_queues():
    make_sleeper()
    kept = make_sleeper(queues=["reports"])

    nodes.replace_sleepers(get_config())
    assert list(Node.objects.alive()) == [kept]


def test_a_run_that_cannot_wake_the_node_says_when_it_starts(admin_client):
    make_schedule("close")
    make_sleeper()

    assert DELAYED in ctl("run", "close").error
    assert DELAYED in admin_client.get(Run.objects.get().get_absolute_url()).text
    assert OUT_OF_REACH in ctl("list").error
    assert OUT_OF_REACH in admin_client.get("/admin/distcron/schedule/").text
    assert "nodes.wakeup" in ctl("doctor", "--json").out


@pytest.mark.parametrize(("age", "is_delayed"), [(1, False), (60, True)])
def test_a_run_from_elsewhere_says_so_once_the_node_should_have_woken(
    admin_client, take_wakeups, age, is_delayed
):
    make_sleeper()
    run = make_run(state="queued", due_at=database_now() - timedelta(seconds=age))

    assert (DELAYED in admin_client.get(run.get_absolute_url()).text) == is_delayed


def load_fixture(tmp_path):
    (data,) = json.loads(serializers.serialize("json", Schedule.objects.all()))
    (tmp_path / "fixture.json").write_text(json.dumps([data]))
    call_command("loaddata", tmp_path / "fixture.json", verbosity=0)


def add_holiday(_tmp_path):
    day = date(2099, 1, 1)
    CalendarEntry.objects.create(calendar=Calendar.objects.get(), first=day, last=day)


CHANGES = {
    "save": lambda _: make_schedule(),
    "bulk_create": lambda _: Schedule.objects.bulk_create(
        [Schedule(key="new", name="New", job="project.demo.heartbeat", cron="* * * * *")]
    ),
    "update": lambda _: Schedule.objects.update(cron="* * * * *"),
    "update_next_run": lambda _: Schedule.objects.update(next_run_at=database_now()),
    "update_recipients": lambda _: Schedule.objects.update(notify="a@example.com"),
    "delete": lambda _: Schedule.objects.get().delete(),
    "bulk_delete": lambda _: Schedule.objects.all().delete(),
    "run_now": lambda _: schedules.run_now("close"),
    "pause": lambda _: schedules.pause("close", reason="test"),
    "maintenance": lambda _: ctl("maintenance", "on", "--reason", "test"),
    "holiday": add_holiday,
    "loaddata": load_fixture,
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_wakes_the_node_when_it_commits(
    take_wakeups, django_capture_on_commit_callbacks, tmp_path, change
):
    make_schedule("close", calendar=Calendar.objects.create(name="Holidays", timezone="UTC"))
    take_wakeups()

    with django_capture_on_commit_callbacks(execute=True):
        CHANGES[change](tmp_path)
        # A node that woke now could miss the change, and sleep again.
        assert not take_wakeups()
    assert take_wakeups()


def test_migrate_wakes_the_node_even_if_no_schedule_changes(settings, take_wakeups):
    settings.DISTCRON = settings.DISTCRON | {"SYNC_ON_MIGRATE": False}
    emit_post_migrate_signal(0, False, "default", plan=[])
    assert take_wakeups()
