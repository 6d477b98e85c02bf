"""The modules that a host project imports at start-up, checked in new interpreters."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.tier("ci")

ROOT = Path(__file__).resolve().parents[2]

# A package stands for all of its modules.
START_UP = {
    *("apps", "clock", "errors", "runtime", "text"),
    *("admin", "conf", "database", "jobs", "models", "platforms", "urls"),
    "checks.settings",
    *(
        "queries.scheduling.reasons",
        "queries.history.shutdowns",
        "timetable.limits",
    ),
    *("views.access", "views.converters", "views.routing"),
}
ADMIN_PAGES = {"admin.actions", "admin.preview", "admin.schedule_actions"}
# Django checks all template libraries, and distcron its schedules in code.
CHECKS = {
    *START_UP,
    *("checks.locks", "locks", "templatetags", "timetable"),
    "workers.output",
    *(
        "operations.actor",
        "operations.permissions",
        "operations.saving",
        "transfer.from_code.code_schedules",
    ),
}
LIBRARIES = {
    "celery",
    "croniter",
    "dateutil",
    "django_redis",
    "icalendar",
    "psutil",
    "redis",
    "yaml",
}

WEB_PROCESS = """
from django.core.wsgi import get_wsgi_application
from django.urls import reverse
get_wsgi_application()
reverse("distcron:overview"), reverse("admin:distcron:overview")
"""


def imported(code: str, directory: Path) -> set[str]:
    """Run ``code`` and return the names of all modules that are loaded at its end."""
    done = subprocess.run(
        [sys.executable, "-c", f"import sys\n{code}\nprint(*sys.modules)"],
        cwd=ROOT,
        env={
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "benchmarks.host.settings",
            "DISTCRON_BENCH_APP": "distcron_app",
            "DATABASE_URL": f"sqlite://{directory / 'db.sqlite3'}",
            "REDIS_URL": f"unix://{directory / 'no-redis'}",
        },
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    return set(done.stdout.splitlines()[-1].split())


def command(*words: str) -> str:
    return f"import django.core.management as m\nm.execute_from_command_line({['m', *words]})"


def app_modules(modules: set[str]) -> set[str]:
    return {name.partition(".")[2] for name in modules if name.startswith("distcron_app.")}


def outside(modules: set[str], allowed: set[str]) -> list[str]:
    parents = {name.rsplit(".", depth)[0] for name in allowed for depth in (1, 2)}
    prefixes = tuple(f"{name}." for name in allowed)
    return sorted(
        name for name in app_modules(modules) - parents if not f"{name}.".startswith(prefixes)
    )


def test_a_web_process_imports_only_definitions(tmp_path: Path) -> None:
    modules = imported(WEB_PROCESS, tmp_path)
    assert outside(modules, START_UP) == []
    assert app_modules(modules) & {*ADMIN_PAGES, "jobs.runner"} == set()
    assert modules & LIBRARIES == set()


def test_importing_schedules_in_models_stays_light(tmp_path: Path) -> None:
    names = "Changes, Entry, InvalidEntries, apply, run_once"
    modules = imported(f"{WEB_PROCESS}\nfrom distcron_app.schedules import {names}", tmp_path)
    assert outside(modules, START_UP) == ["schedules", "transfer", "transfer.applying"]
    assert modules & LIBRARIES == set()


def test_preload_imports_all_that_schedules_uses_in_a_job(tmp_path: Path) -> None:
    job = """
from distcron_app import cron
from distcron_app.runtime import lazy
from distcron_app.models import Schedule
lazy.preload()
before = set(sys.modules)
from distcron_app import schedules
schedules.apply([schedules.Entry("a", Schedule.objects.first().job, cron("0 8 * * *"))])
schedules.pause("a", reason="Test")
schedules.delete("a", reason="Test")
schedules.preview("0 8 * * *")
late = [name for name in sys.modules.keys() - before if name.startswith("distcron_app")]
assert not late, late
"""
    imported(command("migrate"), tmp_path)
    assert "transfer.upserts" in app_modules(imported(WEB_PROCESS + job, tmp_path))


def test_system_checks_import_no_pages_forms_importers_or_redis(tmp_path: Path) -> None:
    modules = imported(command("check"), tmp_path)
    assert outside(modules, CHECKS) == []
    assert modules & LIBRARIES == {"croniter", "dateutil"}  # croniter imports dateutil


def test_a_first_migrate_syncs_without_importers_or_redis(tmp_path: Path) -> None:
    count = "from distcron_app.models import Schedule\nassert Schedule.objects.count() == 20"
    modules = imported(f"{command('migrate')}\n{count}", tmp_path)
    assert (
        app_modules(modules) & {"notifications", "scheduler", "transfer.importer", "views.page"}
        == set()
    )
    assert "redis" not in modules


@pytest.mark.parametrize("words", [["next", "@daily"], ["--json", "next", "@daily"]])
def test_schedulerctl_imports_only_its_subcommand(words: list[str], tmp_path: Path) -> None:
    modules = app_modules(imported(command("schedulerctl", *words), tmp_path))
    assert {name for name in modules if ".subcommands." in name} == {
        "management.cli.subcommands.next"
    }


def test_listing_schedules_imports_no_actions(tmp_path: Path) -> None:
    imported(command("migrate"), tmp_path)
    modules = app_modules(imported(command("schedulerctl", "list"), tmp_path))
    assert "management.cli.subcommands.list" in modules
    assert "operations.actions" not in modules


def test_an_edit_records_dropped_occurrences_without_an_earlier_import(tmp_path: Path) -> None:
    edit = """
