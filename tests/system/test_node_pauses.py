"""Paused nodes as real processes, in each mode."""

import pytest

from tests.services import wait_for
from tests.services.redis import redis_server
from tests.system.celery_workers import QUEUE, settings_for
from tests.system.cluster import PATIENCE_SECONDS, next_second
from tests.system.schedulerctl import ctl

pytestmark = pytest.mark.usefixtures("default_lease")

WEB = ("--name", "web")


def pause(cluster, *options):
    return ctl(cluster, "pause-node", "web", "--reason", "kernel", "--yes", *options)


def test_a_paused_node_finishes_its_job_and_its_successor_stays_paused(cluster):
    node = cluster.start_node(*WEB, "--hot-restart", "--drain-seconds", "7")
    cluster.add("held", "hold", every=3600, arguments={"gate": str(cluster.gate())})
    cluster.wait_for_run("held", state="running")
    assert cluster.node_row(node.ids()[0])["drain_seconds"] == 7
    assert pause(cluster)["active_runs"] == 1
    cluster.add("quick", "touch", every=1)
    node.wait_for_event("node_paused")

    ctl(cluster, "restart")
    wait_for(lambda: len(node.events("node_paused")) == 2, PATIENCE_SECONDS, "the successor")
    cluster.gate().touch()
    pause(cluster, "--wait")
    assert [run["state"] for run in cluster.runs()] == ["succeeded"]
    ctl(cluster, "resume-node", "web")
    cluster.wait_for_run("quick", state="succeeded")


def test_a_paused_sleeper_keeps_its_probe_and_works_when_the_pause_ends(cluster, tmp_path):
    alive = tmp_path / "alive"
    node = cluster.start_node(*WEB, "--sleep", DISTCRON_ALIVE_FILE=str(alive))
    node.wait_for_event("sleeping")
    pause(cluster)
    node.wait_for_event("node_paused")
    alive.unlink()
    wait_for(alive.exists, PATIENCE_SECONDS, "the liveness file")
    cluster.add("quick", "touch", every=1)
    pause(cluster, "--until", "+3s")
    cluster.wait_for_run("quick", state="succeeded")
    assert len(node.events("sleeping")) == 1


@pytest.mark.tier("ci")
def test_a_paused_trigger_neither_runs_nor_dispatches(make_cluster):
    with redis_server() as broker:
        options = settings_for(broker.url)
        cluster = make_cluster(config=options["config"], env=options["env"])
        assert cluster.launch_node("--once", *WEB).wait() == 0
        cluster.add("handed", "touch", every=3600, first=next_second(-5), queue=QUEUE)
        cluster.add("own", "touch", every=3600, first=next_second(-5))
        pause(cluster)
        node = cluster.launch_node("--once", *WEB)
        assert node.wait() == 0
        assert node.events("work_left", reason="paused")
        assert cluster.runs() == []
