"""The names of earlier releases. test_public_api.py checks that none is missing."""

import dataclasses
import inspect
import os
import pickle
import pkgutil
import subprocess
import sys

import pytest

import distcron_app
import distcron_app.models.silences
from distcron_app import compat, conf, forms, lifecycle, models, notifications, operations, transfer
from distcron_app.forms.timing import TimingForm
from distcron_app.lifecycle import ClaimedRun, nodes
from distcron_app.lifecycle.types import new_claimed_run
from distcron_app.scheduler.workers import ProgressReporter
from distcron_app.transfer import import_schedules


def test_name_in_a_moved_module_warns_at_the_callers_line():
    with pytest.warns(DeprecationWarning, match=r"lifecycle\.nodes\.deregister") as warnings:
        from distcron_app.nodes import leave

    assert leave is nodes.deregister
    assert warnings[-1].filename == __file__


def test_renamed_name_in_a_remaining_package_warns():
    with pytest.warns(DeprecationWarning, match="import_schedules"):
        from distcron_app.transfer import bring

    assert bring is import_schedules


@pytest.mark.parametrize(("module", "name"), [("transfer", "bring"), ("sync", "Synced")])
def test_star_import_includes_deprecated_names(module, name):
    namespace = {}
    exec(f"from distcron_app.{module} import *", namespace)
    assert name in namespace


@pytest.mark.tier("ci")
def test_no_public_module_warns_on_import():
    names = [each.name for each in pkgutil.iter_modules(distcron_app.__path__)]
    modules = [f"distcron_app.{name}" for name in (*names, *compat.MOVED_MODULES)]
    modules += [
        f"distcron_app.{name}" for name in ("jobs.builtin", "views.metrics", "views.probes")
    ]
    modules += ["distcron_app", "distcron_app.contrib.sentry", "distcron_app.contrib.opentelemetry"]
    imports = "".join(f"import {name}\nfrom {name} import *\n" for name in modules)
    command = [sys.executable, "-W", "error", "-c", f"import django; django.setup()\n{imports}"]
    environment = {**os.environ, "DJANGO_SETTINGS_MODULE": "project.settings"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_the_package_can_be_imported_without_settings():
    environment = {k: v for k, v in os.environ.items() if k != "DJANGO_SETTINGS_MODULE"}
    command = [sys.executable, "-c", "from distcron_app import *"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_unknown_name_raises_import_error():
    with pytest.raises(ImportError):
        from distcron_app.nodes import missing  # noqa: F401


def test_claimed_run_accepts_its_released_fields():
    run = ClaimedRun(1, None, None, "claimed", 0, 1, "token", 2, "key", "Name", "old", {}, "", 1)
    changed = run._replace(job="new", attempt=1)
    assert (run.job, changed.job, changed.attempt, changed.schedule_key) == ("old", "new", 1, "key")


def test_claimed_run_rejects_an_unknown_field():
    run = ClaimedRun(1, None, None, "claimed", 0, 1, "token", 2, "key", "Name", "old", {}, "", 1)
    with pytest.raises((TypeError, ValueError), match="colour"):
        run._replace(colour="red")


def test_claims_bypass_the_constructor_for_released_fields(monkeypatch):
    snapshot = lifecycle.ScheduleSnapshot(2, "key", "Name", "job", {}, "", 1)
    expected = ClaimedRun(1, None, None, "claimed", 0, 1, "token", snapshot)
    monkeypatch.setattr(ClaimedRun, "__new__", None)
    run = new_claimed_run(1, None, None, "claimed", 0, 1, "token", snapshot)
    assert (type(run), run._replace(attempt=0)) == (ClaimedRun, expected)


def test_every_renamed_member_keeps_its_old_name():
    classes = [
        *(conf.Config, lifecycle.Decision, notifications.Notifier, ProgressReporter),
        *(transfer.ImportEntry, transfer.ImportResult, transfer.SchedulerSource),
        *(models.Notification, models.Run, models.RunQuerySet, models.Schedule),
        *(models.ScheduleQuerySet, forms.ScheduleForm, TimingForm),
    ]
    found = {cls.__name__: vars(cls).keys() for cls in classes}
    for name, members in compat.RENAMED_MEMBERS.items():
        assert found[name] >= members.keys()
    assert models.Run.AGAIN_STATES == ("failed", "cancelled", "lost")
    assert models.Schedule.objects.pause_over().model is models.Schedule


def test_renamed_fields_work_as_arguments_and_attributes():
    decision = lifecycle.Decision(1, 1, None, None, "token", terms="old")._replace(only_beside=True)
    assert (decision.snapshot, decision.terms, decision.only_if_active) == ("old", "old", True)
    entry = transfer.ImportEntry(key="a", origin="a", columns={}, is_whole=True)
    assert (entry.is_whole, entry.is_replacement) == (True, True)
    assert not dataclasses.replace(entry, is_whole=False).is_replacement


@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        (lifecycle.drop_partitions, "goes_on", "should_continue"),
        (lifecycle.recover_owned, "unknown", "final_state"),
        (operations.prune_history, "goes_on", "should_continue"),
        (transfer.import_schedules, "goes_on", "should_continue"),
    ],
)
def test_renamed_keyword_argument_is_accepted(function, old, new):
    # Python reports the first unexpected keyword, and the old one comes first.
    with pytest.raises(TypeError, match="'colour'"):
        function(**{old: None, "colour": None})
    assert new in inspect.signature(function).parameters


@pytest.mark.parametrize("name", ["FailureSilence", "JobSilence"])
def test_a_pickle_can_name_a_silence_by_its_earlier_module(name):
    pickled = f"cdistcron_app.models.failures\n{name}\n.".encode()
    assert pickle.loads(pickled) is getattr(distcron_app.models.silences, name)
