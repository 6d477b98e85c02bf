"""The "standard" lock level on real nodes: Redis reduces contention, and the database decides."""

import collections
import itertools
import json
import re
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.messages import assert_mentions
from tests.services import wait_for
from tests.services.faketime import faketime
from tests.services.proxy import TcpProxy, tcp_proxy
from tests.services.redis import ClockedValkey, RedisServer, redis_server
from tests.system.cluster import PATIENCE_SECONDS, ROOT, Cluster, Node, lock_key, next_second
from tests.system.conftest import MakeCluster
from tests.system.scenarios import held_by, under_load, wait_for_begin

TTL_SECONDS = 3.0


@pytest.fixture
def proxy(cluster: Cluster, stack: ExitStack) -> TcpProxy:
    """A proxy in front of the Redis of ``cluster``."""
    assert cluster.redis is not None
    return stack.enter_context(tcp_proxy(cluster.redis.port))


def proxied_url(proxy: TcpProxy) -> str:
    """Return the Redis URL of a node behind the proxy."""
    return f"redis://127.0.0.1:{proxy.port}/0"


def holder(server: RedisServer | None, schedule_id: int) -> str:
    """Return the owner token that holds a schedule's lock, or ""."""
    assert server is not None
    with server.client() as client:
        value = client.get(lock_key(schedule_id)) or b""
    return value.decode().partition("|")[0]  # type: ignore[union-attr]


def hold(cluster: Cluster, node: Node | None = None, **values: Any) -> dict[str, Any]:
    """Start a job that ends at ``cluster.gate()``; return its run once it has begun."""
    arguments = {"gate": str(cluster.gate())}
    schedule = cluster.add(
        "held", "hold", every=1, arguments=arguments, first=next_second(), **values
    )
    run = cluster.wait_for_run("held", state="running")
    wait_for_begin(cluster, schedule)
    if node is not None:
        assert str(run["node_id"]) == node.ids()[0]
    return run


def start_count(cluster: Cluster, run: dict[str, Any]) -> int:
    """Return how often the job of a run's occurrence has begun, on any node."""
    occurrence = (run["schedule_id"], run["scheduled_at"])
    return len([m for m in cluster.marks() if (m.kind, m.occurrence) == ("begin", occurrence)])


def ran_between(cluster: Cluster, node: Node, since: datetime, until: datetime) -> int:
    """Return how many runs of ``each-second`` the node has started in a span of time and ended.

    For slow schedules, it decides the next occurrence without acquiring a new lock.
    """
    ids = node.ids()
    done = [run for run in cluster.runs(state="succeeded") if run["key"].startswith("each")]
    mine = [run for run in done if str(run["node_id"]) in ids]
    return len([run for run in mine if since < run["started_at"] < until])


def wait_for_run_since(cluster: Cluster, node: Node, since: datetime) -> None:
    wait_for(
        lambda: ran_between(cluster, node, since, datetime.now(UTC)),
        PATIENCE_SECONDS,
        f"a run on {node}",
    )


def test_resumed_holder_does_not_extend_the_next_holders_lock(
    cluster: Cluster,
) -> None:
    """The next holder's token stays, and the first one is notified."""
    nodes = cluster.start_nodes(2)
    run = hold(cluster)
    owner, other = held_by(cluster, run, nodes)

    owner.send_group(signal.SIGSTOP)
    successor = cluster.wait_for_run("held", state="running", node_id=other.ids()[-1])
    owner.send_group(signal.SIGCONT)
    lost_event = owner.wait_for_event("lease_lost", run=run["id"])
    owner.wait_for_event("fenced")

    schedule = run["schedule_id"]
    # The lock renewal and the sweep are both overdue, and either may notice first.
    assert re.search(rf"'schedule:{schedule}'.*another owner|no longer owns", lost_event["cause"])
    until = time.monotonic() + 1.5 * TTL_SECONDS
    held = set()
    while time.monotonic() < until:
        held.add(holder(cluster.redis, schedule))
        cluster.pass_seconds(0.1)
    assert held == {successor["owner_token"]}
    cluster.gate().touch()
    assert cluster.finish_and_check() == []


