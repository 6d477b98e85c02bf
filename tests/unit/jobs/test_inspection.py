import asyncio
import io
import os
import sys
from types import ModuleType

import pytest

from benchmarks.counting import count_one
from distcron_app.jobs import inspection, registry


def syncs_a_file(path: str):
    with open(path, "w") as file:
        os.fsync(file.fileno())


def writes_to_a_stream():
    stream = sys.stderr
    os.write(stream.fileno(), b"text")


def replaces_a_stream():
    original, sys.stdout = sys.stdout, io.StringIO()
    sys.stdout = original


def imports_and_replaces_a_stream():
    import sys

    sys.stderr = io.StringIO()


def sets_an_attribute(command: object):
    command.stdout = sys.stdout


def runs_the_default_loop():
    asyncio.get_event_loop().run_until_complete(asyncio.sleep(0))


async def uses_the_running_loop():
    await asyncio.get_event_loop().run_in_executor(None, print)


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (syncs_a_file, False),
        (count_one, False),
        (writes_to_a_stream, True),
        (replaces_a_stream, True),
        (imports_and_replaces_a_stream, True),
        (sets_an_attribute, False),
        (runs_the_default_loop, True),
        (uses_the_running_loop, False),
    ],
)
def test_only_process_wide_features_need_a_process(function, expected, monkeypatch):
    monkeypatch.setattr(registry, "_jobs", {})
    name = f"inspected.{function.__name__}"
    registry.job(function, name=name)
    assert inspection.needs_process(name) is expected


# Lazy imports are new in Python 3.15, and a skipped test would fail `make test-all`.
@pytest.mark.parametrize(
    ("statement", "use", "expected"),
    [
        ("import signal", "signal.alarm(1)", True),
        ("import subprocess as programs", "programs.run([])", True),
        ("import os.path", "os.chdir('/')", True),
        ("import os.path", "os.path.exists('/')", False),
        ("from signal import signal", "signal(1, None)", True),
        ("from concurrent import futures", "futures.ProcessPoolExecutor()", True),
        ("from django.core.management import call_command as call", "call('check')", True),
        (f"from {__name__} import replaces_a_stream", "replaces_a_stream()", True),
        (f"from {__name__} import syncs_a_file", "syncs_a_file('')", False),
        ("from not_installed import run", "run()", False),
    ],
)
def test_lazy_import_is_recognized_without_running_it(statement, use, expected, monkeypatch):
    monkeypatch.setattr(registry, "_jobs", {})
    namespace = {"__name__": "inspected"}
    with monkeypatch.context() as patch:
        # Python takes a name from a loaded module at once, so let the module be loaded later.
        patch.delitem(sys.modules, statement.split()[1], raising=False)
        exec(f"lazy {statement}\ndef work(): {use}", namespace)
    registry.job(namespace["work"], name="inspected.work")
    assert inspection.needs_process.__wrapped__("inspected.work") is expected


@pytest.mark.parametrize(("name", "expected"), [("alarm", True), ("circular", False)])
def test_lazy_reexport_is_followed(name, expected, monkeypatch):
    monkeypatch.setattr(registry, "_jobs", {})
    namespace, package = {"__name__": "inspected"}, ModuleType("exports")
    with monkeypatch.context() as patch:
        patch.delitem(sys.modules, "signal")
        exec("lazy from signal import alarm\nlazy from exports import circular", vars(package))
        exec(f"lazy from exports import {name}\ndef work(): {name}()", namespace)
    monkeypatch.setitem(sys.modules, "exports", package)
    registry.job(namespace["work"], name="inspected.work")
    assert inspection.needs_process.__wrapped__("inspected.work") is expected


def test_lazy_submodule_is_recognized_before_it_is_loaded(monkeypatch):
    monkeypatch.setattr(registry, "_jobs", {})
    monkeypatch.delitem(sys.modules, "multiprocessing.pool", raising=False)
    monkeypatch.setitem(sys.modules, "multiprocessing", ModuleType("multiprocessing"))
    namespace = {"__name__": "inspected"}
    exec("lazy import multiprocessing.pool\ndef work(): multiprocessing.pool.Pool()", namespace)
    registry.job(namespace["work"], name="inspected.work")
    assert inspection.needs_process.__wrapped__("inspected.work")
