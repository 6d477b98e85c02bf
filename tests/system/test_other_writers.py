"""Live nodes beside other writers: a flush, and a transaction that stays open."""

from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, manage

HOUR = 3600


def test_after_a_flush_the_history_has_the_results_of_the_new_jobs(cluster):
    cluster.start_node()
    cluster.add("old", "hold", every=HOUR, arguments={"gate": str(cluster.gate())})
    old = cluster.wait_for_run("old", state="running")
    manage(cluster.env, "flush", "--noinput")
    cluster.add("new", "touch", every=HOUR)
    new = cluster.wait_for_run("new")
    assert (new["id"], new["schedule_id"]) == (old["id"], old["schedule_id"])
    cluster.gate().touch()
    assert cluster.wait_for_run("new", state="succeeded")["result"] == "touched"


def add_many(cluster, count, first):
    template = cluster.add("locked", "touch", every=HOUR, first=first)
    names = [f'"{name}"' for name in cluster.schedule("locked") if name not in ("id", "key")]
    cluster.database.rows(
        f'INSERT INTO distcron_schedule ("key", {", ".join(names)}) '
        f"SELECT 'locked-' || n, {', '.join(names)} "
        "FROM distcron_schedule, generate_series(2, %s) n WHERE id = %s RETURNING id",
        [count, template],
    )


@pytest.mark.parametrize("options", [(), ("--once",)], ids=["continuous", "once"])
def test_an_open_transaction_delays_only_its_own_schedules(cluster, options):
    now, count = datetime.now(UTC).replace(microsecond=0), 1500
    add_many(cluster, count, now - timedelta(seconds=5))
    cluster.add("free", "touch", every=HOUR, first=now)
    with psycopg.connect(cluster.database.url) as writer:
        writer.execute("UPDATE distcron_schedule SET notes = 'new' WHERE key LIKE 'locked%'")
        nodes = [cluster.launch_node(*options, "--name", name) for name in "ab"]
        cluster.wait_for_run("free", state="succeeded")
        if options:
            assert [node.wait() for node in nodes] == [0, 0]
            return
    query = "SELECT count(*) FROM distcron_run WHERE state = 'succeeded'"
    wait_for(
        lambda: cluster.database.value(query) == count + 1,
        PATIENCE_SECONDS,
        "the other runs to succeed",
    )