@pytest.mark.tier("ci")
@pytest.mark.usefixtures("default_lease")
def test_a_node_cut_off_from_redis_and_the_others_run_each_occurrence_once(
    cluster: Cluster, proxy: TcpProxy
) -> None:
    """Two TTLs without Redis on one side, and with it on the other."""
    cut_off = cluster.start_node(REDIS_URL=proxied_url(proxy))
    # A slow reply must not look like an outage to the other node.
    cluster.env["REDIS_URL"] += "?socket_timeout=30&socket_connect_timeout=30"
    (other,) = under_load(cluster, 1)
    wait_for(
        lambda: cluster.runs(node_id=cut_off.ids()[0]),
        PATIENCE_SECONDS,
        "a run on the proxied node",
    )

    proxy.refuse()
    cut_off.wait_for_event("locks_away", level="standard", waits=False)
    gone_at = datetime.now(UTC)
    cluster.pass_seconds(2 * TTL_SECONDS)
    for node in (cut_off, other):
        wait_for_run_since(cluster, node, gone_at)
    back_at = datetime.now(UTC)
    proxy.accept()
    cut_off.wait_for_event("locks_back", level="standard")

    assert other.events("locks_away") == []
    assert ran_between(cluster, cut_off, gone_at, back_at) > 0
    assert ran_between(cluster, other, gone_at, back_at) > 0
    assert cluster.finish_and_check(lag_seconds=PATIENCE_SECONDS) == []


def test_job_succeeds_and_the_lost_lock_is_recorded(cluster: Cluster, proxy: TcpProxy) -> None:
    """A lost lock is recorded without failing the run, and no other node starts it."""
    owner = cluster.start_node(REDIS_URL=proxied_url(proxy))
    run = hold(cluster, owner)
    schedule = run["schedule_id"]
    assert cluster.redis is not None
    cluster.start_node()

    proxy.refuse()
    wait_for(
        lambda: holder(cluster.redis, schedule) != run["owner_token"],
        PATIENCE_SECONDS,
        "the end of the lock",
    )
    with cluster.redis.client() as client:
        # As if the other node were in the middle of a claim.
        client.set(lock_key(schedule), "another|0|0|0|", px=60_000)
        proxy.accept()
        owner.wait_for_event("lease_lost", run=run["id"])
        client.delete(lock_key(schedule))
    cluster.wait_for_run("held", reason="overlap")
    cluster.gate().touch()
    done = cluster.wait_for_run("held", state="succeeded", id=run["id"])

    assert (done["reason"], done["result"], done["attempt"]) == ("", "held", 1)
    assert list(done["details"]) == ["lease_lost"]
    assert_mentions(done["details"]["lease_lost"], f"schedule:{schedule}", "another owner")
    assert start_count(cluster, run) == 1
    assert cluster.finish_and_check() == []


def test_a_lock_whose_release_did_not_arrive_ends_by_its_ttl(
    cluster: Cluster, proxy: TcpProxy
) -> None:
    """The node that could not release exits, and another takes over within the TTL."""
    owner = cluster.start_node(REDIS_URL=proxied_url(proxy))
    run = hold(cluster, owner)
    other = cluster.start_node()

    proxy.refuse()
    owner.send(signal.SIGTERM)
    owner.wait_for_event("draining")
    cluster.gate().touch()
    cluster.wait_for_run("held", state="succeeded", id=run["id"])
    left = holder(cluster.redis, run["schedule_id"])
    assert owner.wait() == 0
    successor = cluster.wait_for_run("held", state="succeeded", node_id=other.ids()[0])

    assert left == run["owner_token"]
    waited = successor["started_at"] - cluster.run(run["id"])["finished_at"]
    assert waited.total_seconds() < TTL_SECONDS + 5
    assert cluster.finish_and_check() == []


def test_renewal_is_retried_within_the_ttl_after_a_dropped_connection(
    cluster: Cluster, proxy: TcpProxy
) -> None:
    """A job that lasts many TTLs keeps its lock although renewals lose their connection."""
    node = cluster.start_node(REDIS_URL=proxied_url(proxy))
    run = hold(cluster, node)

    held = set()
    for number in range(3):
        proxy.drop_next_reply(b"schedule:")
        wait_for(lambda number=number: proxy.dropped > number, PATIENCE_SECONDS, "a renewal")  # type: ignore[misc]
        proxy.cut()
        until = time.monotonic() + TTL_SECONDS
        while time.monotonic() < until:
            held.add(holder(cluster.redis, run["schedule_id"]))
            cluster.pass_seconds(0.05)
    cluster.gate().touch()
    done = cluster.wait_for_run("held", state="succeeded", id=run["id"])

    assert held == {run["owner_token"]}
    assert node.events("lease_lost") == []
    assert done["details"] is None
    assert cluster.finish_and_check() == []


