"""The start and the outcome of a Celery run, which are planned once for each connection."""

import contextlib
import json
import os

import pytest
from django.db import connection, connections, transaction
from django.test.utils import CaptureQueriesContext

from distcron_app import lifecycle
from distcron_app.clock import utc_now
from distcron_app.database.prepared import execute_prepared
from distcron_app.lifecycle.celery_dispatch import start_if_ready
from distcron_app.models import Run
from tests.factories import make_node, make_run, make_schedule
from tests.services import HOST
from tests.services.hosted import NoPrepareProxy
from tests.services.postgres import PostgresCluster, pgbouncer

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.databases("postgresql")]

PLANS = "SELECT generic_plans, custom_plans FROM pg_prepared_statements ORDER BY name"


@pytest.fixture(autouse=True)
def _new_session():
    connection.close()
    yield
    connection.close()


def query(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall() if cursor.description else None


def start_and_finish():
    run = make_run(schedule=make_schedule(), state="claimed", claimed_at=utc_now(), fencing_token=1)
    message = run.pk, run.owner_token, make_node().pk
    claim, _row = start_if_ready(*message, "new", [run.job], ["standard"])
    report = lifecycle.Finished(
        run.pk, claim.fencing_token, "new", "succeeded", utc_now(), result={"text": "100% '$1'"}
    )
    assert lifecycle.finish([report]).accepted == {run.pk}
    assert Run.objects.get(pk=run.pk).result == {"text": "100% '$1'"}


def test_each_statement_is_planned_once_and_leaves_no_setting_behind():
    for _ in range(3):
        start_and_finish()
    assert query(PLANS) == [(3, 0), (3, 0)]
    assert query("SHOW enable_seqscan") + query("SHOW plan_cache_mode") == [("on",), ("auto",)]


@pytest.mark.parametrize("reset", ["DEALLOCATE ALL", "DISCARD ALL", None])
def test_they_are_prepared_again_after_a_reset_or_on_a_new_connection(reset):
    start_and_finish()
    query(reset) if reset else connection.close()
    start_and_finish()
    start_and_finish()
    assert len(query(PLANS)) == 2


@pytest.mark.parametrize(
    ("migration", "undo"),
    [
        ("ADD COLUMN extra int", "DROP COLUMN extra"),
        ("ALTER COLUMN reason TYPE varchar(999)", "ALTER COLUMN reason TYPE varchar({length})"),
    ],
)
def test_they_work_across_a_migration(migration, undo):
    start_and_finish()
    query(f"ALTER TABLE distcron_run {migration}")
    try:
        start_and_finish()
        start_and_finish()
    finally:
        length = Run._meta.get_field("reason").max_length
        query(f"ALTER TABLE distcron_run {undo.format(length=length)}")


def test_a_reset_does_not_break_the_callers_transaction():
    start_and_finish()
    with transaction.atomic():
        query("DEALLOCATE ALL")
        start_and_finish()


def test_an_id_beyond_the_columns_range_matches_no_run():
    assert start_if_ready(2**70, "token", make_node().pk, "new", ["job"], ["standard"]) is None


def scans(plan):
    if "Relation Name" in plan and plan["Node Type"] != "ModifyTable":
        yield plan["Relation Name"], plan.get("Index Cond") or plan.get("Recheck Cond", "")
    for child in plan.get("Plans", ()):
        yield from scans(child)


@pytest.mark.tier("ci")
def test_a_plan_for_empty_tables_finds_every_row_by_its_key():
    with CaptureQueriesContext(connection) as statements:
        start_and_finish()
    query("TRUNCATE distcron_run, distcron_schedule, distcron_node CASCADE")
    query("VACUUM ANALYZE distcron_run, distcron_schedule, distcron_node, distcron_chainlink")
    found = []
    for sql in [each["sql"] for each in statements if "; EXECUTE " in each["sql"]]:
        settings, _, call = sql.partition("; EXECUTE ")
        with transaction.atomic():
            query(settings)
            ((plan,),) = query(f"EXPLAIN (FORMAT JSON) EXECUTE {call}")
        found += scans((json.loads(plan) if isinstance(plan, str) else plan)[0]["Plan"])
    # Otherwise later tests would plan for tables that were analyzed while they were empty.
    query("TRUNCATE distcron_run, distcron_schedule, distcron_node CASCADE")
    keys = {(table, condition.strip("(").split(" ")[0]) for table, condition in found}
    assert keys == {
        ("distcron_run", "id"),
        ("distcron_schedule", "id"),
        ("distcron_node", "id"),
        ("distcron_chainlink", "schedule_id"),
    }


@contextlib.contextmanager
def other_connection(**changes):
    other = connections.create_connection("default")
    other.settings_dict = {**other.settings_dict, **changes}
    with contextlib.closing(other):
        yield other


def add_one(other, number):
    with other.cursor() as cursor:
        execute_prepared(cursor, "SELECT %(n)s + 1", {"n": number})
        return cursor.fetchone()[0]


def test_server_side_binding_works():
    with other_connection(OPTIONS={"server_side_binding": True, "prepare_threshold": 0}) as other:
        assert [add_one(other, number) for number in range(3)] == [1, 2, 3]


def test_a_statement_that_cannot_be_prepared_is_executed_plainly():
    with (
        NoPrepareProxy(int(connection.settings_dict["PORT"])) as proxy,
        other_connection(HOST=HOST, PORT=proxy.port, OPTIONS={"sslmode": "disable"}) as other,
    ):
        assert [add_one(other, number) for number in range(3)] == [1, 2, 3]
    assert proxy.refused == 1


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_another_process_that_shares_the_session_has_other_names():
    def prepare_in_child():
        reading, writing = os.pipe()
        if not (pid := os.fork()):
            try:
                with other_connection() as other, other.cursor() as cursor:
                    add_one(other, 1)
                    cursor.execute("SELECT name FROM pg_prepared_statements")
                    os.write(writing, cursor.fetchone()[0].encode())
            finally:
                os._exit(0)
        os.close(writing)
        os.waitpid(pid, 0)
        with open(reading) as pipe:
            return pipe.read()

    assert len({prepare_in_child(), prepare_in_child(), ""}) == 3


@pytest.mark.tier("ci")
def test_nothing_is_prepared_in_a_session_that_pgbouncer_shares():
    with (
        PostgresCluster() as server,
        pgbouncer(server.port, "default_pool_size = 1", pool_mode="transaction") as pooler,
        other_connection(HOST=HOST, PORT=pooler.port, NAME="distcron", USER="postgres") as other,
    ):
        assert [add_one(other, number) for number in range(3)] == [1, 2, 3]
        with other.cursor() as cursor:
            cursor.execute(PLANS)
            assert cursor.fetchall() == []
