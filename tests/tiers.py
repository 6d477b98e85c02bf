"""A pytest plugin that puts every test in one tier, and selects tests by tier.

A test belongs to the tier of its directory, unless ``@pytest.mark.tier(name)`` moves it.
The quick and ci tiers test every rule on at least one database. The matrix only repeats them.
Without arguments, pytest runs the quick tier. With paths, it runs all of their tests.
"""

import functools
import os
from dataclasses import dataclass
from pathlib import Path

import pytest
from django.test import TransactionTestCase

from distcron_app.database.connection import connection

TESTS = Path(__file__).parent
QUICK = "quick"
VENDORS = {"sqlite", "postgresql", "mysql"}
# The parts of tests/integration whose results depend most on the database.
SQL_PARTS = {"database", "lifecycle", "models", "scheduler"}
# In these, that is true of the slower tests, which check query plans and schemas.
SLOW_SQL_PARTS = {"queries", "test_migrations.py", "test_upgrade.py"}
# The parts of tests/integration that CI repeats on MySQL. The matrix repeats all.
ON_MYSQL = {"database", "test_upgrade.py"}


@dataclass(frozen=True)
class Tier:
    summary: str
    # The directories whose unmarked tests it has.
    directories: tuple[str, ...] = ()
    # The other directories from which a marker may move a test to it.
    marked_in: tuple[str, ...] = ()


_IN_PROCESS = ("unit", "model", "contracts", "integration")
TIERS = {
    QUICK: Tier("the fast tests, on SQLite and Valkey", _IN_PROCESS),
    "ci": Tier(
        "mypy, docs, PostgreSQL, MySQL, Redis, slower tests and smoke tests",
        marked_in=(*_IN_PROCESS, "system", "hosts", "browser"),
    ),
    "matrix": Tier(
        "repeats at full size, with more seeds, and on other databases",
        marked_in=_IN_PROCESS,
    ),
    "system": Tier("real nodes that are killed, stopped and cut off", ("system",)),
    "hosts": Tier("the wheel in other projects, and the files in deploy/", ("hosts", "deployment")),
    "containers": Tier("the container recipes, in real containers", ("containers",)),
    "browser": Tier("the dashboard and the admin in Chromium", ("browser",)),
    "windows": Tier("the wheel on Windows CPython under Wine", ("windows",)),
    "storm": Tier("500 random faults under load", ("storm",)),
    "scale": Tier(
        "a million runs, the full protocol model, scenarios, API fuzzing and the benchmark scripts",
        marked_in=("model", "integration", "system"),
    ),
}


def command_of(tier):
    return "make test" if tier == QUICK else f"make test-{tier}"


def tier_of(path, marked=None, vendors=VENDORS):
    """Return the tier of a test in this file, given the arguments of its markers.

    Raise LookupError if no tier would run it.
    """
    directory = _directory_of(path)
    if not vendors or not VENDORS.issuperset(vendors):
        raise LookupError(f"databases() takes one or more of {sorted(VENDORS)}, got {vendors}")
    if marked is not None:
        allowed = [name for name, tier in TIERS.items() if directory in tier.marked_in]
        if marked not in allowed:
            raise LookupError(f"in this directory, tier() takes one of {allowed}, got {marked!r}")
        return _require_stage(marked, directory, vendors)
    for name, tier in TIERS.items():
        if directory in tier.directories:
            is_moved = name == QUICK and "sqlite" not in vendors
            return _require_stage("ci" if is_moved else name, directory, vendors)
    raise LookupError("its directory is not listed in tests/tiers.py")


def selected_tiers(options):
    """Return the names of the tiers that the command line selects."""
    return set(options.tier or (TIERS if options.file_or_dir else [QUICK]))


def uses_database(item):
    fixtures = {"db", "transactional_db", "live_server"}.intersection(item.fixturenames)
    is_django_class = issubclass(getattr(item, "cls", None) or object, TransactionTestCase)
    return bool(fixtures or is_django_class or item.get_closest_marker("django_db"))


