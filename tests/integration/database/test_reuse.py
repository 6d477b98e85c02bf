"""Runs share database connections, but not session state."""

import contextlib
import copy
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import DatabaseError, connection, connections, transaction
from django.db.backends.signals import connection_created
from django.db.utils import ConnectionHandler

from distcron_app.clock import Clock
from distcron_app.database.reuse import hooks
from distcron_app.jobs.context import use_context
from distcron_app.runtime import private_apis
from distcron_app.workers.attempts import connections as job_connections
from distcron_app.workers.fork_safety import forking
from tests.services import HOST, wait_for
from tests.services.hosted import KeylessProxy, OwnIdProxy
from tests.services.postgres import PostgresCluster, pgbouncer
from tests.unit.jobs.registered_jobs import assignment

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]
postgresql = pytest.mark.databases("postgresql")
mysql = pytest.mark.databases("mysql")
sqlite = pytest.mark.databases("sqlite")
servers = pytest.mark.databases("postgresql", "mysql")


class StoppedClock(Clock):
    seconds = 0.0

    def monotonic(self):
        return self.seconds

    def wait(self, event, seconds):
        return event.wait(0.01)


class Worker:
    """The connections of a worker process, separate from those of the test."""

    def __init__(self, connections, idle_seconds):
        self.connections = connections
        self.clock = StoppedClock()
        self.idle = job_connections.reuse_connections(self.clock, idle_seconds)

    @contextlib.contextmanager
    def run(self, alias="default"):
        outer = job_connections.prepare_connections()
        try:
            yield self.connections[alias]
        finally:
            job_connections.clean_up_connections(outer)

    def query(self, *statements):
        with self.run() as db:
            return [query(db, sql) for sql in statements][-1]

    def session(self, alias="default"):
        with self.run(alias) as db:
            assert query(db, "SELECT 1") == 1
            return db.connection

    def stop(self):
        self.idle.close()
        for db in self.connections.all():
            db.close()
            if db.vendor == "postgresql":
                db.close_pool()
        for thread in threading.enumerate():
            if thread.name == "connections" or thread.name.startswith("reuse-pool"):
                thread.join()


@pytest.fixture
def start(monkeypatch):
    def start(idle_seconds=10, options=None, **overrides):
        database = copy.deepcopy(connection.settings_dict) | {"CONN_MAX_AGE": 0} | overrides
        # The test's own transaction holds SQLite's write lock.
        database["OPTIONS"].pop("transaction_mode", None)
        database["OPTIONS"] |= options or {}
        handler = ConnectionHandler({"default": database, "other": dict(database)})
        monkeypatch.setattr(job_connections, "connections", handler)
        monkeypatch.setattr(hooks, "connections", handler)
        worker = Worker(handler, idle_seconds)
        stack.callback(worker.stop)
        return worker

    with contextlib.ExitStack() as stack:
        yield start


POOL = {"pool": {"min_size": 1, "max_size": 1, "name": "reuse-pool"}}


def query(db, sql):
    with db.cursor() as cursor:
        cursor.execute(sql)
        row = cursor.fetchone() if cursor.description else None
    return row and row[0]


def is_closed(raw):
    try:
        raw.cursor().execute("SELECT 1")
    except Exception:
        return True
    return False


@pytest.mark.parametrize("max_age", [0, 60, None])
def test_runs_share_one_connection_per_alias_across_threads(start, max_age):
    worker = start(CONN_MAX_AGE=max_age)
    first, other = worker.session(), worker.session("other")
    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(worker.session).result() is first
    assert worker.session("other") is other is not first


def test_session_is_not_reused_if_its_driver_lacks_a_private_api(start, monkeypatch, caplog):
    private_apis.warn_missing.cache_clear()
    kind = hooks._session_class(connections["default"])
    monkeypatch.setattr(kind, "private_attributes", (*kind.private_attributes, "_removed"))
    worker = start()
    assert worker.session() is not worker.session()
    assert caplog.text.count("private_api_missing") == 1


@postgresql
def test_pooled_session_is_replaced_if_it_cannot_be_configured(start, monkeypatch, caplog):
    private_apis.warn_missing.cache_clear()
    backend = type(connections["default"])
    worker = start(options=POOL)
    with monkeypatch.context() as patch, worker.run() as db:
        query(db, "SET application_name = 'left over'")
        raw = db.connection
        patch.delattr(backend, "_configure_connection")
    assert raw.closed
    assert "_configure_connection" in caplog.text


