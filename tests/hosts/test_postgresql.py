"""Projects behind PgBouncer, with a small pool, with a lagging replica, and with partitions."""

import json
from contextlib import ExitStack
from urllib.parse import urlsplit

import psycopg
import pytest

from tests.hosts.databases import create_database, query
from tests.services.postgres import PostgresReplica, pgbouncer, postgres_cluster, run_tool

JOBS = """
    import pathlib
    from django.db import connection
    from distcron_app import current_context, job

    @job
    def timeout():
        with connection.cursor() as cursor:
            cursor.execute("SHOW statement_timeout")
            return cursor.fetchone()[0]

    @job
    def until_released():
        context, step = current_context(), 0
        while not pathlib.Path("released").exists():
            step += 1
            context.progress(0, str(step))
            context.wait(0.1)
            context.check()
"""
# Records the timeouts in force for heartbeats (autocommit) and changes of runs (transactions).
OBSERVER = """
    CREATE TABLE seen (source text, timeout text);
    CREATE FUNCTION observe() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO seen VALUES (TG_TABLE_NAME, current_setting('statement_timeout'));
        RETURN NEW;
    END $$;
    CREATE TRIGGER observe AFTER UPDATE ON distcron_node FOR EACH ROW EXECUTE FUNCTION observe();
    CREATE TRIGGER observe AFTER UPDATE ON distcron_run FOR EACH ROW EXECUTE FUNCTION observe();
"""
POOL_SIZE = 4


@pytest.fixture(scope="module")
def primary():
    with postgres_cluster() as server:
        yield server


@pytest.fixture(scope="module")
def template(primary, make_module_host):
    make_module_host(database=primary.url)
    return "distcron"


@pytest.fixture
def host(primary, template, make_host, request):
    """A project with its own copy of a migrated database."""
    name = request.node.name[:40]
    query(primary.url, f"CREATE DATABASE {name} TEMPLATE {template}")
    url = urlsplit(primary.url)._replace(path=name).geturl()
    return make_host(database=url, jobs=JOBS, migrate=False)


def assert_only_the_node_has_timeouts(host):
    host.query(OBSERVER)
    host.create_schedules(**{f"job{number}": "shop.timeout" for number in range(6)})
    node = host.start_node("--processes=1", "--threads=2")
    assert [run["result"] for run in host.wait_for_runs(count=6)] == ["0"] * 6
    assert node.stop() == 0
    assert host.query("SELECT DISTINCT * FROM seen ORDER BY 1") == [
        {"source": "distcron_node", "timeout": "10s"},
        {"source": "distcron_run", "timeout": "10s"},
    ]


def test_no_setting_leaks_through_pgbouncer(primary, host):
    size = f"default_pool_size = {POOL_SIZE}"
    with pgbouncer(primary.port, size, pool_mode="transaction") as pooler, ExitStack() as stack:
        host.add_settings(
            f'DATABASES["default"].update(PORT={pooler.port}, DISABLE_SERVER_SIDE_CURSORS=True)'
        )
        assert_only_the_node_has_timeouts(host)
        assert (
            "database.indexes"
            in host.manage("schedulerctl", "doctor", "--json", check=False).stdout
        )
        locked = host.manage("locked", "--level=critical", "report", "--", "true", check=False)
        assert "PgBouncer" in locked.stderr

        # Each open transaction holds one server session, so this inspects the whole pool.
        for _session in range(POOL_SIZE):
            client = stack.enter_context(psycopg.connect(host.database, port=pooler.port))
            changed = client.execute("SELECT name FROM pg_settings WHERE source = 'session'")
            # PgBouncer itself sets these for each client.
            assert {name for (name,) in changed} <= {
                "TimeZone",
                "application_name",
                "client_encoding",
            }


def test_a_pool_of_one_connection_neither_leaks_nor_blocks_the_node(host):
    host.add_settings('DATABASES["default"]["OPTIONS"]["pool"] = {"min_size": 1, "max_size": 1}')
    assert_only_the_node_has_timeouts(host)


