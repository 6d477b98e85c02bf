"""A pytest plugin that starts the session's Redis and database before the settings are read.

The servers are private, so sessions can run side by side. Their URLs are put in the environment,
which pytest-xdist workers and subprocesses inherit. A URL that is already there is used instead.
"""

import os
import tempfile

import pytest

from tests.services import NotInstalled
from tests.services.base import BUNDLED_ONLY
from tests.services.mysql import MariaServer, MySQLServer
from tests.services.postgres import PostgresCluster
from tests.services.redis import RedisServer
from tests.services.versions import RECORD, WrongVersion, check_version, recorded_versions
from tests.tiers import QUICK, selected_tiers


def postgres_without_compiler():
    """Compile no query, as on a node's connections, but keep ``jit = on`` for the tests of that."""
    return PostgresCluster("jit_above_cost = -1")


DATABASE_SERVERS = {
    "postgresql": postgres_without_compiler,
    "mariadb": MariaServer,
    "mysql": lambda: MySQLServer(os.environ.get("TEST_MYSQL_VERSION", "9")),
}
# --reuse-db needs a server that outlives the session.
STANDARD_URLS = {
    "postgresql": "postgres://postgres@127.0.0.1:5432/distcron",
    "mariadb": "mariadb://root@127.0.0.1:3306/distcron",
}


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config):
    options = early_config.known_args_namespace
    os.environ.setdefault(RECORD, os.path.join(tempfile.gettempdir(), "server-versions"))
    database = os.environ.get("TEST_DATABASE", "sqlite")
    if database in DATABASE_SERVERS:
        variable = f"TEST_{database.upper()}_URL"
        if options.reuse_db and database in STANDARD_URLS:
            os.environ.setdefault(variable, STANDARD_URLS[database])
        _provide(variable, DATABASE_SERVERS[database], early_config)
    elif database != "sqlite":
        choices = ", ".join(["sqlite", *DATABASE_SERVERS])
        raise pytest.UsageError(f"TEST_DATABASE must be one of {choices}, got {database!r}.")
    if selected_tiers(options) == {QUICK}:
        os.environ[BUNDLED_ONLY] = "1"
    _provide("TEST_REDIS_URL", RedisServer, early_config)


def pytest_terminal_summary(terminalreporter):
    if versions := recorded_versions():
        terminalreporter.write_line(f"Servers that ran: {', '.join(versions)}")


def _provide(variable, make_server, config):
    try:
        if variable not in os.environ:
            server = make_server()
            config.add_cleanup(server.close)
            server.start()
            os.environ[variable] = server.url
        elif make_server in (postgres_without_compiler, RedisServer):
            check_version(os.environ[variable])
    except NotInstalled as error:
        raise pytest.UsageError(f"{error} To use a running server, set {variable}.") from None
    except WrongVersion as error:
        raise pytest.UsageError(f"{error} Check PATH and {variable}.") from None