def test_concurrent_runs_have_their_own_connections(start):
    worker = start()
    worker.session()
    with worker.run() as db, ThreadPoolExecutor(1) as thread:
        db.ensure_connection()
        assert thread.submit(worker.session).result() is not db.connection


@pytest.mark.parametrize(("max_age", "is_kept"), [(0, False), (None, True)])
def test_without_reuse_conn_max_age_applies(start, max_age, is_kept):
    worker = start(idle_seconds=0, CONN_MAX_AGE=max_age)
    assert (worker.session() is worker.session()) is is_kept


@postgresql
def test_idle_connection_is_closed(start):
    worker = start()
    raw = worker.session()
    worker.clock.seconds = 11
    wait_for(lambda: raw.closed)


def test_old_connection_is_closed_after_its_run(start):
    worker = start()
    raw = worker.session()
    with worker.run() as db:
        db.ensure_connection()
        worker.clock.seconds = 61
    assert is_closed(raw)


POSTGRESQL_STATE = {
    "SET search_path = pg_catalog": "SHOW search_path",
    "SET TIME ZONE 'Asia/Tokyo'": "SHOW timezone",
    "DO $$ BEGIN PERFORM set_config('work_mem', '77MB', false); END $$": "SHOW work_mem",
    "SET ROLE pg_read_all_stats": "SELECT current_user",
    "SET SESSION AUTHORIZATION pg_monitor": "SELECT session_user",
    "SET default_transaction_read_only = on": "SHOW transaction_read_only",
    "CREATE TEMP TABLE leftover (n int)": "SELECT to_regclass('leftover')::text",
    "LISTEN news": "SELECT count(*) FROM pg_listening_channels()",
    "PREPARE one AS SELECT 1": "SELECT count(*) FROM pg_prepared_statements WHERE from_sql",
    "DECLARE c CURSOR WITH HOLD FOR SELECT 1": "SELECT count(*) FROM pg_cursors WHERE name = 'c'",
}
MYSQL_STATE = {
    "SET @tenant = 7": "SELECT @tenant",
    "SET foreign_key_checks = 0": "SELECT @@foreign_key_checks",
    "SET sql_mode = 'ANSI'": "SELECT @@sql_mode",
    "SET NAMES latin1": "SELECT @@character_set_client",
    "SET autocommit = 0": "SELECT @@autocommit",
    "USE information_schema": "SELECT DATABASE()",
}


def assert_undone(worker, change, probe):
    initial = worker.query(probe)
    assert worker.query(change, probe) != initial, change
    assert worker.query(probe) == initial, change


@postgresql
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"assume_role": "pg_monitor", "options": "-c work_mem=5MB", "isolation_level": 4},
        {"server_side_binding": True, "prepare_threshold": 0},
        POOL,
    ],
    ids=["default", "configured", "psycopg3-prepared", "psycopg3-pool"],
)
def test_postgresql_session_is_reset(start, options):
    worker = start(options=options)
    raw = worker.session()
    for change, probe in POSTGRESQL_STATE.items():
        assert_undone(worker, change, probe)
    assert worker.session() is raw
    if "assume_role" in options:
        assert worker.query("SELECT current_user") == "pg_monitor"


TENANT = "SELECT current_setting('app.tenant', true)"
ASSIGNMENTS = [
    ("SELECT set_config('app.tenant', '7', false)", None),
    ("SELECT pg_catalog.SET_CONFIG(%s, %s, true)", ["app.tenant", "7"]),
    ("SELECT set_config('app' || '.tenant', '7', false)", None),
    ("SET app.tenant = %s", [7]),
    ("BEGIN; set local App.Tenant to 7; ROLLBACK", None),
    ('SET SESSION /* why */ "app"."tenant" = 7', None),
    ('SET "app.tenant" = 7', None),
    ("RESET app.tenant", None),
    (b"SET app.tenant = 7", None),
    ("DO $$ BEGIN EXECUTE format('SET %I = 7', 'app.tenant'); END $$", None),
    ("DO $$ BEGIN EXECUTE 'SET app.' || 'tenant = 7'; END $$", None),
]


