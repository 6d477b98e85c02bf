"""A project on real MySQL servers with the default sql_mode and collation."""

import json

import pytest

from tests.services.mysql import MYSQL_VERSIONS, MySQLServer

JOBS = """
    from django.db import connection
    from distcron_app import job

    @job
    def server():
        with connection.cursor() as cursor:
            cursor.execute("SELECT VERSION(), @@sql_mode")
            return list(cursor.fetchone())
"""
VISIT = """
    import io, json
    from django.contrib.auth.models import User
    from django.core.management import call_command
    from django.test import Client

    client = Client()
    client.force_login(User.objects.create_superuser("admin"))
    pages = "schedules schedules/1 runs runs/1 queue failures timeline calendar forecast nodes"
    paths = [f"/cron/{page}/" for page in f"{pages} locks health notifications audit".split()]
    paths += ["/cron/", "/cron/ready", "/admin/distcron/schedule/", "/admin/distcron/run/"]
    call_command("check", database=["default"], tags=["models"], fail_level="WARNING",
                 stdout=io.StringIO())
    for command in ("list", "show often", "tail", "failures", "nodes", "run often"):
        call_command("schedulerctl", *command.split(), stdout=io.StringIO())
    print(json.dumps({path: client.get(path).status_code for path in paths}))
"""


@pytest.fixture(params=MYSQL_VERSIONS)
def server(request):
    with MySQLServer(request.param) as server:
        yield server


def test_jobs_pages_commands_and_doctor_work(server, make_host):
    host = make_host(database=server.url, jobs=JOBS)
    host.create_schedules(
        often={"job": "shop.server", "kind": "interval", "interval_seconds": 1, "max_runs": 1},
        manual={"job": "shop.server", "concurrency_key": "Shop"},
    )
    node = host.start_node("--processes=8")
    for key in ("often", "manual"):
        (run,) = host.wait_for(lambda key=key: [r for r in host.runs(key) if r["result"]])
        version, sql_mode = run["result"]
        assert version.startswith(f"{server.version}.")
        assert "ONLY_FULL_GROUP_BY" in sql_mode

    statuses = json.loads(host.shell(VISIT))
    assert statuses == dict.fromkeys(statuses, 200)
    report = host.manage("schedulerctl", "doctor", "--json", check=False).stdout
    assert "database.indexes" in report
    assert ".readable" not in report
    assert node.events("database_error") == []

    # MySQL's drivers raise the same exception class for this as for a lost connection.
    # The column is one that an idle node reads.
    host.query("ALTER TABLE distcron_run RENAME COLUMN due_at TO renamed")
    # A lock timeout during the ALTER may be logged first.
    host.wait_for(
        lambda: any(e["cause"].startswith("SQL error: ") for e in node.events("database_error")),
        "the SQL error",
    )
    assert node.events("database_away") == []
    host.query("ALTER TABLE distcron_run RENAME COLUMN renamed TO due_at")
    assert node.stop() == 0
