"""Which changes on a node's host make its code old."""

import os
import queue
import shutil
import sys
import types

import pytest

from distcron_app.conf import get_config
from distcron_app.management.node import code_watch
from distcron_app.management.node.code_watch import CodeWatch, ProjectFiles, code_directories
from distcron_app.platforms.origin import Invocation
from distcron_app.platforms.releases import ReleaseLink
from tests.services import wait_for


def write(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.fixture(params=["new", "settled"])
def files(tmp_path, request):
    for name in ("manage.py", "shop/models.py", "env/pyvenv.cfg"):
        write(tmp_path / name, "A = 1")
    for directory in (tmp_path, tmp_path / "shop") if request.param == "settled" else ():
        os.utime(directory, (1, 1))
    files = ProjectFiles([str(tmp_path)])
    assert not files.have_changed()
    return files


@pytest.mark.parametrize("is_newer", [False, True])
def test_a_late_first_scan_notices_a_file_that_is_newer_than_the_loaded_code(tmp_path, is_newer):
    path = tmp_path / "jobs.py"
    write(path, "A = 1")
    os.utime(path, (1, 1))  # as after rsync
    files = ProjectFiles([str(tmp_path)], loaded_at=path.stat().st_ctime + (-1 if is_newer else 1))
    assert [files.have_changed(), files.have_changed()] == [is_newer, is_newer]


@pytest.mark.parametrize(
    ("name", "counts"),
    [
        ("shop/models.py", True),
        ("shop/jobs.py", True),
        ("shop/management/commands/bill.py", True),
        ("shop/tests/test_bill.py", False),
        ("db.sqlite3", False),
        ("env/bin/tool.py", False),
        ("uploads/a/b/script.py", False),
    ],
)
def test_only_code_counts(files, tmp_path, name, counts):
    write(tmp_path / name, "A = 22")
    assert files.have_changed() is counts


def test_touched_and_reverted_files_are_unchanged(files, tmp_path):
    os.utime(tmp_path / "manage.py", (1, 1))
    assert not files.have_changed()
    write(tmp_path / "manage.py", "A = 22")
    assert files.have_changed()
    write(tmp_path / "manage.py", "A = 1")
    assert not files.have_changed()


def test_a_replacement_with_the_same_size_and_time_counts(files, tmp_path):
    write(tmp_path / "draft", "A = 2")
    shutil.copystat(tmp_path / "manage.py", tmp_path / "draft")
    (tmp_path / "draft").replace(tmp_path / "manage.py")
    assert files.have_changed()


@pytest.mark.parametrize("files", ["settled"], indirect=True)
def test_unchanged_directories_are_not_listed_again(files, monkeypatch):
    listed = []
    monkeypatch.setattr(code_watch, "_list", lambda path: listed.append(path) or ([], []))
    assert not files.have_changed()
    assert [os.path.basename(path) for path in listed] == ["env"]  # which has only just changed


def test_the_new_target_of_a_link_counts(tmp_path):
    (tmp_path / "local.py").symlink_to(tmp_path / ".shared/local.py")
    (tmp_path / ".shared").mkdir()
    os.utime(tmp_path, (1, 1))
    files = ProjectFiles([str(tmp_path)])
    assert not files.have_changed()
    write(tmp_path / ".shared/local.py", "A = 1")
    assert files.have_changed()


def test_a_deleted_release_counts(files, tmp_path):
    shutil.rmtree(tmp_path)
    assert files.have_changed()


def test_a_large_directory_is_read_only_if_it_is_a_package(files, tmp_path, monkeypatch):
    monkeypatch.setattr(code_watch, "_MAX_ENTRIES", 2)
    for name in "abc":
        write(tmp_path / f"exports/{name}.py")
    assert not files.have_changed()
    write(tmp_path / "exports/__init__.py")
    assert files.have_changed()


def test_an_installed_project_is_watched(tmp_path, monkeypatch, settings):
    package = types.ModuleType("installed")
    package.__path__ = [str(tmp_path / "site-packages/installed")]
    monkeypatch.setitem(sys.modules, "installed", package)
    settings.SETTINGS_MODULE = "installed.settings"
    assert package.__path__[0] in code_directories()


@pytest.mark.parametrize(
    ("script", "is_fresh", "is_followed"),
    [
        ("{}/current/manage.py", False, False),
        ("{}/current/manage.py", True, True),
        ("{}/1/manage.py", True, False),
        ("manage.py", True, False),
    ],
)
def test_a_moved_link_counts(tmp_path, script, is_fresh, is_followed):
    write(tmp_path / "1/manage.py")
    write(tmp_path / "2/manage.py")
    current = tmp_path / "current"
    current.symlink_to("1")
    arguments = [sys.executable, script.format(tmp_path)]
    command = Invocation(arguments, {"PWD": str(current)}, str(tmp_path / "1"))
    watch = CodeWatch(command, is_fresh=is_fresh)
    assert watch.read() == (False, is_fresh)
    current.unlink()
    current.symlink_to("2")
    assert watch.read() == (True, is_followed)


def test_a_pinned_sleeper_notices_a_move_from_before_it_woke(tmp_path):
    (tmp_path / "2").mkdir()
    (tmp_path / "current").symlink_to("2")
    pinned = [ReleaseLink(str(tmp_path / "current"), str(tmp_path / "1"))]
    watch = CodeWatch(Invocation([sys.executable], {}), is_fresh=True, pinned=pinned)
    assert watch.read() == (True, False)


def test_a_sleeper_that_stays_awake_watches_its_files(tmp_path, monkeypatch):
    monkeypatch.setattr(code_watch, "SCAN_SECONDS", 0.05)
    monkeypatch.setattr(code_watch, "code_directories", lambda: {str(tmp_path)})
    role, states = types.SimpleNamespace(release=()), queue.SimpleQueue()
    options = types.SimpleNamespace(once=False, reload=False, sleeps=True, role=role)
    with code_watch.code_watched(get_config(), options, states.put):
        at_start, first_scan = states.get(timeout=10), states.get(timeout=10)
        assert not (at_start.has_changed or first_scan.has_changed)
        write(tmp_path / "jobs.py")
        wait_for(lambda: states.get(timeout=10).has_changed, 10)


def test_a_sleeper_notices_an_edit_before_its_first_scan(tmp_path, monkeypatch):
    def directories():
        write(tmp_path / "jobs.py")
        return {str(tmp_path)}

    monkeypatch.setattr(code_watch, "SCAN_SECONDS", 0.05)
    monkeypatch.setattr(code_watch, "code_directories", directories)
    role, states = types.SimpleNamespace(release=()), queue.SimpleQueue()
    options = types.SimpleNamespace(once=False, reload=False, sleeps=True, role=role)
    with code_watch.code_watched(get_config(), options, states.put):
        assert [states.get(timeout=30).has_changed for _ in range(2)] == [False, True]