@postgresql
@pytest.mark.parametrize("options", [{}, POOL], ids=["direct", "pool"])
def test_custom_setting_is_null_in_the_next_run(start, options):
    worker = start(options=options)
    for sql, params in ASSIGNMENTS:
        with worker.run() as db, db.cursor() as cursor:
            cursor.execute(sql, params)
            assert query(db, TENANT) is not None, sql
        assert worker.query(TENANT) is None, sql


@postgresql
def test_custom_setting_is_noticed_however_it_is_sent(start):
    def through_a_wrapper(db):
        def prefix(execute, sql, *rest):
            return execute(f"SET app.tenant = 7; {sql}", *rest)

        with db.execute_wrapper(prefix):
            query(db, "SELECT 1")

    worker = start()
    for assign in (
        through_a_wrapper,
        lambda db: db.connection.cursor().execute("SET app.tenant = 7"),
        lambda db: db.cursor().callproc("set_config", ["app.tenant", "7", False]),
        lambda db: db.cursor().executemany("SELECT set_config(%s, '7', false)", [["app.tenant"]]),
    ):
        with worker.run() as db:
            db.ensure_connection()
            assign(db)
            assert query(db, TENANT) == "7"
        assert worker.query(TENANT) is None


@pytest.fixture
def define(start):
    """Run SQL that creates objects in the schema ``reuse``, which all sessions can see."""
    worker = start(idle_seconds=0)
    db = worker.connections["default"]
    query(db, "CREATE SCHEMA reuse")
    yield lambda sql: query(db, sql)
    query(db, "DROP SCHEMA reuse CASCADE")


@postgresql
@pytest.mark.parametrize(
    "body",
    [
        "LANGUAGE plpgsql AS $$ BEGIN SET LOCAL app.tenant = 7; RETURN ''; END $$",
        "LANGUAGE sql RETURN set_config('app.tenant', '7', false)",
        "LANGUAGE sql SET app.tenant = 7 AS $$ SELECT '' $$",
    ],
)
def test_custom_setting_from_a_trigger_is_null_in_the_next_run(start, define, body):
    worker = start()
    first = worker.session()
    define(f"""
        CREATE FUNCTION reuse.enter() RETURNS text {body};
        CREATE FUNCTION reuse.fire() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN PERFORM reuse.enter(); RETURN NULL; END $$;
        CREATE TABLE reuse.orders (n int);
        CREATE TRIGGER fire AFTER INSERT ON reuse.orders EXECUTE FUNCTION reuse.fire()
    """)
    worker.clock.seconds = 1
    assert worker.session() is worker.session() is first
    assert worker.query("INSERT INTO reuse.orders VALUES (1)", TENANT) is not None
    assert worker.query(TENANT) is None


@postgresql
def test_custom_setting_that_a_function_names_at_run_time_is_null_in_the_next_run(start, define):
    define("CREATE FUNCTION reuse.put(name text) RETURNS text RETURN set_config(name, '7', false)")
    worker = start()
    assert worker.query("SELECT reuse.put('app.tenant')", TENANT) == "7"
    assert worker.query(TENANT) is None


@postgresql
def test_statements_without_a_custom_setting_keep_the_connection(start, define):
    define("""
        CREATE TABLE reuse.asset_config (n int, "offset" int);
        CREATE FUNCTION reuse.clear(name text) RETURNS void LANGUAGE plpgsql SET work_mem = '5MB'
            AS $$ BEGIN EXECUTE format('UPDATE reuse.asset_config SET %I = 0', name); END $$
    """)
    worker = start()
    first = worker.session()
    worker.query(
        'UPDATE reuse.asset_config AS t SET "n" = "t"."offset" + 1.5',
        "SELECT reuse.clear('n')",
        "SELECT set_config('lock_timeout', '1.5s', false)",
        "SET SESSION statement_timeout = '1.5s'",
        "SET search_path = 'reuse', public",
        "SET TIME ZONE 'UTC'",
        TENANT,
    )
    assert worker.session() is first


@mysql
def test_mysql_session_is_reset(start):
    worker = start(options={"init_command": "SET @project = 1", "isolation_level": "serializable"})
    raw = worker.session()
    for change, probe in MYSQL_STATE.items():
        assert_undone(worker, change, probe)
    worker.query("LOCK TABLES distcron_run READ")
    worker.query("SELECT count(*) FROM distcron_node")  # an error while another table is locked
    isolation = "tx_isolation" if connection.mysql_is_mariadb else "transaction_isolation"
    assert worker.query(f"SELECT CONCAT(@project, @@{isolation})") == "1SERIALIZABLE"
    assert worker.session() is raw


