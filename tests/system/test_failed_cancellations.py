"""Behind a proxy that cancels no statement, a stopped run says so, and its ``lock()`` stays."""

import pytest

from tests.services.hosted import DeafProxy, KeylessProxy, OwnIdProxy
from tests.services.redis import redis_server
from tests.system.celery_workers import QUEUE, workers
from tests.system.cluster import next_second
from tests.system.scenarios import wait
from tests.system.schedulerctl import ctl
from tests.system.stopped_jobs import lock_ttls, long_statements

pytestmark = pytest.mark.usefixtures("default_lease")

ONCE = {"every": 3600, "max_recoveries": 0}
REMEDY = "statement_timeout"
KEYLESS_IN_CI = pytest.param(KeylessProxy, marks=pytest.mark.tier("ci"))


@pytest.fixture
def start_proxy(postgres, stack):
    """Return a function that starts a proxy, and returns a process's environment behind it."""

    def start(cluster, proxy_class):
        proxy = stack.enter_context(proxy_class(postgres.port))
        url = cluster.database.url.replace(f":{postgres.port}/", f":{proxy.port}/")
        return {"DATABASE_URL": url}

    return start


def start_statement(cluster, **options):
    cluster.add("export", "query_once_under_lock", first=next_second(), **ONCE, **options)
    wait(lambda: long_statements(cluster), "the statement")
    return cluster.wait_for_run("export", state="running")


def assert_result(cluster, run, *, is_cancelled):
    wait(lambda: long_statements(cluster) == (not is_cancelled), "the cancellation")
    assert (REMEDY in run["error"]) != is_cancelled, run["error"]
    assert bool(lock_ttls(cluster)) != is_cancelled


@pytest.mark.parametrize(
    ("proxy_class", "flags", "grace"),
    [
        (KeylessProxy, [], 4),
        (KeylessProxy, ["--fresh"], 4),
        pytest.param(DeafProxy, [], 6, marks=pytest.mark.tier("ci")),
        (DeafProxy, [], 1),
        (OwnIdProxy, [], 4),
    ],
)
def test_a_timeout(cluster, start_proxy, proxy_class, flags, grace):
    cluster.start_node(*flags, **start_proxy(cluster, proxy_class))
    cluster.add(
        "export", "query_once_under_lock", run_timeout_seconds=4, kill_grace_seconds=grace, **ONCE
    )
    run = cluster.wait_for_run("export", state="failed")
    assert run["reason"] == "timeout"
    assert_result(cluster, run, is_cancelled=proxy_class is OwnIdProxy)


@pytest.mark.parametrize("proxy_class", [KeylessProxy, DeafProxy, OwnIdProxy])
def test_a_forced_stop_of_a_thread(cluster, start_proxy, proxy_class):
    node = cluster.start_node("--processes=1", "--threads=4", **start_proxy(cluster, proxy_class))
    words = ["cancel", str(start_statement(cluster, kill_grace_seconds=1)["id"]), "--reason", "x"]
    ctl(cluster, *words)
    cluster.pass_seconds(2)
    ctl(cluster, *words, "--force")
    run = cluster.wait_for_run("export", state="cancelled")
    node.terminate()
    assert_result(cluster, run, is_cancelled=proxy_class is OwnIdProxy)


@pytest.mark.parametrize("proxy_class", [KEYLESS_IN_CI, OwnIdProxy])
def test_the_end_of_a_drain(make_cluster, start_proxy, proxy_class):
    cluster = make_cluster(config={"DRAIN_SECONDS": 1})
    node = cluster.start_node(**start_proxy(cluster, proxy_class))
    start_statement(cluster)
    node.terminate()
    run = cluster.wait_for_run("export", reason="shutdown")
    assert_result(cluster, run, is_cancelled=proxy_class is OwnIdProxy)


@pytest.mark.parametrize("proxy_class", [KEYLESS_IN_CI, DeafProxy, OwnIdProxy])
def test_a_timeout_on_celery(make_cluster, start_proxy, stack, proxy_class):
    broker = stack.enter_context(redis_server())
    env = {"DISTCRON_SYSTEM_BROKER": broker.url}
    cluster = make_cluster(config={"CELERY_QUEUES": [QUEUE]}, env=env)
    stack.enter_context(workers(cluster))("-c", "1", **start_proxy(cluster, proxy_class))
    cluster.start_node()
    options = {"queue": QUEUE, "run_timeout_seconds": 2, "kill_grace_seconds": 6, **ONCE}
    cluster.add("export", "query_once_under_lock", **options)
    run = cluster.wait_for_run("export", state="failed")
    assert_result(cluster, run, is_cancelled=proxy_class is OwnIdProxy)

    cluster.add("next", "fail", queue=QUEUE, **ONCE)
    assert REMEDY not in cluster.wait_for_run("next", state="failed")["error"]
