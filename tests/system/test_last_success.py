"""``ctx.last_success_at`` in every place where a job can run."""

from datetime import datetime

from tests.services.redis import redis_server
from tests.system.celery_workers import QUEUE, settings_for, workers
from tests.system.cluster import next_second
from tests.system.conftest import MakeCluster
from tests.system.schedulerctl import ctl

WAYS = {
    "thread": ("last_success", {}),
    "process": ("last_success", {"isolation": "own"}),
    "transactional": ("last_success", {"delivery": "transactional"}),
    "async": ("await_last_success", {}),
    "loop": ("loop_last_success", {}),
    "celery": ("last_success", {"queue": QUEUE}),
}


def test_each_run_reads_the_scheduled_time_of_the_previous_success(make_cluster: MakeCluster):
    with redis_server() as broker:
        settings = settings_for(broker.url)
        settings["config"]["MANAGEMENT_COMMANDS"] = ["last_success"]
        cluster = make_cluster(**settings)
        with workers(cluster) as start_worker:
            start_worker()
            for key, (job, options) in WAYS.items():
                cluster.add(key, job, every=1, **options)
            cluster.add("command", "touch", every=1, first=next_second())
            ctl(cluster, "edit", "command", "--set", "job=manage.py last_success")
            cluster.start_node(LOOP_JOBS="1")
            for key in (*WAYS, "command"):
                cluster.wait_for_run(key, count=3, state="succeeded")

    for key in (*WAYS, "command"):
        runs = cluster.runs(key, state="succeeded")[:3]
        texts = [output(cluster, run) if key == "command" else run["result"] for run in runs]
        seen = [datetime.fromisoformat(text) if text else None for text in texts]
        assert seen == [None, runs[0]["scheduled_at"], runs[1]["scheduled_at"]], key


def output(cluster, run) -> str:
    query = "SELECT output FROM distcron_runoutput WHERE run_id = %s"
    return "".join(row["output"] for row in cluster.database.rows(query, [run["id"]])).strip()
