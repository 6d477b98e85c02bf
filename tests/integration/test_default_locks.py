"""On default settings, ``lock()`` excludes all of its own project, and no other project."""

import asyncio
import contextlib
import os
import tempfile
import threading
from types import SimpleNamespace

import pytest
from django.db import connection

from distcron_app.checks.doctor.nodes import _host_local_backend
from distcron_app.conf import get_config
from distcron_app.errors import LockNotAcquired, LockUnavailable
from distcron_app.locks import database, levels, lock
from distcron_app.locks.project_files import project_backend
from distcron_app.workers.attempts import caveats
from tests.integration.schedulerctl import ctl

NAME = "name:export"
on_servers = pytest.mark.databases("postgresql", "mysql")


@pytest.fixture(autouse=True)
def move_to(settings, monkeypatch, tmp_path):
    """Provide a function that continues on another host, which has its own temporary directory."""

    def move(host):
        (tmp_path / host).mkdir(exist_ok=True)
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / host))
        left.extend(levels._backends.values())
        levels._backends.clear()

    left = []
    settings.DISTCRON = {"REDIS_ALIAS": "missing"}
    move("first")
    yield move
    for backend in left:
        backend.close()


@pytest.fixture
def in_production(monkeypatch, transactional_db):
    monkeypatch.setattr(levels, "is_testing", lambda: False)


@pytest.fixture
def project(monkeypatch):
    """Provide a function that returns the file backend of a project with this database."""

    def make(vendor="sqlite", **values):
        with monkeypatch.context() as patch:
            patch.setattr(connection, "vendor", vendor)
            for key, value in values.items():
                patch.setitem(connection.settings_dict, key, value)
            return stack.enter_context(contextlib.closing(project_backend(get_config(), "")))

    with contextlib.ExitStack() as stack:
        yield make


def take(backend, name=NAME):
    return backend.acquire({name: "token"}, 60_000).get(name)


def test_another_host_is_kept_out(in_production, move_to):
    with lock("export"):
        move_to("second")
        with pytest.raises(LockNotAcquired), lock("export"):
            pass
    with lock("export"):
        assert _host_local_backend(get_config()) == ""


def test_another_host_can_find_and_release_the_lock(in_production, move_to):
    with lock("export") as held:
        move_to("second")
        listed = ctl("locks", "--json").data["locks"]
        assert len(listed) == (connection.vendor != "mysql")
        assert ctl("locks", "release", "export", "--reason=test", "--yes").code == 0
        assert held._backend.renew([held._lease], 1000) == {}
        with lock("export"):
            pass


def is_renewed(held):
    return held._lease.name in held._backend.renew([held._lease], 60_000)


@pytest.fixture
def outsider(in_production):
    """Provide the database backend of another host. Its ``force_release()`` drops a session."""
    backend = database.DatabaseLockBackend(get_config().lock_database, get_config().namespace)
    with contextlib.closing(backend):
        yield backend


@on_servers
def test_a_lock_outlasts_its_session(outsider, project, monkeypatch):
    def refuse(*_args, **_kwargs):
        raise LockUnavailable("database", "restarting")

    with lock("export"):
        assert ctl("locks", "release", "export", "--reason=earlier", "--yes").code == 0
    with lock("export") as held:
        assert outsider.force_release(NAME)
        monkeypatch.setattr(database, "_RECONNECT_DELAY_SECONDS", 0)
        with monkeypatch.context() as patch:
            patch.setattr(database, "LockSession", refuse)
            assert is_renewed(held) and not take(project(connection.vendor))
        assert is_renewed(held) and not take(outsider)
        assert outsider.force_release(NAME)
        with lock("another"):
            assert outsider.force_release("name:another")
    assert not held.lost


@on_servers
@pytest.mark.parametrize("renews", [False, True])
def test_a_lock_is_lost_to_a_host_that_took_it_meanwhile(outsider, project, renews):
    with lock("export") as held:
        assert outsider.force_release(NAME) and take(outsider)
        assert not (renews and is_renewed(held))
        assert not take(project(connection.vendor))
    assert held.lost


@on_servers
def test_a_critical_lock_ends_with_its_session(outsider):
    with lock("other"), lock("export", level="critical") as held:
        assert outsider.force_release(NAME) and not is_renewed(held)


