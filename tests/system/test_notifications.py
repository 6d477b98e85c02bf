"""Each alert is sent once, even if nodes fail."""

from tests.receivers import webhook_server
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS
from tests.system.conftest import MakeCluster


def test_three_nodes_send_one_alert_and_one_recovery(make_cluster: MakeCluster) -> None:
    """One node is killed between the alert and the recovery."""
    with webhook_server() as server:
        config = {
            "NOTIFY_CHANNELS": {"room": {"webhook": server.url}},
            "NOTIFY": ["room"],
            "NOTIFY_ON": ["failed", "recovered"],  # the kill may also lose a run
            "NOTIFY_GATHER_SECONDS": 0,
        }
        cluster = make_cluster(config=config)
        first, *_others = cluster.start_nodes(3)
        cluster.add("quick", "fail", every=1)
        # If its sender died before recording it, the alert would be repeated five minutes later.
        sent = "SELECT id FROM distcron_notification WHERE sent_at IS NOT NULL"
        wait_for(lambda: cluster.database.rows(sent), PATIENCE_SECONDS, "the alert")

        first.kill9()
        cluster.wait_for_run("quick", count=len(cluster.runs("quick")) + 8)
        cluster.database.value(
            "UPDATE distcron_schedule SET job = 'tests.system.app.touch', version = version + 1"
            " RETURNING id"
        )
        wait_for(lambda: len(server.posts) > 1, PATIENCE_SECONDS, "the recovery notification")
        cluster.wait_for_run("quick", count=len(cluster.runs("quick")) + 8)

        events = [event["event"] for post in server.posts for event in post["events"]]
        assert events == ["failed", "recovered"]
        assert server.posts[0]["events"][0]["error"] != ""
