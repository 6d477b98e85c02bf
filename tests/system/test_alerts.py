"""With real nodes, a schedule that stops running is unhealthy, alerts and resolves."""

import json
import os
import subprocess
import sys
import uuid
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from tests.alert_services import Discord, PagerDuty, Teams, Telegram
from tests.prometheus import samples_of
from tests.receivers import mail_server, webhook_server
from tests.services.redis import redis_server
from tests.system.celery_workers import QUEUE, settings_for, workers
from tests.system.cluster import ROOT, manage
from tests.system.scenarios import wait
from tests.system.schedulerctl import ctl

DAY = 86_400
SHORTENED = {"MISFIRE_GRACE_SECONDS": 2, "NOTIFY_GATHER_SECONDS": 0, "DRAIN_SECONDS": 1}


@pytest.fixture
def cluster(make_cluster, hook):
    channels = {"ops": {"webhook": hook.url}}
    return make_cluster(config={**SHORTENED, "NOTIFY_CHANNELS": channels, "NOTIFY": ["ops"]})


def wait_for_alert(hook, key, event):
    def events():
        return [(each["key"], each["event"]) for post in hook.posts for each in post["events"]]

    wait(lambda: (key, event) in events(), f"the {event} alert of {key}")


def failed_checks(cluster):
    command = [sys.executable, "manage.py", "schedulerctl", "status", "--json"]
    done = subprocess.run(command, cwd=ROOT, env=cluster.env, capture_output=True, text=True)
    status = json.loads(done.stdout)
    assert done.returncode == int(not status["healthy"])
    return set() if status["healthy"] else {name for name, n in status["checks"].items() if n}


def shell(cluster, code):
    return manage(cluster.env, "shell", "--no-imports", "-c", code)


def notification(cluster, condition):
    query = f"SELECT * FROM distcron_notification WHERE {condition}"
    wait(lambda: cluster.database.rows(query), f"a notification with {condition}")
    return cluster.database.rows(query)[0]


def test_a_job_that_no_node_knows(cluster, hook):
    cluster.start_node()
    cluster.add("new", "not_deployed", every=DAY, notify_on="failed recovered")
    wait_for_alert(hook, "new", "invalid")
    assert failed_checks(cluster) == {"invalid"}
    manage(cluster.env, "schedulerctl", "edit", "new", "--set", "job=tests.system.app.touch")
    wait_for_alert(hook, "new", "recovered")


def test_a_hung_job_without_a_timeout(cluster, hook):
    cluster.start_node()
    cluster.add("hung", "hold", every=1, arguments={"gate": str(cluster.gate())})
    wait_for_alert(hook, "hung", "blocked")
    assert "blocked" in failed_checks(cluster)
    cluster.gate().touch()
    wait_for_alert(hook, "hung", "recovered")


def test_a_job_that_ignores_its_timeout(cluster, hook):
    cluster.start_node()
    limits = {"run_timeout_seconds": 1, "kill_grace_seconds": 1}
    cluster.add("slow", "nap", every=DAY, arguments={"seconds": 9999}, **limits)
    wait_for_alert(hook, "slow", "failed")
    assert failed_checks(cluster) == {"failing"}


def test_a_queue_that_no_node_serves(cluster, hook):
    cluster.start_node("--queues", "default")
    cluster.add("report", "touch", every=DAY, queue="reports")
    wait_for_alert(hook, "report", "blocked")
    cluster.start_node()
    wait_for_alert(hook, "report", "recovered")
    assert failed_checks(cluster) == set()


def test_a_run_that_a_deploy_cuts_off(cluster, hook):
    old = cluster.start_node()
    cluster.add("nightly", "wait_for_cancel", every=DAY)
    wait(cluster.marks, "the job to start")
    cluster.start_node()
    old.terminate()
    wait_for_alert(hook, "nightly", "failed")
    assert failed_checks(cluster) == {"failing"}