@on_servers
@pytest.mark.parametrize("source", ["same host", "other host", "other host's list"])
def test_a_release_spares_the_holders_other_locks(outsider, move_to, source):
    with lock("export") as released, lock("other") as other:
        name = "export"
        if source != "same host":
            move_to("second")
        if source == "other host's list" and connection.vendor == "postgresql":
            name = f"#{outsider._locks.key(NAME)[1] % 2**64:016x}"
        answer = ctl("locks", "release", name, "--reason=test", "--yes")
        assert answer.code == 0 and "session" in answer.error
        assert is_renewed(other) and not is_renewed(released)
        assert take(outsider) and not take(outsider, "name:other")


@on_servers
def test_async_code_can_lock(in_production):
    async def view():
        with lock("export") as held:
            return held._backend.name

    assert asyncio.run(view()) == "file+database"


@on_servers
@pytest.mark.parametrize("is_job", [False, True])
def test_a_minimum_hold_keeps_any_process_alive_but_a_jobs(in_production, monkeypatch, is_job):
    context = SimpleNamespace(run_id=1, fencing_token=1) if is_job else None
    monkeypatch.setattr(caveats, "current_context", lambda: context)
    with lock("export", hold_at_least=600):
        pass
    timers = [each for each in threading.enumerate() if each.name == "distcron-lock-hold"]
    for timer in timers:
        timer.cancel()
        timer.join()
        timer.function()
    assert [timer.daemon for timer in timers] == [is_job]


@on_servers
def test_a_pooler_is_refused_unless_files_are_chosen(in_production, monkeypatch, settings):
    monkeypatch.setattr(database, "pooling_problem", lambda alias: "a transaction pooler")
    with pytest.raises(LockUnavailable, match="pooler"), lock("export"):
        pass
    settings.DISTCRON = {"LOCK_BACKEND": "file"}
    with lock("export"):
        pass


def test_a_projects_tests_need_no_database():
    assert levels.is_testing()
    assert levels.get_named_level("standard", "").parts == ("file",)


@pytest.mark.parametrize(
    ("other", "urls"),
    [
        ({"NAME": "blog"}, "shop.urls"),
        ({"NAME": "", "OPTIONS": {"service": "blog"}}, "shop.urls"),
        ({}, "blog.urls"),
        ({"PORT": 5433}, "shop.urls"),
        ({"HOST": "staging-db"}, "shop.urls"),
    ],
)
@pytest.mark.parametrize("levels", [{}, {"money": ["file", "database"]}])
def test_projects_on_servers_do_not_share_files(project, settings, levels, other, urls):
    settings.DISTCRON = {"REDIS_ALIAS": "missing", "LOCK_LEVELS": levels}
    shop = {"vendor": "postgresql", "NAME": "shop"}
    settings.ROOT_URLCONF = "shop.urls"
    first = project(**shop)
    settings.ROOT_URLCONF = urls
    second = project(**shop | other)
    assert take(first) and take(first, "schedule:1") and second.held() == []
    assert take(second) and take(second, "schedule:1")


@pytest.mark.parametrize("other", [{"HOST": "127.0.0.1"}, {"PORT": 6432}, {"OPTIONS": {"port": 1}}])
@pytest.mark.parametrize("chosen", [{"LOCK_BACKEND": "file"}, {"LOCK_LEVELS": {"local": ["file"]}}])
def test_with_only_files_every_address_has_the_same_ones(project, settings, chosen, other):
    settings.DISTCRON = {"REDIS_ALIAS": "missing", **chosen}
    shop = {"vendor": "postgresql", "NAME": "shop", "HOST": "localhost"}
    assert take(project(**shop)) and not take(project(**shop | other))


@pytest.mark.databases("sqlite")
def test_sqlite_is_identified_by_its_real_file(project, monkeypatch, tmp_path):
    shop, blog, release = (tmp_path / name for name in ("shop", "blog", "release"))
    for directory in (shop, blog, release):
        directory.mkdir()
    (shop / "db").touch()
    (shop / "db").chmod(0o664)
    (release / "db").symlink_to(shop / "db")

    def from_(directory):
        monkeypatch.chdir(directory)
        return project(NAME="db")

    holder, long_name = from_(shop), "name:" + "é" * 200
    assert take(holder) and take(from_(blog))
    assert not take(from_(release)) and not take(project(NAME=f"file:{shop}/db?mode=rw"))
    assert take(holder, long_name)
    assert [info.name for info in from_(release).held()] == [NAME, long_name]
    assert {file.stat().st_mode & 0o777 for file in shop.iterdir()} == {0o664}
    holder.close()
    assert os.listdir(shop) == ["db"]