@sqlite
def test_changed_sqlite_connection_is_replaced(start):
    worker = start()
    assert_undone(worker, "PRAGMA foreign_keys = OFF", "PRAGMA foreign_keys")
    for _run in range(2):
        worker.query("ATTACH ':memory:' AS extra")


def test_temporary_table_is_dropped(start):
    worker = start(CONN_MAX_AGE=None)
    worker.query("CREATE TEMPORARY TABLE leftover (n int)")
    with pytest.raises(DatabaseError):
        worker.query("SELECT * FROM leftover")


@servers
def test_advisory_lock_is_released_when_the_run_ends(start):
    if connection.vendor == "postgresql":
        lock, is_free = "SELECT pg_advisory_lock(25)", "SELECT pg_try_advisory_xact_lock(25)"
    else:
        lock, is_free = "SELECT GET_LOCK(DATABASE(), 0)", "SELECT IS_FREE_LOCK(DATABASE())"
    with start().run() as db:
        db.ensure_connection()
        db.connection.cursor().execute(lock)
        assert not query(connection, is_free)
    assert query(connection, is_free)


@servers
@pytest.mark.parametrize("how", ["statement", "autocommit", "atomic"])
def test_open_transaction_is_rolled_back(start, monkeypatch, how):
    worker, called = start(), []
    with worker.run() as db, monkeypatch.context() as patch:
        patch.setattr(transaction, "connections", worker.connections)
        if how == "statement":
            query(db, "BEGIN")
        elif how == "autocommit":
            db.set_autocommit(False)
        else:
            transaction.atomic().__enter__()
            db.on_commit(lambda: called.append(True))
        query(db, "INSERT INTO auth_group (name) VALUES ('leftover')")
    with worker.run() as db:
        assert query(db, "SELECT count(*) FROM auth_group WHERE name = 'leftover'") == 0
        assert (db.get_autocommit(), db.run_on_commit, called) == (True, [], [])


@pytest.mark.parametrize(
    "options",
    [pytest.param({}, marks=servers), pytest.param(POOL, marks=postgresql, id="psycopg3-pool")],
)
def test_connection_killed_between_runs_is_replaced(start, options):
    worker = start(options=options)
    raw = worker.session()
    if connection.vendor == "postgresql":
        assert query(connection, f"SELECT pg_terminate_backend({raw.info.backend_pid}, 30000)")
    else:
        query(connection, f"KILL {raw.thread_id()}")
    assert worker.session() is not raw


@servers
def test_silent_server_does_not_block_the_end_of_a_run(start):
    worker = start()
    client, server = socket.socketpair()
    server.settimeout(30)

    def ignore_request():
        server.recv(1)
        worker.clock.seconds = 5

    with client, server, ThreadPoolExecutor(1) as thread, worker.run() as db:
        db.ensure_connection()
        raw, descriptor = db.connection, hooks.hooks_of(db)._session.fileno()
        client.setblocking(os.get_blocking(descriptor))
        os.dup2(client.fileno(), descriptor, inheritable=False)
        thread.submit(ignore_request)
    assert worker.session() is not raw


@postgresql
def test_receivers_set_up_each_run(start):
    def set_up(connection, **kwargs):
        query(connection, "SET work_mem = '9MB'")

    worker = start()
    connection_created.connect(set_up)
    try:
        worker.query("SET work_mem = '77MB'")
        assert worker.query("SHOW work_mem") == "9MB"
    finally:
        connection_created.disconnect(set_up)


def test_execute_wrappers_and_query_log_are_cleared(start, settings):
    settings.DEBUG = True
    worker = start()
    raw = worker.session()
    with worker.run() as db:
        assert db.queries == []
        db.execute_wrappers.append(lambda *args: 1 / 0)
    assert worker.session() is raw


@postgresql
def test_leftover_cursor_cannot_break_the_next_run(start):
    worker = start()
    with worker.run() as db:
        leftover = db.chunked_cursor()
        leftover.execute("SELECT 1")
    with worker.run() as db:
        db.set_autocommit(False)
        query(db, "SELECT 1")
        leftover.close()
        assert query(db, "SELECT 1") == 1