def test_every_statement_may_be_prepared(host):
    options = "server_side_binding=True, prepare_threshold=0"
    host.add_settings(f'DATABASES["default"]["OPTIONS"].update({options})')
    assert_only_the_node_has_timeouts(host)
    host.create_schedules(
        critical={"job": "shop.timeout", "lock_level": "critical"},
        atomic={"job": "shop.timeout", "delivery": "transactional"},
    )
    host.manage("runscheduler", "--once", "--processes=8")
    assert [host.runs(key)[0]["state"] for key in ("critical", "atomic")] == ["succeeded"] * 2


def test_a_lagging_replica_affects_neither_runs_nor_pages(primary, host):
    session = host.shell("""
        from django.contrib.auth.models import User
        from django.test import Client

        client = Client()
        client.force_login(User.objects.create_superuser("admin"))
        print(client.session.session_key)
    """)
    with PostgresReplica(primary, delay="1h") as replica:
        host.add_settings(f"""
            DATABASES["replica"] = {{**DATABASES["default"], "PORT": {replica.port}}}

            class Router:
                def db_for_read(self, model, **hints):
                    return "replica"

                def db_for_write(self, model, **hints):
                    return "default"

            DATABASE_ROUTERS = [Router()]
        """)
        host.create_schedules(long="shop.until_released")
        node = host.start_node("--processes=8")

        def has_been_checked():
            (run,) = host.runs("long")
            return run["finished_at"] or int(run["progress_message"] or 0) > 30

        host.wait_for(has_been_checked, "several of the node's checks for cancellation")
        host.write("released", "")
        assert [run["state"] for run in host.wait_for_runs("long")] == ["succeeded"]
        host.manage("schedulerctl", "run", "long", "--wait")

        seen = host.shell(f"""
            import json
            from django.contrib.auth.models import User
            from django.test import Client
            from distcron_app.models import ApiToken, Calendar, Schedule

            client = Client()
            client.cookies["sessionid"] = {session!r}
            form = dict(name="New", key="new", job="shop.timeout", arguments="{{}}", kind="cron",
                        cron="0 0 1 1 *", timezone="UTC", delivery="at_most_once",
                        calendar=Calendar.objects.create(name="Holidays").pk)
            page = client.get("/admin/distcron/schedule/add/")
            for inline in page.context_data["inline_admin_formsets"]:
                form |= {{field.html_name: 0 for field in inline.formset.management_form}}
            blank = page.context_data["adminform"].form
            defaults = {{field.html_name: field.value() for field in blank}}
            form = {{name: value for name, value in defaults.items() if value is not None}} | form
            response = client.post("/admin/distcron/schedule/add/", form)
            assert response.status_code == 302, response.context_data["errors"]
            client.post("/admin/distcron/apitoken/add/", dict(name="CI", user=1))
            paths = ["/cron/runs/2/", "/cron/schedules/2/", "/admin/distcron/schedule/2/change/"]
            print(json.dumps(dict(
                pages=[client.get(path).status_code for path in paths],
                tokens=ApiToken.objects.count(),
                on_replica=Schedule.objects.using("replica").count(),
                users_from=User.objects.get()._state.db,
            )))
        """)
        assert json.loads(seen) == {
            "pages": [200] * 3,
            "tokens": 1,
            "on_replica": 0,
            "users_from": "replica",
        }
        assert node.stop() == 0


def test_partitions_with_server_side_binding_survive_a_restore(primary, host):
    host.add_settings('DATABASES["default"]["OPTIONS"]["server_side_binding"] = True')
    host.manage("schedulerctl", "partitions", "enable", "--yes")
    host.create_schedules(queued="shop.timeout")

    dump = host.path / "distcron.dump"
    run_tool("pg_dump", "--format=custom", f"--file={dump}", host.database)
    host.database = create_database(primary)
    run_tool("pg_restore", "--single-transaction", f"--dbname={host.database}", dump)
    host.add_settings(f'DATABASES["default"]["NAME"] = "{urlsplit(host.database).path[1:]}"')

    node = host.start_node("--processes=8")
    host.wait_for_runs("queued")
    assert node.stop() == 0
    host.manage("schedulerctl", "partitions", "disable", "--yes")
    assert [run["state"] for run in host.runs()] == ["succeeded"]