def test_late_node_does_not_repeat_a_finished_run(cluster: Cluster, proxy: TcpProxy) -> None:
    """It finds the lock free, and the occurrence taken.

    The claim has two independent guards: the schedule has moved on
    (compare-and-set on ``next_run_at``), and the occurrence has its row (unique key).
    """
    assert_late_claims_are_refused(cluster, proxy)


@pytest.mark.parametrize("guard", ["cursor", "unique_row"])
def test_each_claim_guard_alone_rejects_a_late_node(
    cluster: Cluster, proxy: TcpProxy, guard: str
) -> None:
    """The other guard is removed."""
    remove_guard(cluster, guard)
    assert_late_claims_are_refused(cluster, proxy, DISTCRON_SYSTEM_WITHOUT=guard)


def test_late_node_repeats_a_run_without_both_guards(cluster: Cluster, proxy: TcpProxy) -> None:
    """Shows that the two tests above can detect a duplicate."""
    remove_guard(cluster, "unique_row")
    weak = {"DISTCRON_SYSTEM_WITHOUT": "cursor,unique_row"}
    cluster.start_node(**weak)
    cluster.start_node(REDIS_URL=proxied_url(proxy), **weak)
    for number in range(8):
        cluster.add(f"each-second-{number}", "touch", every=1)

    until = time.monotonic() + PATIENCE_SECONDS
    while not started_twice(cluster):
        assert time.monotonic() < until, "Nothing was doubled."
        arrive_late(proxy)

    assert {line.split()[0] for line in cluster.finish_and_check()} >= {"I1", "I2"}


def test_late_claims_of_pruned_runs_are_rejected(
    make_cluster: MakeCluster, stack: ExitStack
) -> None:
    """The conflicting row has been pruned, but ``next_run_at`` has advanced."""
    cluster = make_cluster(config={"KEEP_SUCCEEDED": 1})
    assert cluster.redis is not None
    proxy = stack.enter_context(tcp_proxy(cluster.redis.port))
    seen = cluster.folder / "observed"
    cluster.start_node()
    cluster.start_node(REDIS_URL=proxied_url(proxy), DISTCRON_SYSTEM_OBSERVER=str(seen))
    pruned = prune_in_background(cluster, stack)
    schedules = [cluster.add(f"each-second-{number}", "touch", every=1) for number in range(8)]

    until = time.monotonic() + PATIENCE_SECONDS
    while len(refused(seen, schedules)) < 3:
        assert time.monotonic() < until, seen.read_text()[-4000:]
        arrive_late(proxy)
    evidence = cluster.finish()

    assert int(pruned.read_text().split()[-1]) > len(schedules)
    begun = collections.Counter(m.occurrence for m in evidence.of_kind("begin"))
    # For pruned runs, only the jobs' traces and the recorded state changes remain.
    inserted = {change.run_id for change in evidence.transitions if change.before == ""}
    assert len(begun) > len(evidence.runs)
    assert set(begun.values()) == {1}
    planned = sum(len(each.instants) for each in evidence.planned)
    assert len(inserted) <= planned


def prune_in_background(cluster: Cluster, stack: ExitStack) -> Path:
    """Prune every 100 ms until the test ends; return the file with the number of runs."""
    path = cluster.folder / "pruned"
    code = "from tests.system.app.loads import prune_forever; prune_forever(0.1)"
    with open(path, "wb") as file:
        pruner = stack.enter_context(
            subprocess.Popen(
                [sys.executable, "manage.py", "shell", "-v", "0", "-c", code],
                cwd=ROOT,
                env=cluster.env,
                stdout=file,
            )
        )
    stack.callback(pruner.kill)
    wait_for(path.read_text, PATIENCE_SECONDS, "the first batch")
    return path


def remove_guard(cluster: Cluster, guard: str) -> None:
    """Remove a claim guard, if it is a database constraint."""
    if guard == "unique_row":
        cluster.database.rows("ALTER TABLE distcron_run DROP CONSTRAINT distcron_run_occurrence")


def started_twice(cluster: Cluster) -> list[Any]:
    """Return the occurrences whose job has begun more than once."""
    begun = collections.Counter(m.occurrence for m in cluster.marks() if m.kind == "begin")
    return [occurrence for occurrence, count in begun.items() if count > 1]


