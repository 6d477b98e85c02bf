"""``runscheduler --once``, started as cron would start it."""

import json
import signal
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from tests.receivers import webhook_server
from tests.services import wait_for
from tests.services.proxy import tcp_proxy
from tests.services.redis import redis_server
from tests.system.celery_workers import QUEUE, settings_for, workers
from tests.system.cluster import PATIENCE_SECONDS
from tests.system.scenarios import wait_for_begin
from tests.system.schedulerctl import ctl

TRIGGER = {"TRIGGER_INTERVAL_SECONDS": 600}
HOUR = 3600


def ago(seconds):
    return datetime.now(UTC).replace(microsecond=0) - timedelta(seconds=seconds)


def launch(cluster, *options, host="web"):
    return cluster.launch_node("--once", "--name", host, *options)


def trigger(cluster, *options, code=0):
    node = launch(cluster, *options)
    assert node.wait() == code, node.text
    return node


def make_due(cluster, key, seconds_ago):
    """Give a schedule a due occurrence, as if its period had passed."""
    at = ago(seconds_ago)
    cluster.database.rows(
        "UPDATE distcron_schedule SET next_run_at = %s, interval_anchor = %s, "
        "version = version + 1 WHERE key = %s RETURNING id",
        [at, at, key],
    )


def wait_for_expiry(cluster, node_id):
    wait_for(lambda: cluster.node_row(node_id)["expires_at"] < ago(0), PATIENCE_SECONDS)


def outcomes(cluster, key):
    return [(run["state"], run["reason"]) for run in cluster.runs(key)]


def alerting(server, **more):
    channels = {"NOTIFY_CHANNELS": {"room": {"webhook": server.url}}, "NOTIFY": ["room"]}
    return TRIGGER | channels | {"NOTIFY_GATHER_SECONDS": 0} | more


def alerts(server):
    return [event["event"] for post in server.posts for event in post.get("events", ())]


@pytest.fixture
def cluster(make_cluster, default_lease):
    return make_cluster(config=TRIGGER)


def test_ten_hosts_run_each_occurrence_once_and_settle_a_killed_run(make_cluster, default_lease):
    keys = [f"job-{number}" for number in range(40)]
    with webhook_server() as server:
        cluster = make_cluster(config=alerting(server))
        for key in keys:
            cluster.add(key, "touch", every=HOUR, first=ago(-HOUR))
        held = cluster.add(
            "held", "hold", every=HOUR, first=ago(1), arguments={"gate": str(cluster.gate())}
        )
        for number in range(4):
            for key in keys:
                make_due(cluster, key, 2)
            nodes = [launch(cluster, host=f"web-{host}") for host in range(10)]
            if number == 0:
                wait_for_begin(cluster, held)
                owner = str(cluster.runs("held")[0]["node_id"])
                # Only the held run is then in the killed process.
                cluster.wait_for_run(count=len(keys), state="succeeded")
                (victim,) = [node for node in nodes if node.is_running and owner in node.ids()]
                victim.close()
                nodes.remove(victim)
            assert [node.wait(2 * PATIENCE_SECONDS) for node in nodes] == [0] * len(nodes)
            if number == 1:
                wait_for_expiry(cluster, owner)

        assert alerts(server) == ["lost"]
    assert [run["state"] for run in cluster.runs("held")] == ["lost"]
    assert Counter((run["key"], run["state"]) for run in cluster.runs()) == {
        ("held", "lost"): 1
    } | {(key, "succeeded"): 4 for key in keys}
    begun = Counter(mark.schedule_id for mark in cluster.marks() if mark.kind == "begin")
    assert begun.pop(held) == 1
    assert set(begun.values()) == {4}
    # One row for each host, and the dead one. A host whose idle row was taken may have another.
    assert cluster.database.value("SELECT count(*) FROM distcron_node") <= 12
    total = "SELECT sum(succeeded) FROM distcron_runtotal WHERE period = 'day'"
    killed = len(cluster.runs(node_id=owner, state="succeeded"))
    assert 4 * len(keys) - killed <= cluster.database.value(total) <= 4 * len(keys)
    assert [pid for node in cluster.nodes for pid in node.members()] == []


