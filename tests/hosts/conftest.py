"""Fixtures that create host projects and the private servers they use."""

from contextlib import ExitStack

import pytest

from tests.docs import example
from tests.hosts.databases import database_url
from tests.hosts.environments import STANDARD, Installer
from tests.hosts.project import Host
from tests.hosts.surveys import quorum_settings
from tests.hosts.with_server import JOBS, SERVERS, URLS
from tests.receivers import webhook_server
from tests.services import free_port
from tests.services.mysql import MariaServer, MySQLServer
from tests.services.postgres import postgres_cluster
from tests.services.redis import redis_server


@pytest.fixture(scope="session")
def installer(request, tmp_path_factory):
    directory = tmp_path_factory.getbasetemp()
    if hasattr(request.config, "workerinput"):
        directory = directory.parent
    return Installer(directory / "environments")


@pytest.fixture(scope="session")
def postgresql():
    with postgres_cluster("max_connections = 200") as server:
        yield server


@pytest.fixture(scope="session")
def mysql():
    with MySQLServer() as server:
        yield server


@pytest.fixture(scope="session")
def redis():
    with redis_server() as server:
        yield server


@pytest.fixture(scope="session")
def mariadb():
    with MariaServer() as server:
        yield server


def _host_factory(request, installer, tmp_path_factory):
    """Provide a function that creates and migrates a ``Host``.

    ``database`` is "sqlite", "postgresql", "mariadb", "mysql" or a URL, and so is ``separate``,
    a second database for distcron. ``redis=True`` selects Redis locks.
    Other options are passed to ``Host``.
    """

    def make(
        environment=STANDARD,
        *,
        database="sqlite",
        separate=None,
        redis=False,
        migrate=True,
        **options,
    ):
        host = Host(
            tmp_path_factory.mktemp("host"),
            installer.python(environment),
            database=database_url(request, database),
            **options,
        )
        stack.callback(host.close)
        if separate:
            host.use_separate_database(database_url(request, separate))
        if redis:
            host.add_settings(f'DISTCRON["REDIS_URL"] = "{request.getfixturevalue("redis").url}"')
        if migrate:
            if (host.path / "shop" / "models.py").exists():
                host.manage("makemigrations", "shop")
            host.manage("migrate")
            if separate:
                host.manage("migrate", "--database=scheduler")
        return host

    with ExitStack() as stack:
        yield make


make_host = pytest.fixture(_host_factory, name="make_host")
make_module_host = pytest.fixture(_host_factory, name="make_module_host", scope="module")


@pytest.fixture
def make_site(make_host):
    """Provide a function that creates a ``Host`` for the tests of ``runscheduler --with``."""

    def make(environment=SERVERS, **options):
        if "database" not in options:
            options["settings"] = example("docs/reference/databases.md", "settings.py, for SQLite")
        host = make_host(environment, jobs=JOBS, urls=URLS, **options)
        # Keeps the lock files and gunicorn's control socket apart from those of other tests.
        host.env.update(HOME=str(host.path), TMPDIR=str(host.path))
        return host

    return make


@pytest.fixture
def port():
    return free_port()


@pytest.fixture
def webhook():
    with webhook_server() as server:
        yield server


@pytest.fixture(scope="module")
def quorum():
    with quorum_settings() as settings:
        yield settings
