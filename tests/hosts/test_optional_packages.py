"""A project that uses Huey and Procrastinate, and has none of distcron's extras."""

import pytest

from tests.hosts.environments import Environment
from tests.hosts.surveys import broken_pages

OTHER_QUEUES = Environment("other-queues", ("huey", "procrastinate[django]", "psycopg[binary]"))
SETTINGS = """
    import os

    INSTALLED_APPS += ["huey.contrib.djhuey", "procrastinate.contrib.django"]
    HUEY = {"huey_class": "huey.SqliteHuey", "filename": "huey.db", "immediate": False}
    DISTCRON["CELERY_QUEUES"] = os.environ.get("CELERY_QUEUES", "").split()
"""
TASKS = """
    from pathlib import Path
    from huey.contrib.djhuey import task
    from procrastinate.contrib.django import app

    @task()
    def in_huey():
        Path("huey.done").touch()

    @app.task
    def in_procrastinate():
        Path("procrastinate.done").touch()
"""
JOBS = """
    from importlib.util import find_spec
    from distcron_app import job

    @job
    def enqueue():
        from shop import tasks

        tasks.in_huey()
        tasks.in_procrastinate.defer()
        return [name for name in ("celery", "yaml", "hiredis", "apprise") if find_spec(name)]
"""


@pytest.fixture(scope="module")
def host(make_module_host):
    files = {"shop/tasks.py": TASKS}
    host = make_module_host(
        OTHER_QUEUES, database="postgresql", redis=True, settings=SETTINGS, jobs=JOBS, files=files
    )
    host.create_schedules(enqueue="shop.enqueue")
    return host


def test_job_sends_tasks_to_huey_and_procrastinate(host):
    host.start_node("--processes=8")
    (run,) = host.wait_for_runs()
    assert (run["state"], run["result"]) == ("succeeded", [])

    host.spawn(host.python, "manage.py", "run_huey")
    host.spawn(host.python, "manage.py", "procrastinate", "worker")
    host.wait_for(lambda: len(list(host.path.glob("*.done"))) == 2, "both tasks")


def test_every_module_imports_and_every_page_loads(host):
    assert broken_pages(host) == []


def test_features_that_need_an_extra_name_it(host):
    celery = host.manage("runscheduler", check=False, env={"CELERY_QUEUES": "reports"})
    assert celery.returncode == 1
    assert "distcron[celery]" in celery.stderr

    host.write("schedules.yaml", "schedules: []")
    yaml = host.manage("schedulerctl", "import", "schedules.yaml", check=False)
    assert "PyYAML" in yaml.stderr or "distcron[yaml]" in yaml.stderr
    assert "Traceback" not in celery.stderr + yaml.stderr
