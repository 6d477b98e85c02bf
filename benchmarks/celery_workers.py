"""Benchmark no-op jobs on Celery workers, beside django-celery-results and a plain task.

    python -m benchmarks.celery_workers [--quick] [--rounds 3] [--tasks 4000]

The same worker command, with two prefork processes, drains a prefilled RabbitMQ queue of each kind
in turn. distcron has default settings. django-celery-results stores each start and outcome over
persistent connections, and the plain task stores nothing. The rate is taken over the middle of the
queue, and every run is checked once the queue is empty.
"""

import time
from collections.abc import Callable

from benchmarks.backlog import Backlog, Backlogs
from benchmarks.counting import executions
from benchmarks.figures import machine, ratio_target, zero_targets
from benchmarks.nodes import TIMEOUT_SECONDS, Nodes, cpu_seconds
from benchmarks.peers.queues import WORKERS, Figures
from benchmarks.peers.running import Peer
from benchmarks.reporting import progress, read_options, report, show
from benchmarks.servers import server_versions, until
from benchmarks.workloads import ERRORS, combine
from tests.services.rabbitmq import RabbitServer

MINIMUM_RATIO = 1.25
# Celery's default queue, which the benchmark settings list in CELERY_QUEUES.
QUEUE = "celery"
# The shares of the queue between which the rate is measured.
WINDOW = (0.15, 0.9)
_WORKER = ["-m", "celery", "--app", "benchmarks.celery_app", "worker", "--without-mingle"]
_WAITING = "SELECT count(*) FROM distcron_run WHERE state = 'claimed' AND node_id IS NULL"
_STORED = "SELECT count(*) FROM django_celery_results_taskresult WHERE status = 'SUCCESS'"


def main() -> None:
    options = read_options(__doc__, {"rounds": 3, "tasks": 4000}, {"rounds": 1, "tasks": 1500})
    environment = machine("celery", "django-celery-results", **server_versions())
    cases = {
        "celery-dispatch": dispatched_runs,
        "celery-results": recorded_tasks,
        "celery-plain": plain_tasks,
    }
    rounds: dict[str, list[Figures]] = {case: [] for case in cases}
    with RabbitServer() as broker, Nodes(1) as nodes:
        nodes.overrides = {"DISTCRON_BENCH_BROKER": broker.url}
        backlogs = Backlogs(nodes)
        for number in range(1, options.rounds + 1):
            for case, measure in cases.items():
                progress(f"Round {number} of {options.rounds}: {case}")
                rounds[case].append(measure(backlogs, options.tasks))
                show(f"round {number}", {case: rounds[case][-1]})
    ours, recorded, plain = ([figures["per_second"] for figures in rounds[case]] for case in cases)
    results = {case: combine(rounds[case]) for case in cases}
    what, peer = "no-op on Celery workers", "django-celery-results"
    targets = [
        ratio_target(peer, what, ours, recorded, MINIMUM_RATIO, unit="/s", at_least=True),
        ratio_target("a plain Celery task", what, ours, plain, None, unit="/s"),
        *zero_targets(**{name: int(results["celery-dispatch"][name]) for name in ERRORS}),
    ]
    report("celery_workers", options, environment, {"cases": results}, targets)


def dispatched_runs(backlogs: Backlogs, count: int) -> Figures:
    """Let a node publish ``count`` runs, and then execute them while the node keeps running."""
    nodes = backlogs.nodes
    backlogs.load(Backlog("celery", count, {"job": "benchmarks.count", "queue": QUEUE}))
    nodes.start()
    until(
        lambda: nodes.postgres.value(_WAITING) == count,
        TIMEOUT_SECONDS,
        "the runs to be published",
        pause_seconds=0.25,
    )
    figures = _drain(nodes, count, backlogs.executed, lambda: backlogs.succeeded() == count)
    nodes.drain()
    return figures | backlogs.verify()


def recorded_tasks(backlogs: Backlogs, count: int) -> Figures:
    """Like ``plain_tasks``, with django-celery-results on an empty table."""
    nodes, overrides = backlogs.nodes, backlogs.nodes.overrides
    nodes.overrides = {**overrides, "DJANGO_SETTINGS_MODULE": "benchmarks.peers.results_settings"}
    nodes.manage("migrate", "django_celery_results", "--verbosity", "0")
    figures = plain_tasks(backlogs, count)
    nodes.overrides = overrides
    if (stored := nodes.postgres.value(_STORED)) != count:
        raise SystemExit(f"django-celery-results stored {stored} of {count} outcomes.")
    return figures


def plain_tasks(backlogs: Backlogs, count: int) -> Figures:
    """Publish ``count`` plain tasks, and then execute them."""
    nodes = backlogs.nodes
    nodes.call("celery_app.enqueue", count, QUEUE)
    before = executions(nodes.trace)

    def executed() -> int:
        return executions(nodes.trace) - before

    return _drain(nodes, count, executed, lambda: executed() == count)


def _drain(
    nodes: Nodes, count: int, executed: Callable[[], int], has_ended: Callable[[], bool]
) -> Figures:
    """Run a worker until the queue is empty; return its rate and the CPU time per task."""
    peer = Peer(**nodes.environment)

    def read_at(share: float) -> tuple[int, float, dict[str, float]]:
        peer.until(lambda: executed() >= count * share, "the tasks")
        cpu = {"workers": cpu_seconds(peer.pid), "database": cpu_seconds(nodes.database.pid)}
        return executed(), time.perf_counter(), cpu

    with peer.running([*_WORKER, "--concurrency", str(WORKERS)]):
        (first, started, cpu_before), (last, ended, cpu) = map(read_at, WINDOW)
        peer.until(has_ended, "the last task")
        peer.stop()
    tasks = last - first
    return {
        "per_second": tasks / (ended - started),
        **{f"{name}_us": (cpu[name] - cpu_before[name]) / tasks * 1e6 for name in cpu},
    }


if __name__ == "__main__":
    main()