@pytest.mark.tier("ci")
def test_retry_chain_alert_and_ping_happen_in_one_trigger(make_cluster, default_lease):
    with webhook_server() as server, webhook_server() as monitor:
        cluster = make_cluster(config=alerting(server, PING_URL=monitor.url))
        retries = {"max_attempts": 2, "backoff_delays": "1", "backoff_jitter": "none"}
        parent = cluster.add(
            "parent", "flaky", every=HOUR, first=ago(300), arguments={"times": 1}, **retries
        )
        child = cluster.add("child", "fail", kind="manual", planned=False, auto_pause_after=1)
        cluster.database.value(
            "INSERT INTO distcron_chainlink (schedule_id, event, follower_id) "
            "VALUES (%s, 'succeeded', %s) RETURNING id",
            [parent, child],
        )
        node = trigger(cluster)
        assert "failed" in alerts(server)
        assert monitor.posts
    assert [(run["state"], run["attempt"]) for run in cluster.runs("parent")] == [("succeeded", 2)]
    assert [run["state"] for run in cluster.runs("child")] == ["failed"]
    assert cluster.schedule("child")["state"] == "paused"
    assert node.members() == []


def test_occurrences_between_triggers_run_one_after_the_other(cluster):
    arguments = {"seconds": 0.8}
    cluster.add("often", "nap", every=200, first=ago(450), misfire="skip", arguments=arguments)
    trigger(cluster)
    assert outcomes(cluster, "often") == [("succeeded", "")] * 3


@pytest.mark.parametrize(("mode", "last_event"), [("--once", "left"), ("--sleep", "sleeping")])
def test_a_node_that_exits_waits_for_the_slow_validator_of_an_invalid_schedule(
    cluster, mode, last_event
):
    cluster.add("checked", "slowly_validated", every=HOUR, first=ago(10))
    cluster.database.rows(
        "UPDATE distcron_schedule SET state = 'invalid', next_run_at = NULL RETURNING id"
    )
    cluster.launch_node(mode).wait_for_event(last_event)
    assert cluster.schedule("checked")["state"] == "active"


def test_waiting_for_the_trigger_costs_no_run(cluster):
    arguments = {"gate": str(cluster.gate())}
    pk = cluster.add("late", "hold", every=HOUR, first=ago(300), arguments=arguments)
    node = launch(cluster)
    wait_for_begin(cluster, pk)
    make_due(cluster, "late", -2)
    cluster.add("later", "touch", every=HOUR, first=ago(-4))
    cluster.wait_for_run("later", state="succeeded")
    assert outcomes(cluster, "late") == [("running", "")]
    cluster.gate().touch()
    assert node.wait() == 0
    assert outcomes(cluster, "late") == [("succeeded", "")] * 2


def test_without_the_setting_late_runs_are_missed_and_the_log_says_so(make_cluster):
    cluster = make_cluster()
    cluster.add("late", "touch", every=HOUR, first=ago(300), misfire="skip")
    assert trigger(cluster).events("no_trigger_interval")
    assert outcomes(cluster, "late") == [("skipped", "misfire")]


@pytest.mark.parametrize("overlap", ["skip", "queue_one"])
def test_job_that_outlasts_the_interval_keeps_its_overlap_policy(cluster, overlap):
    arguments = {"gate": str(cluster.gate())}
    pk = cluster.add("long", "hold", every=HOUR, first=ago(5), overlap=overlap, arguments=arguments)
    first = launch(cluster)
    wait_for_begin(cluster, pk)
    make_due(cluster, "long", -1)
    cluster.wait_for_run("long", count=2)
    trigger(cluster)
    assert first.is_running
    assert len([mark for mark in cluster.marks() if mark.kind == "begin"]) == 1
    cluster.gate().touch()
    assert first.wait() == 0
    second = "skipped" if overlap == "skip" else "succeeded"
    assert [run["state"] for run in cluster.runs("long")] == ["succeeded", second]


def test_killed_run_is_settled_before_the_next_one_even_with_a_short_time_limit(make_cluster):
    cluster = make_cluster(config=TRIGGER | {"NODE_LEASE_SECONDS": 6})
    arguments = {"gate": str(cluster.gate())}
    pk = cluster.add("daily", "hold", every=HOUR, first=ago(60), arguments=arguments)
    victim = launch(cluster)
    wait_for_begin(cluster, pk)
    victim.close()
    cluster.gate().touch()
    wait_for_expiry(cluster, *victim.ids())
    make_due(cluster, "daily", 1)
    trigger(cluster, "--time-limit", "3")
    assert [run["state"] for run in cluster.runs("daily")] == ["lost", "succeeded"]