def assert_late_claims_are_refused(cluster: Cluster, proxy: TcpProxy, **more: str) -> None:
    """Delay a node repeatedly until enough of its claims have been rejected."""
    seen = cluster.folder / "observed"
    cluster.start_node(**more)
    # The proxy holds requests for nearly the default timeout.
    url = f"{proxied_url(proxy)}?socket_timeout=5"
    late = cluster.start_node(REDIS_URL=url, DISTCRON_SYSTEM_OBSERVER=str(seen), **more)
    schedules = [cluster.add(f"each-second-{number}", "touch", every=1) for number in range(8)]

    until = time.monotonic() + PATIENCE_SECONDS
    while len(refused(seen, schedules)) < 3:
        assert time.monotonic() < until, seen.read_text()[-4000:]
        arrive_late(proxy)

    assert late.events("locks_away") == []
    assert cluster.finish_and_check() == []


def arrive_late(proxy: TcpProxy) -> None:
    """Delay a node's Redis requests at the next whole second until the others are done."""
    instant = next_second()
    held_back = [instant - timedelta(seconds=0.05), instant + timedelta(seconds=0.35)]
    wait_for(lambda: datetime.now(UTC) >= held_back[0], what="the scheduled time to approach")
    proxy.partition()
    wait_for(lambda: datetime.now(UTC) >= held_back[1], what="the end of the job")
    proxy.heal()


def refused(seen: Path, schedules: list[int]) -> list[dict[str, Any]]:
    """Return claims under locks that were won, all of whose occurrences another node had."""
    entries = [json.loads(line) for line in seen.read_text().splitlines()] if seen.exists() else []
    mine = [entry for entry in entries if set(entry["schedules"]) & set(schedules)]
    # A claim that finds nothing with the fast statement also tries the general one.
    mine = [entry for entry, before in zip(mine, [None, *mine], strict=False) if entry != before]
    return [
        claim
        for won, claim, released in zip(mine, mine[1:], mine[2:], strict=False)
        # A lock that is released at once was won for a claim that came too late.
        if [won["event"], claim["event"], released["event"]] == ["won", "claim", "released"]
        and won["schedules"] == claim["schedules"] == released["schedules"]
    ]


def test_killing_the_busiest_node_before_a_burst_loses_no_runs(
    cluster: Cluster,
) -> None:
    """59 occurrences at one scheduled time each run once."""
    busiest = cluster.start_node()
    for number in range(3):
        arguments = {"gate": str(cluster.gate("never"))}
        cluster.add(f"held-{number}", "hold", every=3600, arguments=arguments, first=next_second())
    cluster.wait_for_run(count=3, state="running")
    cluster.start_nodes(2)
    midnight = next_second(3)
    for number in range(59):
        cluster.add(f"midnight-{number}", "touch", every=3600, first=midnight)

    last_moment = midnight - timedelta(seconds=0.3)
    wait_for(lambda: datetime.now(UTC) >= last_moment, 10, "the last moment before midnight")
    busiest.kill9()
    for number in range(59):
        cluster.wait_for_run(f"midnight-{number}", state="succeeded")

    at_midnight = [m for m in cluster.marks() if m.scheduled_at == midnight]
    assert collections.Counter(mark.kind for mark in at_midnight) == {"begin": 59, "effect": 59}
    assert len(cluster.runs(scheduled_at=midnight)) == 59
    cluster.wait_for_run("held-2", state="lost")
    assert cluster.finish_and_check(lag_seconds=3600) == []


def test_killing_an_append_only_redis_neither_duplicates_nor_loses_runs(
    make_cluster: MakeCluster,
) -> None:
    """Redis restarts with stale locks."""
    cluster = make_cluster(redis=redis_server("--appendfsync", "always", appendonly=True))
    under_load(cluster, 2)
    assert cluster.redis is not None
    for number in range(4):
        cluster.pass_seconds(0.6 + 0.27 * number)
        cluster.redis.kill9()
        cluster.redis.start()
    assert cluster.finish_and_check() == []


def test_redis_eviction_neither_duplicates_nor_loses_runs(make_cluster: MakeCluster) -> None:
    """Locks that vanish in the middle of their runs."""
    small = redis_server("--maxmemory", "3mb", "--maxmemory-policy", "allkeys-random")
    cluster = make_cluster(redis=small)
    under_load(cluster, 2)
    with small.client() as client:
        until = time.monotonic() + 3 * TTL_SECONDS
        for number in itertools.count():
            client.set(f"flood:{number % 5000}", b"x" * 2000)
            if number > 5000 and time.monotonic() > until:
                break
        evicted = client.info("stats")["evicted_keys"]  # type: ignore[index]
    assert evicted > 1000
    assert cluster.finish_and_check() == []


