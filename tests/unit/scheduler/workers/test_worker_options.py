"""A spawned worker loads the code on disk, which may be of another release than its node's."""

import json

import pytest

from distcron_app.workers.wire import WorkerOptions

CURRENT = WorkerOptions(threads=4, output_limit_bytes=1000, transact=None, relays_log=True)
PROTOCOL = CURRENT.to_json()[0]


@pytest.mark.parametrize("name", WorkerOptions._field_defaults)
def test_options_reach_a_worker_of_the_same_release(name):
    options = CURRENT._replace(**{name: not getattr(CURRENT, name)})
    assert WorkerOptions.from_json(json.loads(json.dumps(options.to_json()))) == options


def test_a_worker_refuses_an_unknown_protocol():
    with pytest.raises(SystemExit, match="Restart the node"):
        WorkerOptions.from_json(["0", 4, 1000, None])