@postgresql
def test_psycopg3_adapters_and_handlers_are_not_inherited(start):
    from psycopg.types.string import TextLoader

    worker, notices = start(), []
    with worker.run() as db:
        db.ensure_connection()
        db.connection.adapters.register_loader("int4", TextLoader)
    with worker.run() as db:
        assert query(db, "SELECT 1") == 1
        db.connection.add_notice_handler(notices.append)
    worker.query("DO $$ BEGIN RAISE NOTICE 'hello'; END $$")
    assert notices == []


@postgresql
def test_psycopg3_connection_with_an_unfinished_stream_is_closed(start):
    with start().run() as db:
        rows = db.cursor().stream("SELECT generate_series(1, 3)")
        raw = db.connection
        next(rows)
    assert raw.closed


@postgresql
def test_changed_settings_get_a_new_connection(start):
    worker = start()
    raw = worker.session()
    worker.connections["default"].settings_dict["NAME"] = "postgres"
    assert worker.query("SELECT current_database()") == "postgres"
    assert raw.closed


def use_backend(monkeypatch, worker, **attributes):
    base = type(worker.connections["other"])
    backend = type("DatabaseWrapper", (base,), attributes)
    monkeypatch.setattr(f"{base.__module__}.DatabaseWrapper", backend)


def test_state_of_a_derived_backend_is_not_inherited(start, monkeypatch):
    worker = start()
    use_backend(monkeypatch, worker, tenant="public")
    raw = worker.session()
    with worker.run() as db:
        db.tenant = "acme"
    with worker.run() as db:
        assert db.tenant == "public"
    assert worker.session() is raw


def test_connection_of_an_unknown_database_is_closed(start, monkeypatch):
    worker = start(CONN_MAX_AGE=None)
    use_backend(monkeypatch, worker, vendor="unknown")
    assert is_closed(worker.session())


@postgresql
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_forked_child_does_not_inherit_an_idle_connection(start):
    worker = start()
    raw = worker.session()
    if (pid := os.fork()) == 0:
        try:
            os._exit(not raw.closed)
        finally:
            os._exit(2)
    assert os.waitpid(pid, 0)[1] == 0
    assert raw.closed


@postgresql
@pytest.mark.tier("ci")
def test_shared_session_behind_pgbouncer_is_not_reset(start):
    with (
        PostgresCluster() as server,
        pgbouncer(server.port, "default_pool_size = 1", pool_mode="transaction") as pooler,
    ):
        worker = start(HOST=HOST, PORT=pooler.port, NAME="distcron", USER="postgres")
        worker.query("SET work_mem = '77MB'")
        assert worker.session().closed
        assert worker.query("SHOW work_mem") == "77MB"


@postgresql
@pytest.mark.parametrize("options", [{}, POOL], ids=["default", "psycopg3-pool"])
@pytest.mark.parametrize("proxy_class", [OwnIdProxy, KeylessProxy])
def test_no_state_is_inherited_behind_a_proxy_that_keeps_sessions(
    start, caplog, proxy_class, options
):
    custom = {"SET app.tenant = '7'": "SELECT current_setting('app.tenant', true)"}
    own_locks = (
        "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
    )
    changes = POSTGRESQL_STATE | custom | {"SELECT pg_advisory_lock(random()::int)": own_locks}
    with proxy_class(int(connection.settings_dict["PORT"])) as proxy:
        worker = start(options={**options, "sslmode": "disable"}, HOST=HOST, PORT=proxy.port)
        for change, probe in changes.items():
            assert_undone(worker, change, probe)
        worker.stop()
    assert [record for record in caplog.records if record.levelname == "WARNING"] == []


@postgresql
@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("mode", "size", "is_kept"),
    [("transaction", 5, True), ("session", 5, False), ("session", 1, False)],
)
def test_djangos_pool_keeps_its_connection_only_if_sessions_are_shared(start, mode, size, is_kept):
    port = int(connection.settings_dict["PORT"])
    with pgbouncer(port, f"default_pool_size = {size}", pool_mode=mode) as pooler:
        worker = start(options=POOL, HOST=HOST, PORT=pooler.port)
        assert (worker.session() is worker.session()) == is_kept
        assert_undone(worker, "SET TIME ZONE 'Asia/Tokyo'", "SHOW timezone")
        worker.stop()


