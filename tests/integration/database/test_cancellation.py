"""A cancellation counts as failed only if the statement keeps running."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import DatabaseError, connection, connections

from distcron_app.database import cancellation
from distcron_app.database.cancellation import may_have_left_statement
from tests.cost import hang_guard
from tests.integration.concurrency import count_running
from tests.services import HOST, free_port, wait_for
from tests.services.hosted import DeafProxy, KeylessProxy, OwnIdProxy
from tests.services.postgres import pgbouncer
from tests.services.proxy import TcpProxy

pytestmark = pytest.mark.django_db(transaction=True)
postgresql = pytest.mark.databases("postgresql")

AGED = {
    "postgresql": "SELECT 1 FROM pg_stat_activity WHERE query ~ 'AS unrelated$' "
    "AND state = 'active' AND datname = current_database()",
    "mysql": "SELECT 1 FROM information_schema.processlist WHERE info REGEXP 'AS unrelated$' "
    "AND time > 0 AND db = DATABASE()",
}


@pytest.fixture
def connect():
    """Return a function that opens a connection through a new proxy, for use in any thread."""

    def connect(proxy_class=TcpProxy):
        proxy = stack.enter_context(proxy_class(int(connection.settings_dict["PORT"])))
        other = connections.create_connection("default")
        other.settings_dict = other.settings_dict | {"HOST": HOST, "PORT": proxy.port}
        other.inc_thread_sharing()
        other.ensure_connection()
        if other.vendor == "postgresql":
            # psycopg's cancel() keeps the GIL, which the proxy's threads need to answer it.
            other.connection.cancel = other.connection.cancel_safe
        return stack.enter_context(contextlib.closing(other))

    with contextlib.ExitStack() as stack:
        stack.callback(cancellation.forget_left_statements)
        yield connect


@pytest.fixture
def unrelated(connect):
    """Another connection's long statement."""

    def is_old():
        with connection.cursor() as cursor:
            cursor.execute(AGED[connection.vendor])
            return cursor.fetchone()

    other, call = connect(), "SLEEP" if connection.vendor == "mysql" else "pg_sleep"
    with ThreadPoolExecutor(1) as thread:
        thread.submit(other.cursor().execute, f"SELECT {call}(100) AS unrelated")
        wait_for(is_old)
        yield
        cancellation._cancel(other)


def sleep_then_ask(other):
    with contextlib.suppress(DatabaseError):
        other.cursor().execute("SELECT pg_sleep(100) AS napping")
    return may_have_left_statement()


@postgresql
@pytest.mark.parametrize(
    ("proxy_class", "is_left"),
    [(TcpProxy, False), (OwnIdProxy, False), (KeylessProxy, True), (DeafProxy, True)],
)
def test_each_thread_gets_the_final_result(connect, proxy_class, is_left):
    others = [connect(proxy_class) for _ in range(4)]
    with ThreadPoolExecutor(len(others)) as threads:
        answers = threads.map(sleep_then_ask, others)
        wait_for(lambda: count_running("AS napping$") == len(others))
        cancellation._cancel_and_confirm(others)
        assert may_have_left_statement() == is_left
        connection.cursor().execute(
            "SELECT pg_cancel_backend(pid) FROM pg_stat_activity "
            "WHERE query ~ 'AS napping$' AND datname = current_database()"
        )
        assert list(answers) == [is_left] * len(others)


@postgresql
@pytest.mark.parametrize("proxy_class", [TcpProxy, OwnIdProxy])
def test_a_copy_that_waits_for_the_job_is_not_running(connect, proxy_class, unrelated):
    other = connect(proxy_class)
    other.cursor().execute("CREATE TEMP TABLE numbers (n int)")
    other.connection.pgconn.exec_(b"COPY numbers FROM STDIN")
    cancellation._cancel_and_confirm([other])
    assert not may_have_left_statement()


@postgresql
def test_a_full_pooler_does_not_block_the_check():
    port = int(connection.settings_dict["PORT"])
    with pgbouncer(port, "default_pool_size = 1", pool_mode="session") as pooler:
        other = connections.create_connection("default")
        other.settings_dict = other.settings_dict | {"HOST": HOST, "PORT": pooler.port}
        with contextlib.closing(other), hang_guard():
            other.cursor().execute("CREATE TEMP TABLE numbers (n int)")
            other.connection.pgconn.exec_(b"COPY numbers FROM STDIN")
            cancellation._cancel_and_confirm([other])
    is_left = may_have_left_statement()
    cancellation.forget_left_statements()
    assert is_left


@pytest.mark.databases("mysql")
def test_a_session_that_has_ended_has_no_statement(connect, unrelated):
    other = connect()
    session = other.connection.thread_id()
    with connection.cursor() as cursor:
        cursor.execute("KILL %s", [session])
        sql = "SELECT 1 FROM information_schema.processlist WHERE id = %s"
        wait_for(lambda: not cursor.execute(sql, [session]))
    cancellation._cancel_and_confirm([other])
    assert not may_have_left_statement()


@pytest.mark.databases("mysql")
@pytest.mark.parametrize("is_busy", [False, True])
def test_a_refused_second_connection_matters_only_during_a_statement(connect, is_busy):
    other = connect()
    port = other.settings_dict["PORT"]
    with ThreadPoolExecutor(1) as thread:
        if is_busy:
            thread.submit(other.cursor().execute, "SELECT SLEEP(100) AS napping")
            wait_for(lambda: count_running("AS napping$"))
        other.settings_dict["PORT"] = free_port()
        cancellation._cancel_and_confirm([other])
        is_left = may_have_left_statement()
        other.settings_dict["PORT"] = port
        cancellation._cancel(other)
    assert is_left == is_busy