from datetime import UTC, datetime
from distcron_app.models import Schedule
Schedule.objects.update(next_run_at=datetime(2020, 1, 1, 3, tzinfo=UTC))
schedule = Schedule.objects.first()
assert "distcron_app.lifecycle" not in sys.modules
schedule.cron = "0 4 1 1 *"
schedule.save()
assert schedule.runs.get().state == "skipped"
"""
    imported(command("migrate"), tmp_path)
    assert "lifecycle.pauses" in app_modules(imported(WEB_PROCESS + edit, tmp_path))


def test_first_use_from_many_threads_gets_whole_modules(tmp_path: Path) -> None:
    race = """
import threading
from concurrent.futures import ThreadPoolExecutor
from distcron_app import urls
from distcron_app.runtime import lazy
lazy from distcron_app.operations.runs import run_now
lazy from distcron_app.transfer.crontab.crontabs import read_crontab

uses = [lambda route=route: lazy.resolve(route.callback) for route in urls.urlpatterns]
uses += [lambda: run_now, lambda: read_crontab]
barrier = threading.Barrier(len(uses))
sys.setswitchinterval(1e-4)
with ThreadPoolExecutor(len(uses)) as pool:
    assert all(map(callable, pool.map(lambda use: (barrier.wait(), use())[1], uses)))
"""
    assert "views.overview" in app_modules(imported(WEB_PROCESS + race, tmp_path))


def test_no_module_takes_the_language_of_the_request_that_imports_it(tmp_path: Path) -> None:
    everything = """
import importlib, pkgutil, distcron_app
from unittest import mock
from django.utils import translation

with mock.patch.object(translation, "_trans") as translator:
    for module in pkgutil.walk_packages(distcron_app.__path__, "distcron_app."):
        if module.name.split(".")[1] not in ("contrib", "migrations"):
            importlib.import_module(module.name)
translated = [call for call in translator.mock_calls if call[0] != "gettext_noop"]
assert not translated, translated
"""
    assert "views.overview" in app_modules(imported(WEB_PROCESS + everything, tmp_path))


def test_preload_imports_what_jobs_use_but_no_pages(tmp_path: Path) -> None:
    modules = imported(
        f"{WEB_PROCESS}\nfrom distcron_app.runtime import lazy\nlazy.preload()", tmp_path
    )
    assert modules >= {"croniter", "redis"}
    assert app_modules(modules) >= {
        "lifecycle.pauses",
        "locks.redlock.backend",
        "operations.runs",
        "parsing",
    }
    assert app_modules(modules) & {*ADMIN_PAGES, "views.page"} == set()


def test_preload_leaves_the_lazy_imports_of_the_project_alone(tmp_path: Path) -> None:
    project = "lazy import wave\nlazy import redis.missing\nlazy from distcron_app import gone"
    preload = "from distcron_app.runtime import lazy\nlazy.preload()"
    assert "wave" not in imported(f"{WEB_PROCESS}\n{project}\n{preload}", tmp_path)


def test_a_node_without_redis_imports_only_what_it_needs(tmp_path: Path) -> None:
    no_redis = "from django.conf import settings\nsettings.DISTCRON = {}\n"
    imported(no_redis + command("migrate"), tmp_path)
    modules = imported(no_redis + command("runscheduler", "--once", "--fresh"), tmp_path)
    assert "scheduler.once" in app_modules(modules)
    assert modules & {"django_redis", "redis", "wcwidth"} == set()
    assert "checks.doctor.runner" not in app_modules(modules)
    # A large project has hundreds.
    assert "django.contrib.auth.migrations" not in modules
