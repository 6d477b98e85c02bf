"""Real copies of a production database, with real nodes."""

import shutil
from urllib.parse import urlsplit

import pytest

from tests.hosts.databases import create_database, query
from tests.services.postgres import run_tool

SETTINGS = """
import os
DEBUG = "DEBUG" in os.environ
TASKS = {"default": {"BACKEND": "distcron_app.task_backend.Backend"}}
DISTCRON |= {"PROCESSES": 8, "ENVIRONMENT": os.environ.get("NAME", "production")}
"""
JOBS = """
from distcron_app import every, job

@job(schedule=every(1, "seconds", key="invoices"))
def invoices():
    open("invoiced", "w").close()
"""
TASKS = """
from django.tasks import task

@task
def charge(name):
    with open(name, "a") as file:
        file.write("x")
"""


def copy_database(host, request, kind):
    if kind == "sqlite":
        # The copy has the original's path, as it would on another host.
        shutil.move(host.path / "db.sqlite3", host.path / "original.sqlite3")
        shutil.copy(host.path / "original.sqlite3", host.path / "db.sqlite3")
        return
    dump, original = host.path / "dump", urlsplit(host.database).path[1:]
    run_tool("pg_dump", "--format=custom", f"--file={dump}", host.database)
    server = request.getfixturevalue(kind)
    host.database = create_database(server)
    run_tool("pg_restore", "--single-transaction", f"--dbname={host.database}", dump)
    host.add_settings(f'DATABASES["default"]["NAME"] = "{urlsplit(host.database).path[1:]}"')
    query(server.url, f"DROP DATABASE {original}")


@pytest.mark.parametrize(
    ("kind", "change"), [("sqlite", {"DEBUG": "1"}), ("postgresql", {"NAME": "staging"})]
)
def test_copied_work_waits_for_the_confirmation(make_host, request, webhook, kind, change):
    files = {"shop/tasks.py": TASKS}
    host = make_host(database=kind, settings=SETTINGS, jobs=JOBS, files=files)
    host.add_settings(f"""
        DISTCRON["NOTIFY_CHANNELS"] = {{"hook": {{"webhook": "{webhook.url}"}}}}
        DISTCRON["NOTIFY"] = ["hook"]
    """)
    production = host.start_node()
    host.wait_for((host.path / "invoiced").exists)
    assert production.stop() == 0
    host.shell("from shop.tasks import charge; charge.enqueue('copied')")
    (host.path / "invoiced").unlink()
    copy_database(host, request, kind)
    host.env.update(change)

    node = host.start_node()
    host.shell("from shop.tasks import charge; charge.enqueue('new')")
    host.wait_for((host.path / "new").exists)
    host.wait_for(lambda: b"origin_failed" in b"".join(webhook.bodies), "the alert")
    status = host.manage("schedulerctl", "status", check=False)
    assert status.returncode == 1
    assert "confirm-database" in status.stdout
    assert node.events("copied_work")
    assert node.stop() == 0
    host.manage("runscheduler", "--once")
    assert not (host.path / "copied").exists()
    assert not (host.path / "invoiced").exists()
    assert b"".join(webhook.bodies).count(b"origin_failed") == 1

    node = host.start_node()
    host.manage("schedulerctl", "confirm-database", "--yes")
    host.wait_for((host.path / "copied").exists)
    host.wait_for((host.path / "invoiced").exists)
    assert node.stop() == 0
    assert (host.path / "copied").read_text() == "x"
