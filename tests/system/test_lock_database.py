"""The level "critical" on nodes: runs that must not overlap, and a proxy that would let them."""

import re
import signal

import pytest

from tests.services.postgres import pgbouncer

EXIT_DEPENDENCY_DOWN = 6
REASON = "transaction pooler"


@pytest.fixture
def start_pgbouncer(postgres, stack):
    """Start a PgBouncer and return its URL for a cluster's database."""

    def start(cluster, pool_mode):
        server = stack.enter_context(pgbouncer(postgres.port, pool_mode=pool_mode))
        return cluster.database.url.replace(f":{postgres.port}/", f":{server.port}/")

    return start


@pytest.mark.parametrize("options", [(), ("--log", "text")], ids=["json", "text"])
def test_node_does_not_start_if_required_locks_are_unsafe(cluster, start_pgbouncer, options):
    cluster.add("ledger", "touch", every=3600, lock_level="critical")
    node = cluster.launch_node(*options, DATABASE_URL=start_pgbouncer(cluster, "transaction"))
    assert node.wait() == EXIT_DEPENDENCY_DOWN
    assert re.search(rf"'critical'.*'default'.*{REASON}", node.text)
    assert node.members() == []


def test_node_starts_if_required_locks_are_safe(cluster, start_pgbouncer):
    cluster.add("ledger", "touch", every=3600, lock_level="critical")
    node = cluster.start_node(DATABASE_URL=start_pgbouncer(cluster, "session"))
    assert node.events("lock_database_refused") == []


def test_node_only_warns_if_no_schedule_needs_the_locks(make_cluster, start_pgbouncer):
    cluster = make_cluster(config={"LOCK_LEVELS": {"ledger": ["database"]}})
    cluster.add("ledger", "touch", every=3600, lock_level="ledger", state="paused")
    node = cluster.start_node(DATABASE_URL=start_pgbouncer(cluster, "transaction"))
    warning = node.wait_for_event("lock_database_refused")
    assert REASON in warning["cause"]
    assert warning["levels"] == ["critical", "ledger"]


def test_node_does_not_contact_unused_lock_backends(cluster, start_pgbouncer):
    node = cluster.start_node(DATABASE_URL=start_pgbouncer(cluster, "transaction"))
    assert node.events("lock_database_refused") == []


def test_paused_node_keeps_its_critical_lock(cluster):
    first = cluster.start_node()
    cluster.add(
        "ledger",
        "hold",
        every=1,
        lock_level="critical",
        arguments={"gate": str(cluster.gate())},
    )
    cluster.wait_for_run("ledger", state="running")
    second = cluster.start_node()
    first.send_group(signal.SIGSTOP)
    # Redis loses the lock and the node is declared dead, but its session is still open.
    cluster.wait_for_run("ledger", state="lost", reason="node_died")
    cluster.add("tick", "touch", every=1)
    cluster.wait_for_run("tick", count=6, state="succeeded")
    assert cluster.runs("ledger", node_id=second.ids()[-1]) == []
    first.send_group(signal.SIGKILL)
    cluster.wait_for_run("ledger", node_id=second.ids()[-1], state="running")


def test_run_is_notified_when_its_session_is_terminated(cluster):
    node = cluster.start_node()
    cluster.add("ledger", "wait_for_cancel", every=3600, lock_level="critical")
    run = cluster.wait_for_run("ledger", state="running")
    ended = cluster.database.rows(
        "SELECT pg_terminate_backend(pid) AS ended FROM pg_stat_activity "
        "WHERE datname = current_database() AND application_name = %s",
        [f"distcron-lock {node.name}"],
    )
    assert ended == [{"ended": True}]
    stopped = cluster.wait_for_run("ledger", state="failed", id=run["id"])
    assert (stopped["reason"], stopped["late"]) == ("lease_lost", False)
