"""A spawned worker loads the code on disk, which may be of another release than its node's."""

import hashlib
import json

import pytest

from distcron_app.scheduler.workers.wire import WorkerOptions

CURRENT = WorkerOptions(threads=4, output_limit_bytes=1000, transact=None, relays_log=True)
PROTOCOL = CURRENT.to_json()[0]


@pytest.mark.parametrize("name", WorkerOptions._field_defaults)
def test_options_reach_a_worker_of_the_same_release(name):
    options = CURRENT._replace(**{name: not getattr(CURRENT, name)})
    assert WorkerOptions.from_json(json.loads(json.dumps(options.to_json()))) == options


def test_a_worker_serves_a_node_of_0_9_0():
    protocol = "2" + PROTOCOL[1:]
    assert hashlib.sha256(protocol.encode()).hexdigest().startswith("3b10e9708b30")
    named = {"reports_extras": True, "reports_cancelling": True}
    assert WorkerOptions.from_json([protocol, 4, 1000, None, True, False, True, named]) == CURRENT
    # A worker of 0.9.0 must refuse this node, which would repeat the runs that it does not report.
    assert protocol != PROTOCOL


def test_a_worker_refuses_an_unknown_protocol():
    with pytest.raises(SystemExit, match="Restart the node"):
        WorkerOptions.from_json(["0", 4, 1000, None])