@postgresql
@pytest.mark.tier("ci")
def test_a_pooler_without_a_process_id_may_pin_a_session_so_the_connection_is_closed(start):
    with (
        pgbouncer(int(connection.settings_dict["PORT"]), pool_mode="transaction") as pooler,
        KeylessProxy(pooler.port) as proxy,
    ):
        worker = start(options=POOL, HOST=HOST, PORT=proxy.port)
        assert worker.session().closed
        worker.stop()


def connect_in_job(worker, alias="default"):
    with use_context(assignment("any", {}).context()):
        db = worker.connections[alias]
        db.ensure_connection()
    return db


def in_finished_thread(function, *args):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *args).result()


@pytest.mark.parametrize("max_age", [0, None])
def test_finished_thread_is_disconnected_from_every_alias_by_the_end_of_its_run(start, max_age):
    worker = start(idle_seconds=0, CONN_MAX_AGE=max_age)
    with worker.run():
        raws = in_finished_thread(
            lambda: [connect_in_job(worker, alias).connection for alias in worker.connections]
        )
    assert [is_closed(raw) for raw in raws] == [True, True]


@postgresql
@pytest.mark.parametrize("idle_seconds", [0, 10])
def test_finished_thread_is_rolled_back_and_returns_its_connection_to_the_pool(start, idle_seconds):
    worker = start(idle_seconds, options=POOL)

    def leave_transaction():
        db = connect_in_job(worker)
        db.set_autocommit(False)
        query(db, "CREATE TEMP TABLE unfinished (id int)")

    with worker.run():
        in_finished_thread(leave_transaction)
    assert worker.query("SELECT to_regclass('unfinished')") is None


def test_finished_threads_do_not_accumulate_connections_during_a_run(start):
    worker = start(idle_seconds=0)
    with worker.run():
        opened = [in_finished_thread(connect_in_job, worker) for _ in range(3)]
        assert [db.connection for db in opened[:2]] == [None, None]


def test_cursor_from_a_finished_thread_can_be_read_until_the_job_ends(start):
    worker, context = start(), assignment("any", {}).context()

    def open_cursor():
        with use_context(context):
            cursor = worker.connections["default"].chunked_cursor()
        cursor.execute("SELECT 7")
        return cursor

    with worker.run(), context.in_job():
        cursor = in_finished_thread(open_cursor)
        in_finished_thread(connect_in_job, worker)
        with cursor:
            assert cursor.fetchone() == (7,)
    wait_for(lambda: cursor.db.connection is None, what="the connection to close")


def test_thread_that_outlives_its_run_keeps_its_connection_until_it_ends(start):
    worker = start()
    with ThreadPoolExecutor(1) as thread:
        with worker.run():
            db = thread.submit(connect_in_job, worker).result()
            raw = db.connection
        assert worker.session() is not raw
        assert not is_closed(raw)
    wait_for(lambda: db.connection is None, what="the idle worker to close the connection")


def test_connection_that_a_finished_thread_has_shared_stays_open(start):
    worker = start(idle_seconds=0)

    def hand_over():
        db = connect_in_job(worker)
        db.inc_thread_sharing()
        return db

    with worker.run():
        db = in_finished_thread(hand_over)
    with contextlib.closing(db):
        assert not is_closed(db.connection)


def test_connection_that_a_finished_thread_has_borrowed_stays_open(start):
    worker = start(idle_seconds=0, CONN_MAX_AGE=None)

    def borrow(db):
        worker.connections["default"] = db
        connect_in_job(worker)

    with worker.run() as db:
        db.inc_thread_sharing()
        in_finished_thread(borrow, db)
        db.dec_thread_sharing()
    assert not is_closed(db.connection)


@postgresql
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_forked_child_can_discard_its_connections_and_spares_those_of_threads(start, monkeypatch):
    worker = start(idle_seconds=0)
    monkeypatch.setattr(forking, "connections", worker.connections)
    with worker.run(), ThreadPoolExecutor(1) as thread:
        raw = thread.submit(connect_in_job, worker).result().connection
        if (pid := os.fork()) == 0:
            try:
                forking.detach_connections()
                del worker.connections["default"]
                connect_in_job(worker).close()
                os._exit(0)
            finally:
                os._exit(2)
        assert os.waitpid(pid, 0)[1] == 0
        assert not is_closed(raw)
