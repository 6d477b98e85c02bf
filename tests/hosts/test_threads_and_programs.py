"""The connections of a job's threads, and the output of its programs, in each kind of worker."""

import pytest

from tests.hosts.databases import create_database, database_settings
from tests.hosts.environments import Environment

CELERY = Environment("celery-pools", ("celery[redis]", "gevent", "pymysql"), ("postgres",))
FILES = {
    "mysite/__init__.py": "from .celery import app",
    "mysite/celery.py": """
        import os
        from celery import Celery

        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")
        app = Celery("mysite")
        app.config_from_object("django.conf:settings", namespace="CELERY")
        app.autodiscover_tasks()
    """,
}
THREADS = """
import asyncio, threading
from concurrent.futures import ThreadPoolExecutor
from asgiref.sync import sync_to_async
from django.db import connections
from distcron_app import job

used = []

def query():
    for alias in connections:
        with connections[alias].cursor() as cursor:
            cursor.execute("SELECT 1")
        used.append(connections[alias])

def count_left_open():
    return {"used": len(used), "open": sum(each.connection is not None for each in used)}

@job
def threads():
    earlier = count_left_open()
    with ThreadPoolExecutor(1) as executor:
        executor.submit(query).result()
    thread = threading.Thread(target=query)
    thread.start()
    thread.join()
    return earlier

@job
async def own_loop():
    earlier = count_left_open()
    await asyncio.gather(asyncio.to_thread(query), sync_to_async(query, thread_sensitive=False)())
    with ThreadPoolExecutor(1) as executor:
        await asyncio.wrap_future(executor.submit(query))
    return earlier

@job(shared_loop=True)
async def shared_loop():
    return await own_loop()
"""
PROGRAMS = """
import subprocess
from distcron_app import job

@job
def wrapper(argv: list[str]):
    subprocess.run(argv)
"""


@pytest.fixture(scope="module")
def host(make_module_host, postgresql, mysql, redis):
    pooled = database_settings(create_database(postgresql))
    pooled["OPTIONS"] = {"pool": {"min_size": 1, "max_size": 3}}
    aliases = {"pooled": pooled, "mysql": database_settings(create_database(mysql))}
    settings = f"""
        import pymysql
        pymysql.install_as_MySQLdb()
        DATABASES |= {aliases}
        DISTCRON |= {{"PROCESSES": 8, "CELERY_QUEUES": ["prefork", "threads", "gevent"]}}
        CELERY_BROKER_URL = "{redis.url}"
    """
    host = make_module_host(
        CELERY, database="postgresql", settings=settings, jobs=THREADS, files=FILES
    )
    host.start_node()
    return host


def assert_released(host, key, job, **fields):
    host.create_schedules(**{key: {"job": f"shop.{job}", "kind": "manual", **fields}})
    for _ in range(2):
        host.manage("schedulerctl", "run", key, "--wait")
    first, second = (run["result"] for run in host.runs(key))
    assert second["used"] > first["used"]
    assert second["open"] == 0


@pytest.mark.parametrize("job", ["threads", "own_loop", "shared_loop"])
@pytest.mark.parametrize("timeout", [None, 600])
def test_node_releases_the_connections_of_finished_threads(host, job, timeout):
    assert_released(host, f"{job}-{timeout or 0}", job, run_timeout_seconds=timeout)


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_celery_worker_releases_the_connections_of_finished_threads(host, pool):
    worker = host.spawn("celery", "-A", "mysite", "worker", "-P", pool, "-Q", pool, "-c", "1")
    assert_released(host, f"celery-{pool}", "threads", queue=pool)
    if pool != "gevent":
        assert_released(host, f"celery-{pool}-async", "own_loop", queue=pool)
    worker.stop()


@pytest.mark.parametrize("job", ["distcron.shell_command", "shop.wrapper"])
def test_output_of_a_python_program_is_live_and_survives_a_timeout(make_host, job):
    host = make_host(CELERY, jobs=PROGRAMS, settings='DISTCRON["SHELL_COMMANDS"] = ["/bin/sh"]')
    del host.env["PYTHONUNBUFFERED"]
    host.write("stuck.py", "import signal; print('started'); signal.pause()")
    fields = {"job": job, "arguments": {"argv": ["/bin/sh", "-c", "python stuck.py"]}}
    host.create_schedules(live=fields, timed=fields | {"run_timeout_seconds": 5})
    host.start_node()

    (timed,) = host.wait_for_runs("timed")
    assert timed["reason"] == "timeout"
    assert timed["output"].startswith("started\n")
    host.wait_for(lambda: host.runs("live")[0]["output"] == "started\n")
    host.manage("schedulerctl", "cancel", str(host.runs("live")[0]["id"]), "--reason=stuck")
    assert host.wait_for_runs("live")[0]["output"].startswith("started\n")