def test_nodes_alert_and_fall_back_to_the_database_if_redis_rejects_writes(
    cluster: Cluster,
) -> None:
    """A full Redis with noeviction raises an alert but does not stop runs."""
    nodes = under_load(cluster, 2)
    assert cluster.redis is not None
    with cluster.redis.client() as client:
        client.config_set("maxmemory-policy", "noeviction")
        client.config_set("maxmemory", 1)
        gone_at = datetime.now(UTC)
        for node in nodes:
            assert "OutOfMemory" in node.wait_for_event("locks_away", waits=False)["cause"]
        cluster.pass_seconds(2)
        for node in nodes:
            wait_for_run_since(cluster, node, gone_at)
        back_at = datetime.now(UTC)
        client.config_set("maxmemory", 0)
    for node in nodes:
        node.wait_for_event("locks_back")
        assert ran_between(cluster, node, gone_at, back_at) > 0
    assert cluster.finish_and_check() == []


def test_slow_and_flaky_redis_neither_duplicates_nor_loses_runs(
    cluster: Cluster, proxy: TcpProxy
) -> None:
    """From 50 ms to 2 s, resets, replies that are cut or never come."""
    cluster.start_nodes(2, REDIS_URL=proxied_url(proxy))
    cluster.start_node()
    under_load(cluster, 0)
    for delay_seconds in (0.05, 0.4, 2.0):
        proxy.delay_seconds = delay_seconds
        cluster.pass_seconds(1)
        proxy.drop_next_reply()
        cluster.pass_seconds(1)
        proxy.drop_next_reply(hang=True)
        cluster.pass_seconds(1)
        proxy.cut()
    proxy.delay_seconds = 0.0
    assert proxy.dropped >= 3
    assert cluster.finish_and_check() == []


def test_a_planted_lock_without_ttl_delays_its_schedule_and_never_stops_it(
    cluster: Cluster,
) -> None:
    """Each time, the node falls back to the database within 20 s."""
    cluster.start_nodes(2)
    first = next_second(2)
    schedule = cluster.add("planted", "touch", every=1, first=first)
    other = cluster.add("free", "touch", every=1, first=first)
    assert cluster.redis is not None
    with cluster.redis.client() as client:
        client.set(lock_key(schedule), "planted")
        runs = [cluster.wait_for_run("planted", count, state="succeeded") for count in (1, 2)]
        assert client.get(lock_key(schedule)) == b"planted"
        client.delete(lock_key(schedule))

    assert TTL_SECONDS < (runs[0]["started_at"] - first).total_seconds() < 20
    assert [run["started_at"] - run["due_at"] < timedelta(seconds=20) for run in runs] == [True] * 2
    (early, *_) = cluster.runs("free", schedule_id=other)
    assert early["started_at"] < runs[0]["started_at"]
    assert cluster.finish_and_check() == []


def test_redis_clock_steps_neither_duplicate_nor_lose_runs(make_cluster: MakeCluster) -> None:
    """A forward step expires all locks; a backward step extends their TTL."""
    clocked = ClockedValkey()
    cluster = make_cluster(redis=clocked)
    under_load(cluster, 2)
    for seconds in (90, -90, 3600, -3600, 86_400, 0):
        clocked.set_clock(seconds)
        cluster.pass_seconds(1.3)
    assert cluster.finish_and_check() == []


def test_nodes_with_wrong_clocks_start_runs_on_time_and_only_once(cluster: Cluster) -> None:
    """Off by minutes and an hour, one of them stepping; the database's clock
    decides, including which nodes are dead.
    """
    clock, late_clock = cluster.folder / "clock", cluster.folder / "late-clock"
    clock.write_text("+300")
    late_clock.write_text("-3600")
    nodes = [
        cluster.start_node(**faketime(clock)),
        cluster.start_node(**faketime(late_clock)),
        *under_load(cluster, 1),
    ]
    clock.write_text("-3600")
    cluster.pass_seconds(2)
    clock.write_text("+300")
    cluster.pass_seconds(2)
    alerts = cluster.database.rows("SELECT alert FROM distcron_node WHERE alert <> ''")

    assert len(alerts) == 2
    assert all("host clock" in row["alert"] for row in alerts)
    assert [event for node in nodes for event in node.events("node_dead")] == []
    assert [len(node.ids()) for node in nodes] == [1] * len(nodes)
    assert [node for node in nodes if not cluster.runs(node_id=node.ids()[0])] == []
    touched = [run for run in cluster.runs(state="succeeded") if run["key"].startswith("each")]
    lateness = [run["started_at"] - run["due_at"] for run in touched]
    assert timedelta(0) <= min(lateness)
    assert max(lateness) < timedelta(seconds=3)
    assert cluster.finish_and_check() == []
