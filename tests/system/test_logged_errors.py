"""Each kind of worker counts the logged errors of concurrent runs apart."""

import pytest

from tests.services.redis import redis_server
from tests.system.celery_workers import QUEUE, workers
from tests.system.cluster import next_second

# The number of errors before and after the gate, and fail_on_logged_error.
JOBS = {"quiet": (0, True), "noisy": (3, False), "strict": (1, True)}
STORED = """
SELECT r.schedule_name, r.state, r.details ->> 'logged_errors' AS count, o.first_logged_error
FROM distcron_run r LEFT JOIN distcron_runoutput o ON o.run_id = r.id ORDER BY 1
"""


def add_jobs(cluster, job="log_errors", **values):
    gate = cluster.gate()
    for key, (count, fails) in JOBS.items():
        values |= {"arguments": {"count": count, "gate": str(gate)}, "fail_on_logged_error": fails}
        cluster.add(key, job, every=3600, first=next_second(-2), **values)
    return gate


def check(cluster, gate):
    cluster.wait_for_run(count=3, state="running")
    gate.touch()
    cluster.wait_for_run(count=2, state="succeeded")
    cluster.wait_for_run(state="failed")
    assert [tuple(row.values()) for row in cluster.database.rows(STORED)] == [
        ("noisy", "succeeded", "6", "ERROR shop: from noisy\n"),
        ("quiet", "succeeded", None, None),
        ("strict", "failed", "2", "ERROR shop: from strict\n"),
    ]


@pytest.mark.parametrize(
    ("flags", "config", "values"),
    [
        pytest.param([], {}, {}, id="threads", marks=pytest.mark.tier("ci")),
        pytest.param([], {}, {"isolation": "own"}, id="own"),
        pytest.param([], {}, {"run_timeout_seconds": 600}, id="timeout"),
        pytest.param([], {}, {"delivery": "transactional"}, id="transactional"),
        pytest.param([], {}, {"job": "loop_log_errors"}, id="loop"),
        pytest.param([], {"WORKER_START_METHOD": "spawn"}, {}, id="spawn"),
        pytest.param(["--fresh"], {}, {}, id="fresh"),
        pytest.param(["--once"], {"TRIGGER_INTERVAL_SECONDS": 600}, {}, id="once"),
    ],
)
def test_nodes(make_cluster, default_lease, flags, config, values):
    cluster = make_cluster(config={"PROCESSES": 1, "THREADS": 4, **config})
    gate = add_jobs(cluster, **values)
    cluster.launch_node(*flags, LOOP_JOBS="1")
    check(cluster, gate)


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_celery(make_cluster, default_lease, stack, pool):
    env = {"DISTCRON_SYSTEM_BROKER": stack.enter_context(redis_server()).url}
    cluster = make_cluster(config={"CELERY_QUEUES": [QUEUE]}, env=env)
    stack.enter_context(workers(cluster))("-P", pool, "-c", "3")
    cluster.start_node()
    check(cluster, add_jobs(cluster, queue=QUEUE))