def test_time_limit_drains_and_the_interrupted_run_is_alerted(make_cluster, default_lease):
    with webhook_server() as server:
        cluster = make_cluster(config=alerting(server))
        arguments = {"gate": str(cluster.gate())}
        cluster.add("endless", "hold", every=HOUR, first=ago(5), arguments=arguments)
        node = trigger(cluster, "--time-limit", "2s", "--drain-seconds", "0", code=3)
        assert alerts(server) == ["failed"]
    assert node.events("time_limit", seconds=2.0)


def test_time_limit_names_the_work_that_is_left_even_when_quiet(make_cluster, default_lease):
    cluster = make_cluster(config=TRIGGER | {"PROCESSES": 1})
    for key in ("a", "b"):
        cluster.add(key, "nap", every=HOUR, first=ago(5), arguments={"seconds": 3})
    text = trigger(cluster, "--log", "text", "-v", "0", "--time-limit", "1").text
    (left,) = {"a", "b"} - {run["key"] for run in cluster.runs(state="succeeded")}
    (line,) = text.splitlines()
    assert f"1 schedule are left for the next start ({left}): the time limit was reached" in line
    assert trigger(cluster, "--log", "text", "-v", "0").text == ""
    assert len(cluster.runs(state="succeeded")) == 2


def test_another_projects_lock_is_bypassed_or_named(make_cluster, default_lease, tmp_path):
    config = TRIGGER | {"LOCK_DIRECTORY": str(tmp_path / "locks")}
    own, other = (make_cluster(redis=False, config=config) for _ in range(2))
    for level in ("standard", "critical"):
        options = {"every": HOUR, "first": ago(5), "lock_level": level}
        own.add(level, "touch", **options)
        other.add(level, "hold", arguments={"gate": str(other.gate())}, **options)
    launch(other)
    other.wait_for_run(count=2, state="running")
    node = trigger(own, "--log", "json", "-v", "0")
    assert [(run["key"], run["state"]) for run in own.runs()] == [("standard", "succeeded")]
    (event,) = node.events("work_left")
    assert (event["schedules"], event["reason"]) == (["critical"], "shared_locks")
    assert "NAMESPACE" in trigger(own, "--log", "text", "-v", "0").text


def test_idle_node_gives_up_when_the_database_goes_away(cluster, postgres):
    (node_id,) = trigger(cluster).ids()
    # The next node then waits to declare this one dead.
    cluster.database.value("UPDATE distcron_node SET state = 'active' RETURNING id")
    with tcp_proxy(postgres.port) as proxy:
        url = cluster.database.url.replace(f":{postgres.port}/", f":{proxy.port}/")
        node = cluster.start_node("--once", DATABASE_URL=url)
        proxy.refuse()
        assert node.wait() == 6
    assert cluster.node_row(node_id)["state"] == "active"


def test_stop_signal_drains(cluster):
    pk = cluster.add("a", "hold", every=HOUR, first=ago(5), arguments={"gate": str(cluster.gate())})
    node = launch(cluster)
    wait_for_begin(cluster, pk)
    node.send(signal.SIGTERM)
    node.wait_for_event("draining")
    cluster.gate().touch()
    assert node.wait() == 0
    assert outcomes(cluster, "a") == [("succeeded", "")]


def test_a_run_that_a_stop_signal_interrupts_is_alerted(make_cluster, default_lease):
    with webhook_server() as server:
        cluster = make_cluster(config=alerting(server))
        arguments = {"gate": str(cluster.gate())}
        pk = cluster.add("endless", "hold", every=HOUR, first=ago(5), arguments=arguments)
        node = launch(cluster, "--drain-seconds", "0")
        wait_for_begin(cluster, pk)
        node.send(signal.SIGTERM)
        assert node.wait() == 3
        assert alerts(server) == ["failed"]


