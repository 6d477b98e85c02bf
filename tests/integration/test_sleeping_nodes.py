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
from distcron_app.database.connection import atomic, connection, db_alias, on_commit
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import nodes
from distcron_app.locks.wakeup_pipes import read_pipes
from distcron_app.management.parent.alert_sender import plan_alarm
from distcron_app.management.parent.plan import ParentLog
from distcron_app.models import Calendar, CalendarEntry, Node, Run, Schedule, wakeups
from distcron_app.platforms.origin import Invocation
from distcron_app.transfer.sync.post_migrate import sync_after_migrate
from tests.factories import make_node, make_run, make_schedule
from tests.integration.api_client import client_for
from tests.integration.schedulerctl import ctl
from tests.integration.sleepers import HOUR, held_pipe, kill, make_sleeper

pytestmark = pytest.mark.django_db

TOKEN = "a-token-for-prometheus"
NO_NODE = "No scheduler is running."
OUT_OF_REACH, DELAYED = "cannot be woken from here", "the run starts when it wakes:"


@pytest.fixture(autouse=True)
def own_lock_directory(settings, tmp_path):
    changes = {"LOCK_DIRECTORY": str(tmp_path / "locks"), "METRICS_TOKEN": TOKEN}
    settings.DISTCRON = settings.DISTCRON | changes


@pytest.fixture
def take_wakeups():
    def take():
        with contextlib.suppress(BlockingIOError):
            return bool(os.read(listener.descriptor, 4096))
        return False

    with held_pipe() as listener:
        yield take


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
    assert "distcron_slots 4" in metrics(admin_client)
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


def test_a_killed_sleeper_is_dead_in_every_check_on_its_host(admin_client, admin_user):
    kill(make_sleeper())

    assert not Node.objects.alive().scheduling().exists()
    for command in (["status"], ["status", "--scheduler-only"], ["nodes"]):
        assert ctl(*command).code == 1, command
    assert "no nodes are running" in ctl("doctor").out
    assert client_for(admin_user)("GET health")["checks"]["no_nodes"] == 1
    assert NO_NODE in admin_client.get("/cron/").text
    assert "killed while the node slept" in admin_client.get("/cron/nodes/").text
    assert 'distcron_nodes{state="dead"} 1' in metrics(admin_client)


@pytest.mark.every_database
def test_a_sweep_declares_only_a_sleeper_without_any_reader_dead():
    killed, held, _elsewhere = kill(make_sleeper()), kill(make_sleeper()), make_sleeper()
    kill(make_node("awake"))  # Its workers may still be running.

    with held_pipe(held.pk):
        assert Node.objects.alive().count() == 3
        assert nodes.declare_dead() == [killed.pk]
        assert Node.objects.alive().count() == 3
        assert not read_pipes().abandoned


def test_a_new_node_replaces_only_the_killed_sleeper_with_its_queues():
    kill(make_sleeper())
    missing = kill(make_sleeper(queues=["reports"]))

    nodes.replace_sleepers(get_config())
    assert list(Node.objects.registered()) == list(Node.objects.expired()) == [missing]


def test_a_replaced_sleeper_counts_only_on_its_own_host_until_it_wakes(admin_client):
    old, new = make_sleeper(host="old", jobs=["shop.old"]), make_node("new")
    nodes.presume_dead(old.pk)

    assert list(Node.objects.alive()) == [new]
    assert "nodes.one_machine" not in ctl("doctor", "--json").out
    assert 'distcron_nodes{state="dead"} 0' in metrics(admin_client)
    assert "Replaced by" in admin_client.get("/cron/nodes/").text
    assert nodes.registered_jobs() == {"shop.old"}

    nodes.deregister(new.pk)  # The deploy is rolled back.
    assert ctl("status").code == 1
    with held_pipe(old.pk):
        assert list(Node.objects.alive()) == [old]
        assert ctl("status").code == 0
    assert nodes.wake_up(get_config(), old.pk)
    assert list(Node.objects.alive()) == [old]


@pytest.mark.every_database
def test_a_replaced_sleeper_can_be_drained():
    old = make_sleeper()
    nodes.presume_dead(old.pk)
    assert ctl("drain", old.name, "--reason", "test", "--yes").code == 0
    assert nodes.was_drained(old.pk)


def test_copies_of_a_project_on_one_host_keep_their_node_alerts_apart(monkeypatch):
    log = ParentLog(messages={}, as_json=False, node_name="web")
    keys = set()
    for name in ("production", "staging"):
        with monkeypatch.context() as patch:
            patch.setitem(connection.settings_dict, "NAME", name)
            plan = plan_alarm(get_config(), Invocation(["python"], {}), log)
        os.close(plan.state_file)
        keys.add(plan.request["key"])
    assert len(keys) == 2


def test_a_run_that_cannot_wake_the_node_says_when_it_starts(admin_client):
    make_schedule("close")
    make_sleeper()

    assert DELAYED in ctl("run", "close").error
    assert DELAYED in admin_client.get(Run.objects.get().get_absolute_url()).text
    drain = ("drain", get_config().label, "--reason", "test", "--dry-run")
    for command in (["list"], ["status"], ["nodes"], drain):
        assert OUT_OF_REACH in ctl(*command).error, command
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


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("change", ["save", "update_recipients", "run_now"])
def test_a_robust_commit_callback_of_the_project_does_not_lose_the_wakeup(take_wakeups, change):
    make_schedule("close")
    take_wakeups()
    with atomic():
        on_commit(lambda: 1 / 0, robust=True)
        CHANGES[change](None)
    assert take_wakeups()


@pytest.fixture
def delay_log(monkeypatch, caplog):
    monkeypatch.setattr(wakeups, "_delay_log", wakeups._DelayLog())
    monkeypatch.setattr(wakeups, "_CHECK_SECONDS", 0)
    return lambda: caplog.text.count("node_not_woken")


@pytest.mark.django_db(transaction=True)
def test_the_check_stays_out_of_a_projects_query_counts(delay_log, django_assert_max_num_queries):
    with django_assert_max_num_queries(20) as queries:
        make_schedule()
    assert not [each for each in queries if "distcron_node" in each["sql"]]


@pytest.mark.django_db(transaction=True)
def test_a_command_that_cannot_wake_the_node_says_so_once(delay_log, tmp_path, capsys):
    make_schedule("close")
    file = tmp_path / "schedules.yaml"
    file.write_text("schedules: [{key: new, job: project.demo.heartbeat, cron: '0 * * * *'}]")
    make_sleeper()

    assert "asleep" not in ctl("import", str(file), "--dry-run").error
    for command in (
        ["import", str(file), "--yes"],
        ["run", "close"],
        ["pause", "close", "--reason=test"],
        ["resume", "close"],
        ["maintenance", "on", "--reason=test"],
        ["maintenance", "off"],
    ):
        assert ctl(*command).error.count("The node is asleep") == 1, command
    sync_after_migrate(using=db_alias(), verbosity=1, plan=["a migration"])
    assert capsys.readouterr().err.count(OUT_OF_REACH) == 1
    assert delay_log() == 0


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("change", ["save", "update_recipients", "run_now"])
def test_python_code_that_cannot_wake_the_node_logs_it_once(delay_log, change):
    sleeper, awake = make_sleeper(), make_node()
    make_schedule("close")
    nodes.deregister(awake.pk)
    with held_pipe(sleeper.pk):
        CHANGES[change](None)
    assert delay_log() == 0

    for _ in range(2):
        Run.objects.all().delete()
        CHANGES[change](None)
        assert delay_log() == 1
