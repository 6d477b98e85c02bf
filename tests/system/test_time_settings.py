"""Time settings under which other schedulers looped, repeated runs or went backwards."""

import itertools
import signal
import time
from datetime import UTC, datetime, timedelta

import pytest

from tests.services import wait_for
from tests.system.cluster import Cluster
from tests.system.conftest import MakeCluster

WEST_OF_GREENWICH = {
    "DISTCRON_SYSTEM_USE_TZ": "0",
    "DJANGO_TIME_ZONE": "America/New_York",
    # The host uses a different time zone.
    "TZ": "Asia/Jakarta",
}
MINUTE = timedelta(minutes=1)
IDLE_SECONDS = 4.0


def add_rules(cluster: Cluster) -> None:
    """Add rules that the node itself has to plan, and wait until it has."""
    for key, rule in (("each", "* * * * *"), ("fifth", "*/5 * * * *")):
        cluster.add(key, "touch", cron=rule, timezone="America/New_York", planned=False)
    wait_for(
        lambda: (
            cluster.schedule("each")["next_run_at"] and cluster.schedule("fifth")["next_run_at"]
        ),
        60,
        "the first plan",
    )


@pytest.fixture(params=["postgresql", "sqlite"])
def new_york_cluster(
    request: pytest.FixtureRequest,
    make_cluster: MakeCluster,
    make_sqlite_cluster: MakeCluster,
) -> Cluster:
    """A cluster whose project has USE_TZ = False in New York."""
    make = make_cluster if request.param == "postgresql" else make_sqlite_cluster
    return make(env=WEST_OF_GREENWICH)


def test_a_node_west_of_greenwich_plans_the_near_future_and_idles(
    new_york_cluster: Cluster,
) -> None:
    node = new_york_cluster.start_node()
    add_rules(new_york_cluster)
    now = datetime.now(UTC)
    next_at = new_york_cluster.schedule("fifth")["next_run_at"]

    assert timedelta(seconds=-1) < next_at - now <= timedelta(seconds=300)
    assert (next_at.minute % 5, next_at.second, next_at.microsecond) == (0, 0, 0)
    used = node.cpu_seconds()
    until = time.monotonic() + IDLE_SECONDS
    wait_for(lambda: time.monotonic() > until, 60, "time to pass")
    assert node.cpu_seconds() - used < IDLE_SECONDS / 4
    assert len(new_york_cluster.runs()) <= 2


def test_each_minute_runs_once_with_its_scheduled_time_despite_delays(
    make_cluster: MakeCluster, make_sqlite_cluster: MakeCluster
) -> None:
    """The next run is computed from the scheduled time and never moves backwards."""
    clusters = [
        make_cluster(),
        make_cluster(env=WEST_OF_GREENWICH),
        make_sqlite_cluster(env=WEST_OF_GREENWICH),
    ]
    nodes = [cluster.start_node() for cluster in clusters]
    for cluster in clusters:
        add_rules(cluster)
    minute = a_minute_ahead(clusters)
    planned = poll_until(minute - timedelta(seconds=1), clusters)
    for node in nodes:
        node.send_group(signal.SIGSTOP)
    planned += poll_until(minute + timedelta(seconds=0.4), clusters)
    for node in nodes:
        node.send_group(signal.SIGCONT)
    planned += poll_until(minute + timedelta(seconds=3), clusters)

    for index, cluster in enumerate(clusters):
        (run,) = [run for run in cluster.runs("each") if run["scheduled_at"] >= minute]
        assert (run["scheduled_at"], run["state"]) == (minute, "succeeded")
        assert run["started_at"] - minute >= timedelta(seconds=0.4)
        each, fifth = zip(*(moment[index] for moment in planned), strict=True)
        assert each[-1] == minute + MINUTE
        assert_never_decreases(each)
        assert_never_decreases(fifth)


def a_minute_ahead(clusters: list[Cluster]) -> datetime:
    """Return the next full minute, as all clusters have planned it and not too near."""

    def agreed() -> datetime | None:
        instants = {cluster.schedule("each")["next_run_at"] for cluster in clusters}
        (first, *more) = instants
        is_ahead = first - datetime.now(UTC) > timedelta(seconds=3)
        return first if is_ahead and not more else None

    found = wait_for(agreed, 90, "the nodes to agree on a future minute")
    assert found is not None
    assert (found.second, found.microsecond) == (0, 0)
    return found


def poll_until(instant: datetime, clusters: list[Cluster]) -> list[list[tuple[datetime, datetime]]]:
    """Poll the next run times of each cluster's two rules until ``instant``."""
    seen: list[list[tuple[datetime, datetime]]] = []

    def passed() -> bool:
        seen.append([next_run_times(cluster) for cluster in clusters])
        return datetime.now(UTC) >= instant

    wait_for(passed, 90, f"{instant}")
    return seen


def next_run_times(cluster: Cluster) -> tuple[datetime, datetime]:
    return cluster.schedule("each")["next_run_at"], cluster.schedule("fifth")["next_run_at"]


def assert_never_decreases(instants: tuple[datetime, ...]) -> None:
    assert [pair for pair in itertools.pairwise(instants) if pair[1] < pair[0]] == []