def test_work_that_cannot_be_claimed_does_not_keep_the_node(make_cluster, default_lease):
    with redis_server() as broker:
        options = settings_for(broker.url)
        cluster = make_cluster(config=options["config"] | TRIGGER, env=options["env"])
        broker.kill9()
        cluster.add("no-broker", "touch", every=HOUR, first=ago(5), queue=QUEUE)
        cluster.add("other-job", "unknown_here", every=HOUR, first=ago(5))
        cluster.add("other-queue", "touch", every=HOUR, first=ago(5), queue="reports")
        cluster.add("later", "touch", every=HOUR, first=ago(5), spread_seconds=3000)
        trigger(cluster, "--queues", f"default,{QUEUE}")
    assert [run["state"] for run in cluster.runs("no-broker")] == ["queued"]
    assert cluster.runs("other-job") == cluster.runs("other-queue") == []


def test_celery_queues_are_dispatched_but_not_during_maintenance(make_cluster, default_lease):
    with redis_server() as broker:
        options = settings_for(broker.url)
        cluster = make_cluster(config=options["config"] | TRIGGER, env=options["env"])
        cluster.add("handed", "touch", every=HOUR, first=ago(5), queue=QUEUE)
        cluster.add("own", "touch", every=HOUR, first=ago(5))
        ctl(cluster, "maintenance", "on", "--reason", "deploy")
        trigger(cluster)
        assert cluster.runs() == []
        ctl(cluster, "maintenance", "off")
        trigger(cluster)
        with workers(cluster) as start_worker:
            start_worker()
            cluster.wait_for_run("handed", state="succeeded")


def test_staging_trigger_leaves_productions_schedules_alone(make_cluster, default_lease):
    staging = {"ENVIRONMENT": "staging", "DEFAULT_ENVIRONMENTS": ["production"]}
    with webhook_server() as server:
        cluster = make_cluster(config=alerting(server, **staging))
        cluster.add("invoices", "touch", every=HOUR, first=ago(30 * HOUR))
        cluster.add("demo", "fail", every=HOUR, first=ago(500), environments="staging")
        trigger(cluster)
        assert alerts(server) == ["failed"]
    assert [(run["key"], run["state"]) for run in cluster.runs()] == [("demo", "failed")]


def test_backlog_and_unplanned_schedules_are_worked_off(cluster):
    for number in range(300):
        cluster.add(f"due-{number}", "touch", every=HOUR, first=ago(5))
    cluster.add("unplanned", "touch", every=HOUR, first=ago(-HOUR), planned=False)
    trigger(cluster)
    assert len(cluster.runs(state="succeeded")) == 300
    assert cluster.schedule("unplanned")["next_run_at"] is not None


def test_history_is_pruned_and_rows_do_not_pile_up_on_sqlite(make_sqlite_cluster, default_lease):
    cluster = make_sqlite_cluster(config=TRIGGER | {"KEEP_SUCCEEDED": 2})
    cluster.add("a", "touch", every=HOUR, first=ago(-HOUR))
    for seconds in (40, 30, 20, 10):
        make_due(cluster, "a", seconds)
        trigger(cluster)
    assert len(cluster.runs()) == 2
    assert cluster.database.value("SELECT count(*) FROM distcron_node") == 1
    total = "SELECT sum(succeeded) FROM distcron_runtotal WHERE period = 'day'"
    assert cluster.database.value(total) == 4
    assert ctl(cluster, "status")["healthy"]


@pytest.mark.parametrize("log", ["text", "json"])
def test_verbosity_0_logs_only_problems(cluster, log):
    cluster.add("good", "touch", every=HOUR, first=ago(5))
    assert trigger(cluster, "--log", log, "-v", "0").text == ""
    cluster.add("bad", "fail", every=HOUR, first=ago(5))
    text = trigger(cluster, "--log", log, "-v", "0").text
    assert "bad" in text
    if log == "json":
        assert {json.loads(line)["severity"] for line in text.splitlines()} == {"error"}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--time-limit", "5"], "--time-limit requires --once"),
        (["--once", "--reload"], "cannot be used together"),
        (["--once", "--time-limit", "0"], "must be more than 0"),
    ],
)
def test_conflicting_options_are_refused(cluster, options, message):
    node = cluster.launch_node("--log", "text", *options)
    assert node.wait() == 2
    assert message in node.text
