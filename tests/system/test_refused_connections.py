"""A node whose database refuses new connections, or some text, still sends its alerts."""

import json
import uuid
from urllib.parse import urlsplit

import pytest

from tests.system.cluster import Cluster, environment, manage
from tests.system.scenarios import wait

DAY = 86_400


def alerting(hook):
    channels = {"ops": {"webhook": hook.url}}
    return {"NOTIFY_CHANNELS": channels, "NOTIFY": ["ops"], "NOTIFY_GATHER_SECONDS": 0}


def events(hook):
    return {(e["key"], e["event"]): e for post in hook.posts for e in post.get("events", ())}


def start_as_new_role(cluster):
    """Start a node as a role without superuser rights, to which connection limits apply."""
    role = f"app_{uuid.uuid4().hex}"
    cluster.database.rows(f"CREATE ROLE {role} LOGIN IN ROLE pg_read_all_data, pg_write_all_data")
    url = urlsplit(cluster.database.url)
    url = url._replace(netloc=f"{role}@{url.hostname}:{url.port}").geturl()
    cluster.start_node(DATABASE_URL=url)
    return role


def sessions(cluster, role):
    query = "SELECT pid, query FROM pg_stat_activity WHERE usename = %s"
    return {row["pid"]: row["query"] for row in cluster.database.rows(query, [role])}


def kept_session(cluster, role, other_than=None):
    """Return the pid of the alerts' connection, which is the only one that sends keepalives."""
    found = []

    def is_found():
        kept = sessions(cluster, role).items()
        found[:] = [pid for pid, query in kept if "keepalive" in query and pid != other_than]
        return found

    wait(is_found, "the kept connection")
    return found[0]


def node_alert(cluster):
    return cluster.database.value("SELECT alert FROM distcron_node WHERE state = 'active'")


@pytest.mark.usefixtures("default_lease")
def test_the_first_failure_and_the_pings_are_sent_during_a_refusal(make_cluster, hook):
    pings = {"PING_URL": f"{hook.url}/fleet", "PING_SECONDS": 1}
    # An unknown job makes its schedule invalid only after the grace period.
    cluster = make_cluster(config=alerting(hook) | pings | {"MISFIRE_GRACE_SECONDS": 5})
    role = start_as_new_role(cluster)
    # Before the first scan, which waits for a node lease.
    kept_session(cluster, role)
    cluster.database.rows(f"ALTER ROLE {role} CONNECTION LIMIT 0")

    cluster.add("broken", "fail", every=DAY)
    cluster.add("unserved", "not_deployed", every=DAY)

    expected = {("broken", "failed"), ("unserved", "invalid")}
    wait(lambda: expected <= events(hook).keys(), "both alerts")
    wait(lambda: any(path.endswith("/fleet") for path in hook.paths), "the fleet's ping")
    wait(lambda: "too many connections" in node_alert(cluster), "the node's alert")
    assert "refuses new connections" in json.dumps(manage(cluster.env, "schedulerctl", "nodes"))


def test_a_node_without_recipients_reports_a_refused_login_until_it_ends(cluster):
    role = start_as_new_role(cluster)
    wait(lambda: len(sessions(cluster, role)) == 2, "the loop's and the heartbeat's connections")
    cluster.database.rows(f"ALTER ROLE {role} NOLOGIN")
    wait(lambda: "refuses new connections" in node_alert(cluster), "the node's alert")
    assert len(sessions(cluster, role)) == 2
    cluster.database.rows(f"ALTER ROLE {role} LOGIN")
    wait(lambda: not node_alert(cluster), "the alert to clear")


def test_a_dropped_connection_is_replaced_before_it_is_needed(make_cluster, hook):
    cluster = make_cluster(config=alerting(hook))
    role = start_as_new_role(cluster)
    dropped = kept_session(cluster, role)
    cluster.database.rows("SELECT pg_terminate_backend(%s)", [dropped])
    kept_session(cluster, role, other_than=dropped)
    cluster.database.rows(f"ALTER ROLE {role} CONNECTION LIMIT 0")
    cluster.add("broken", "fail", every=DAY)
    wait(lambda: ("broken", "failed") in events(hook), "the alert")


def test_text_that_json_columns_reject_holds_up_no_alert(postgres, stack, hook):
    name = "ascii_alerts"
    with postgres.connect("postgres") as server:
        server.execute(f"CREATE DATABASE {name} ENCODING SQL_ASCII LOCALE 'C' TEMPLATE template0")
    manage(environment(f"{postgres.url.rpartition('/')[0]}/{name}"), "migrate", "--verbosity", "0")
    config = alerting(hook) | {"MISFIRE_GRACE_SECONDS": 2}
    cluster = stack.enter_context(Cluster(postgres, template=name, config=config))
    jobs = {"plain": "fail", "accented": "fail", "stalled": "not_deployed"}
    cluster.database.rows("SET client_encoding = 'UTF8'")
    for key, job in jobs.items():
        cluster.add(key, job, every=DAY)
    cluster.database.rows("UPDATE distcron_schedule SET name = 'café' WHERE key <> 'plain'")
    cluster.start_node()
    expected = {("plain", "failed"), ("accented", "failed"), ("stalled", "invalid")}
    wait(lambda: expected <= events(hook).keys(), "all alerts")
    assert events(hook)["accented", "failed"]["name"] == "caf\\xe9"


def test_a_node_that_cannot_record_alerts_says_so_and_loses_none(make_cluster, hook):
    cluster = make_cluster(config=alerting(hook))
    cluster.database.rows("ALTER TABLE distcron_notification ADD CONSTRAINT closed CHECK (false)")
    cluster.start_node()
    cluster.add("broken", "fail", every=DAY)
    wait(lambda: "notifications_failed" in node_alert(cluster), "the node's alert")
    assert "closed" in node_alert(cluster)

    cluster.database.rows("ALTER TABLE distcron_notification DROP CONSTRAINT closed")
    wait(lambda: ("broken", "failed") in events(hook), "the alert")
    wait(lambda: not node_alert(cluster), "the node's alert to clear")