def test_status_follows_the_latest_outcome(cluster):
    cluster.start_node()
    cluster.add("nightly", "fail", every=DAY)
    cluster.wait_for_run("nightly", state="failed")
    assert failed_checks(cluster) == {"failing"}
    cluster.database.rows(
        "UPDATE distcron_schedule SET job = 'tests.system.app.touch' RETURNING id"
    )
    manage(cluster.env, "schedulerctl", "run", "nightly", "--wait")
    assert failed_checks(cluster) == set()


def test_rows_left_in_the_future_by_a_clock_step(cluster, hook):
    future = datetime.now(UTC) + timedelta(hours=2)
    cluster.add("minutely", "touch", cron="* * * * *", first=future, planned_from=future)
    cluster.database.rows(
        "INSERT INTO distcron_notificationlook (id, until) VALUES (1, %s) RETURNING id", [future]
    )
    assert failed_checks(cluster) == {"no_nodes", "blocked"}
    cluster.start_node()
    cluster.add("broken", "fail", every=1)
    wait_for_alert(hook, "broken", "failed")


def test_a_paused_node_does_not_ping(make_cluster, hook):
    cluster = make_cluster(config={"PING_URL": hook.url, "PING_SECONDS": 1})
    node = cluster.start_node("--name", "web")
    wait(lambda: hook.paths, "a ping")
    ctl(cluster, "pause-node", "web", "--reason", "kernel", "--yes")
    node.wait_for_event("node_paused")
    cluster.pass_seconds(2)
    before = len(hook.paths)

    assert cluster.launch_node("--once", "--name", "web").wait() == 0
    cluster.pass_seconds(4)
    assert len(hook.paths) == before
    ctl(cluster, "resume-node", "web")
    wait(lambda: len(hook.paths) > before, "the next ping")


def test_dead_mans_switch_is_pinged_for_the_cluster_and_each_run(make_cluster, hook):
    jobs = {"good": "touch", "bad": "fail", "killed": "wait_for_cancel"}
    urls = {key: f"{hook.url}/{key}" for key in jobs}
    cluster = make_cluster(
        config={"PING_URL": f"{hook.url}/fleet", "PING_SECONDS": 1, "PING_SCHEDULES": urls}
    )

    def pings(check):
        prefix = f"/hooks/T0P53CRET/{check}"
        return [path.removeprefix(prefix) for path in hook.paths if path.startswith(prefix)]

    first = cluster.start_node()
    for key, job in jobs.items():
        cluster.add(key, job, every=DAY)
    wait(lambda: [len(pings(key)) for key in jobs] == [2, 2, 1] and pings("fleet"), "the pings")
    first.kill9()
    before = len(pings("fleet"))
    cluster.start_node()
    wait(lambda: len(pings("killed")) == 2 and len(pings("fleet")) > before + 1, "the next node")

    for key, signal in {"good": "", "bad": "/fail", "killed": "/fail"}.items():
        rid = uuid.UUID(pings(key)[0].partition("rid=")[2])
        assert pings(key) == [f"/start?rid={rid}", f"{signal}?rid={rid}"]


def test_a_run_in_celery_pings_too(make_cluster, hook, stack):
    options = settings_for(stack.enter_context(redis_server()).url)
    options["config"]["PING_SCHEDULES"] = {"nightly": hook.url}
    cluster = make_cluster(**options)
    stack.enter_context(workers(cluster))("-c", "1")
    cluster.start_node()
    cluster.add("nightly", "fail", every=DAY, queue=QUEUE)
    wait(lambda: len(hook.paths) == 2, "both pings")
    assert [path.partition("?")[0].rpartition("/")[2] for path in hook.paths] == ["start", "fail"]


@pytest.fixture
def smtp(stack):
    return stack.enter_context(mail_server())


@pytest.fixture
def fail_with_email(make_cluster, smtp, tmp_path):
    """Return a function that starts an installation in which one run fails."""
    lines = [f"{name} = {value!r}" for name, value in smtp.settings.items()]
    module = "\n".join(["from tests.system.settings import *", *lines])
    (tmp_path / "mail_settings.py").write_text(module)
    path = os.pathsep.join([str(tmp_path), str(ROOT)])

    def start(*addresses):
        cluster = make_cluster(
            config={"NOTIFY_CHANNELS": {"ops": {"mail": addresses}}, "NOTIFY": ["ops"]},
            env={"DJANGO_SETTINGS_MODULE": "mail_settings", "PYTHONPATH": path},
        )
        cluster.start_node()
        cluster.add("nightly", "fail", every=DAY)
        return cluster

    return start


