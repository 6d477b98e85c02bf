"""The processes that a running job reports."""

from typing import Any

from tests.processes import is_running
from tests.services import wait_for
from tests.system.cluster import PATIENCE_SECONDS, Cluster


def wait_until_gone(pids: list[int]) -> None:
    for pid in pids:
        wait_for(lambda pid=pid: not is_running(pid), PATIENCE_SECONDS, f"the end of process {pid}")


def reported_pids(cluster: Cluster, key: str) -> list[int]:
    """Return the pids that a running job reported as progress."""

    def reported() -> list[dict[str, Any]]:
        return [row for row in cluster.runs(key, state="running") if row["progress_message"]]

    rows = wait_for(reported, PATIENCE_SECONDS, f"the processes of {key}")
    return [int(word) for word in rows[0]["progress_message"].split()]
