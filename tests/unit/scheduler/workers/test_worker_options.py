"""A spawned worker loads the code on disk, which may be newer than its node's."""

import pytest

from distcron_app.scheduler.workers.worker_options import WorkerOptions

CURRENT = WorkerOptions(4, 1000, None, relays_log=True)
OLDER = CURRENT._replace(reports_logged_errors=False)


def test_options_reach_a_worker_of_the_same_release():
    assert WorkerOptions.from_json(CURRENT.to_json()) == CURRENT


def test_a_worker_serves_a_node_of_the_previous_protocol_without_new_events():
    protocol = CURRENT.to_json()[0].replace("2", "1", 1)
    expected = OLDER._replace(relays_log=False, reports_leaks=False)
    assert WorkerOptions.from_json([protocol, 4, 1000, None]) == expected


def test_a_worker_refuses_an_unknown_protocol():
    with pytest.raises(SystemExit, match="Restart the node"):
        WorkerOptions.from_json(["0", 4, 1000, None])


def test_a_worker_is_fresh_only_if_its_node_says_so():
    values = CURRENT._replace(is_fresh=True).to_json()
    assert WorkerOptions.from_json(values).is_fresh
    assert WorkerOptions.from_json(values[:5]) == OLDER  # as 0.4.0 sends them