def test_two_installations_use_different_message_ids(fail_with_email, smtp):
    for _ in range(2):
        fail_with_email("ops@example.com")
    wait(lambda: len(smtp.messages) == 2, "both emails")
    assert smtp.messages[0]["Message-ID"] != smtp.messages[1]["Message-ID"]


def test_an_address_that_was_refused_gets_the_alert_later(fail_with_email, smtp):
    smtp.busy = {"oncall@example.com"}
    cluster = fail_with_email("ops@example.com", "oncall@example.com")
    assert "450" in notification(cluster, "error <> '' OR sent_at IS NOT NULL")["error"]
    smtp.busy = set()
    cluster.database.rows("UPDATE distcron_notification SET due_at = now() RETURNING id")
    notification(cluster, "sent_at IS NOT NULL")
    assert smtp.recipients == ["ops@example.com", "oncall@example.com"]


def test_a_response_with_nul_bytes_counts_as_delivered(cluster, hook):
    hook.answer = "ok".encode("utf-16")
    cluster.start_node()
    cluster.add("nightly", "fail", every=DAY)
    assert notification(cluster, "sent_at IS NOT NULL")["answer"] == "HTTP 200: ok"


def test_a_rate_limit_is_respected_and_a_name_mentions_nobody(cluster, hook):
    hook.status, hook.retry_after = 429, "600"
    cluster.start_node()
    cluster.add("nightly", "fail", every=DAY, name="@all")
    row = notification(cluster, "error <> ''")
    assert row["due_at"] - row["planned_at"] >= timedelta(seconds=600)
    assert hook.posts[0]["text"].startswith("`@all` failed")


def test_each_service_accepts_the_alert_and_the_recovery(make_cluster, stack):
    kinds = (PagerDuty, Telegram, Discord, Teams)
    pagerduty, *chats = services = [stack.enter_context(webhook_server(kind)) for kind in kinds]
    channels = {each.channel["format"]: each.channel for each in services}
    cluster = make_cluster(
        config={"NOTIFY_CHANNELS": channels, "NOTIFY": list(channels), "NOTIFY_GATHER_SECONDS": 0}
    )
    cluster.start_node()
    cluster.add("quick", "fail", every=1)
    wait(lambda: all(each.texts for each in services), "the alerts")
    assert len(pagerduty.open_alerts) == 1
    cluster.database.rows(
        "UPDATE distcron_schedule SET job = 'tests.system.app.touch', version = 2 RETURNING id"
    )
    wait(lambda: not pagerduty.open_alerts, "the alert to resolve")
    wait(lambda: all(each.texts[-1] == "quick recovered" for each in chats), "the recoveries")


SCRAPE = """
from datetime import timedelta
from distcron_app.queries.monitoring import metrics, run_counts
run_counts._COUNT_EVERY = run_counts._SETTLED_AFTER = timedelta()
print(metrics.exposition(metrics.counter_families(10)), end="")
"""


def test_metrics_count_an_outcome_that_waited_for_a_table_lock(make_cluster):
    def succeeded():
        samples = samples_of("\n".join(shell(cluster, SCRAPE)) + "\n")
        return samples['distcron_runs_total{schedule="nightly",outcome="succeeded"}']

    # The default lease, which outlasts a blocked statement.
    cluster = make_cluster(config={"NODE_LEASE_SECONDS": 15, "LOCK_TTL_SECONDS": 15})
    cluster.start_node()
    cluster.add("nightly", "hold", every=DAY, arguments={"gate": str(cluster.gate())})
    wait(cluster.marks, "the job to start")
    with psycopg.connect(cluster.database.url) as connection:
        connection.execute("LOCK TABLE distcron_run IN SHARE MODE")
        cluster.gate().touch()
        wait(lambda: len(cluster.marks()) == 2, "the job to end")
        assert succeeded() == 0
    cluster.wait_for_run("nightly", state="succeeded")
    assert succeeded() == 1
