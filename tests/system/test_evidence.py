"""The data that a real node stores and masks for each attempt."""

import pytest

from tests.system.cluster import Cluster
from tests.system.schedulerctl import ctl


@pytest.fixture(scope="module")
def cluster(postgres):
    with Cluster(postgres, template="distcron") as shared:
        shared.start_node()
        yield shared


@pytest.fixture(scope="module")
def retried(cluster):
    arguments = {"s3_key": "exports/daily.csv", "password": "hidden-0"}
    cluster.add(
        "import", "import_file", every=3600, arguments=arguments, max_attempts=2, backoff_delays="1"
    )
    return ctl(cluster, "show", str(cluster.wait_for_run("import", state="succeeded")["id"]))


def test_retry_gets_the_exact_checkpoint(retried):
    assert retried["run"]["result"] == {"intact": True}
    assert retried["attempts"][0]["error"] == "OSError: cannot read exports/daily.csv"


def test_retry_keeps_the_traceback_and_output_of_the_failed_attempt(cluster, retried):
    assert "in import_file" in retried["attempts"][0]["traceback"]
    output = ctl(cluster, "output", str(retried["run"]["id"]), "--attempt", "1")["output"]
    assert output == "attempt 1\n"


def test_common_secrets_are_masked_in_the_run_and_in_the_node_log(cluster):
    arguments = {
        "dsn": "postgres://app:hidden-1@db.example/app",
        "options": {"apikey": "hidden-2", "pwd": "hidden-3", "db_pass": "hidden-4"},
        "args": ["--password=hidden-5"],
        "sort_key": "visible",
    }
    cluster.add("connect", "connect", every=3600, arguments=arguments)
    run_id = str(cluster.wait_for_run("connect", state="failed")["id"])
    (node,) = cluster.nodes
    node.wait_for_event("run_finished", schedule="connect")
    log = node.text
    for text in (str(ctl(cluster, "show", run_id)), ctl(cluster, "output", run_id)["output"], log):
        assert "visible" in text
        assert "hidden-" not in text