def pytest_addoption(parser):
    parser.addoption(
        "--tier",
        action="append",
        choices=TIERS,
        help="Run the tests of this tier; may be repeated. Default: quick, unless paths are given.",
    )


def pytest_configure(config):
    config.addinivalue_line("markers", "sql: added by tests/tiers.py; CI runs it on PostgreSQL")


def pytest_ignore_collect(collection_path, config):
    """Leave out the directories of other tiers, whose packages may not be installed."""
    known, wanted = set(), set()
    for name, tier in TIERS.items():
        known.update(tier.directories)
        if name in selected_tiers(config.option):
            wanted.update(tier.directories, tier.marked_in)
    return True if _directory_of(collection_path) in known - wanted else None


def pytest_itemcollected(item):
    if _is_sql(item):
        item.add_marker("sql")


def pytest_collection_modifyitems(config, items):
    """Deselect the tests of other tiers and other databases."""
    tiers = selected_tiers(config.option)
    selected, deselected = [], []
    for item in items:
        tier, vendors = _placement(item)
        if "ci" in tiers and _is_further_database(item, tier, vendors):
            tier = tier_of(item.path, "matrix", vendors)
        (selected if tier in tiers and connection.vendor in vendors else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


def pytest_sessionfinish(session, exitstatus):
    if exitstatus == pytest.ExitCode.OK and _forbidden_skips(session.config):
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter, config):
    write = terminalreporter.write_line
    if skipped := _forbidden_skips(config):
        write(f"REQUIRE_SERVICES=1: {skipped} tests were skipped.", red=True)
    options = config.option
    if selected_tiers(options) == {QUICK} and not options.collectonly:
        write("This was the quick tier. These tiers were left out (make test-all runs them all):")
        for name, tier in TIERS.items():
            if name != QUICK:
                write(f"  {command_of(name):<18} {tier.summary}")


def _require_stage(tier, directory, vendors):
    """Return the tier, if the Makefile runs this directory there on one of the vendors."""
    available = {"sqlite"}
    if directory == "integration" and tier in ("ci", "matrix"):
        available = VENDORS
    elif directory in _IN_PROCESS:
        available = {"ci": {"sqlite", "postgresql"}, "matrix": {"postgresql"}}.get(tier, available)
    if available.isdisjoint(vendors):
        raise LookupError(f"in the {tier} tier, databases() needs one of {sorted(available)} here")
    return tier


def _placement(item):
    """Return a test's tier and the database vendors that it runs on."""
    tier, databases = item.get_closest_marker("tier"), item.get_closest_marker("databases")
    vendors = VENDORS if databases is None else databases.args
    try:
        return tier_of(item.path, tier and ", ".join(tier.args), vendors), vendors
    except LookupError as error:
        raise pytest.UsageError(f"{item.nodeid} is in no tier: {error}.") from None


def _is_further_database(item, tier, vendors):
    """Return whether CI leaves this database to the matrix, having run the test on PostgreSQL."""
    if connection.vendor != "mysql" or "postgresql" not in vendors:
        return False
    directory, part, *_ = item.path.relative_to(TESTS).parts
    return directory == "integration" and tier in (QUICK, "ci") and part not in ON_MYSQL


def _is_sql(item):
    """Return whether a test's result depends on the database, and PostgreSQL can run it."""
    tier, vendors = _placement(item)
    if any(map(item.get_closest_marker, ("every_database", "databases"))):
        return "postgresql" in vendors
    directory, part, *_ = item.path.relative_to(TESTS).parts
    parts = SQL_PARTS if tier == QUICK else SQL_PARTS | SLOW_SQL_PARTS
    return directory == "integration" and part in parts and uses_database(item)


@functools.cache
def _directory_of(path):
    parts = path.relative_to(TESTS).parts if path.is_relative_to(TESTS) else ()
    return parts[0] if parts else ""


def _forbidden_skips(config):
    """Return the number of skipped tests if REQUIRE_SERVICES=1 makes them failures."""
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter is None or os.environ.get("REQUIRE_SERVICES") != "1":
        return 0
    return len(reporter.stats.get("skipped", []))
