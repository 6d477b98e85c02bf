"""Configuration shared by all tests. pyproject.toml loads further plugins from tests/."""

import gc
import os
import signal

import pytest
from django.db import connection, connections
from hypothesis import HealthCheck, settings

from distcron_app.database.connection import is_separate
from distcron_app.jobs import registry
from tests.code import Code
from tests.management.commands.flush import remember_initial_rows
from tests.separate_database import allow_both_databases
from tests.tiers import uses_database

# An example's duration depends mostly on the machine's load.
settings.register_profile(
    "tests", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("tests")
# Collecting and running the tests creates millions of objects that stay alive.
gc.set_threshold(50_000)


def pytest_configure() -> None:
    """Reset the signals that a background shell job ignores, so that subprocesses can stop."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)


def pytest_itemcollected(item):
    if is_separate() and uses_database(item):
        allow_both_databases(item)


def pytest_collection_finish():
    """Keep the garbage collector from walking the modules and the thousands of collected tests."""
    gc.collect()
    gc.freeze()


def pytest_xdist_auto_num_workers():
    """Use one worker more than there are cores, because some tests mostly wait."""
    if "PYTEST_XDIST_AUTO_NUM_WORKERS" in os.environ:
        return None
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return min((cores or 1) + 1, 8)


@pytest.fixture(autouse=True)
def _close_leftover_connections(request):
    """Give a test without database access no open connection, which it could not even check.

    Such tests normally run first, but an idle worker may take them over after others.
    """
    if "django_db_setup" not in request.fixturenames and not request.node.get_closest_marker(
        "django_db"
    ):
        for each in connections.all(initialized_only=True):
            if each.connection is not None and not each.in_atomic_block:
                each.close()


@pytest.fixture(scope="session")
def django_db_modify_db_settings(request, django_db_keepdb):
    """With --reuse-db, keep the SQLite file in pytest's cache instead of a temporary directory."""
    if django_db_keepdb and connection.vendor == "sqlite":
        directory = request.config.cache.mkdir("databases")
        connection.settings_dict["TEST"]["NAME"] = str(directory / "test.sqlite3")
    request.getfixturevalue("django_db_modify_db_settings_parallel_suffix")


@pytest.fixture(scope="session")
def django_db_setup(request, django_db_setup, django_db_blocker):
    """Remember the state to which each transactional test returns the database."""
    # Without such a test, pytest-django creates no database.
    if any(map(uses_database, request.session.items)):
        with django_db_blocker.unblock():
            remember_initial_rows()


@pytest.fixture
def code(monkeypatch: pytest.MonkeyPatch) -> Code:
    """Replace the project's schedules in code with those that the test defines."""
    return Code(monkeypatch)


@pytest.fixture
def use_tasks(own_registry, settings):
    """Make distcron the backend for ``tests.sample_tasks``; return a function to set policies."""

    def configure(policies=None, **entry):
        options = {"MODULES": ["tests.sample_tasks"], "POLICIES": policies or {}}
        backend = {"BACKEND": "distcron_app.task_backend.Backend", "QUEUES": [], "OPTIONS": options}
        settings.TASKS = {"default": backend | entry}

    configure()
    return configure


@pytest.fixture
def own_registry(monkeypatch):
    """Forget the jobs that the test registers."""
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))
