"""Each target in docs/internals/patches.md still works as assumed, and has a safe fallback."""

import argparse
import ast
import atexit
import contextlib
import ctypes
import io
import logging
import re
import socket
import subprocess
import sys
import threading
from types import SimpleNamespace

import celery
import psycopg
import pymysql
import pytest
from celery.schedules import crontab
from django import forms
from django.core import serializers
from django.core.cache.backends.redis import RedisCache, RedisCacheClient
from django.core.exceptions import ValidationError
from django.db import connections, transaction
from django.db.backends.postgresql.base import DatabaseWrapper
from django.db.utils import ConnectionHandler
from packaging.version import Version

from distcron_app import job
from distcron_app.database.compiled import Compiled
from distcron_app.database.query_caches import exclude_from_query_caches
from distcron_app.database.reuse import hooks
from distcron_app.forms.overrides import OverrideForm
from distcron_app.jobs.commands import command_line, command_parser
from distcron_app.jobs.sending import celery_app
from distcron_app.locks import redis_clients
from distcron_app.locks.session import LockSession
from distcron_app.models import Run, Schedule
from distcron_app.runtime import private_apis
from distcron_app.scheduler.celery import jobs
from distcron_app.scheduler.liveness import watchdog
from distcron_app.task_backend import framework
from distcron_app.testing import run_job
from distcron_app.transfer.other_schedulers import calls, celery_beat_tasks
from distcron_app.transfer.other_schedulers.scheduler_tables import UnsupportedRow
from distcron_app.workers.attempts import connections as job_connections
from distcron_app.workers.fork_safety import forking
from distcron_app.workers.output import capture, log_records
from tests.capture import uninstall_capture
from tests.celery_apps import forget_celery_apps
from tests.code import Code
from tests.docs import ROOT
from tests.factories import make_schedule
from tests.services import wait_for

PAGE = (ROOT / "docs/internals/patches.md").read_text()
# By the first name in a row of the page.
CONTRACTS = {}
FALLBACKS = {}


def listed(table, target):
    return lambda function: table.setdefault(target, function)


@pytest.fixture(autouse=True)
def _unpatched(monkeypatch):
    Code(monkeypatch)
    uninstall_capture()
    private_apis.warn_missing.cache_clear()


def output_of(action):
    with capture.installed(), capture.captured(1000) as buffer:
        action()
    return buffer.text()


def in_thread(function):
    thread = threading.Thread(target=function)
    thread.start()
    thread.join()


def python_output(code):
    command = [sys.executable, "-S", "-c", code]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout


def postgresql(**options):
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "unused", "OPTIONS": options}
    return ConnectionHandler({"default": database})


def patch_targets():
    return logging.Logger.callHandlers, sys.stdout, sys.stderr


@listed(CONTRACTS, "Logger.callHandlers")
def call_handlers(monkeypatch):
    assert output_of(lambda: logging.getLogger("shop").error("seen")) == "ERROR shop: seen\n"


@listed(CONTRACTS, "sys.stdout")
def streams(monkeypatch):
    assert output_of(lambda: (print("out"), print("err", file=sys.stderr))) == "out\nerr\n"


@listed(CONTRACTS, "connections.create_connection")
def create_connection(monkeypatch):
    handler = postgresql()
    monkeypatch.setattr(handler, "create_connection", str.upper)
    assert handler["default"] == "DEFAULT"


@listed(CONTRACTS, "get_new_connection")
def backend_methods(monkeypatch):
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    wrapper, called = ConnectionHandler({"default": database})["default"], []
    for name in ("get_new_connection", "create_cursor", "close"):
        method = getattr(wrapper, name)
        setattr(wrapper, name, lambda *args, m=method: called.append(m.__name__) or m(*args))
    wrapper.cursor().close()
    wrapper.close_if_unusable_or_obsolete()
    wrapper.connection.close()
    assert called == ["get_new_connection", "create_cursor", "close"]


@listed(CONTRACTS, "CACHALOT_UNCACHABLE_APPS")
def query_cache_settings(monkeypatch):
    """tests/hosts runs the libraries themselves."""
    settings = SimpleNamespace(INSTALLED_APPS=["cachalot", "cacheops"], CACHEOPS={"shop.*": {}})
    monkeypatch.setattr("distcron_app.database.query_caches.settings", settings)
    exclude_from_query_caches("distcron")
    assert list(settings.CACHALOT_UNCACHABLE_APPS) == ["distcron"]
    assert list(settings.CACHEOPS) == ["shop.*", "distcron.*", "migrations.*"]


@listed(CONTRACTS, "atexit._run_exitfuncs")
def run_exit_functions(monkeypatch):
    code = "import atexit; atexit.register(print, 1); atexit._run_exitfuncs(); print(2)"
    assert python_output(code) == "1\n2\n"


@listed(CONTRACTS, "atexit.unregister")
def list_exit_handlers(monkeypatch):
    assert logging.shutdown in forking._exit_handlers()
    assert logging.shutdown in forking._exit_handlers(), "listing them must not remove any"


@listed(CONTRACTS, "threading._shutdown")
def threading_shutdown(monkeypatch):
    code = (
        "import threading, concurrent.futures as futures\n"
        "pool = futures.ThreadPoolExecutor(); pool.submit(print, 'ran')\n"
        "threading._shutdown(); print(threading.active_count())"
    )
    assert python_output(code) == "ran\n1\n"


@listed(CONTRACTS, "PyThreadState_SetAsyncExc")
def async_exception(monkeypatch):
    started, stop, caught = threading.Event(), threading.Event(), []

    def spin():
        started.set()
        while not stop.is_set():
            pass

    def call():
        # The backward jump of a loop written here can escape the try block.
        try:
            spin()
        except KeyError as error:
            caught.append(error)

    thread = threading.Thread(target=call)
    thread.start()
    try:
        started.wait()
        ctypes.pythonapi.PyThreadState_SetAsyncExc(
            ctypes.c_ulong(thread.ident), ctypes.py_object(KeyError)
        )
        wait_for(lambda: caught, what="the exception")
    finally:
        stop.set()
        thread.join()


@listed(CONTRACTS, "sys._current_frames")
def current_frames(monkeypatch):
    assert sys._current_frames()[threading.get_ident()].f_code.co_name == "current_frames"


@listed(CONTRACTS, "logging._handlerList")
def log_handlers(monkeypatch):
    handler = logging.FileHandler(__file__, "r", delay=True)
    assert handler in [reference() for reference in logging._handlerList]
    handler.mode = "rb"
    handler.encoding = None
    with handler._open() as stream:
        assert (stream.name, stream.mode) == (handler.baseFilename, "rb")


@listed(CONTRACTS, "parser._actions")
def parser_actions(monkeypatch):
    parser = argparse.ArgumentParser(add_help=False)
    added = [parser.add_argument("--a"), parser.add_argument_group().add_argument("--b")]
    assert parser._actions == added


@listed(CONTRACTS, "parser._print_message")
def parser_io(monkeypatch):
    parser = argparse.ArgumentParser(fromfile_prefix_chars="@")
    parser.add_argument("--version", action="version", version="1")
    command_parser._disable_io(parser)
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        assert [command_parser._parse(parser, [arg]) for arg in ("--help", "--version")] == ["", ""]
    assert printed.getvalue() == ""
    with pytest.raises(command_parser._ReadsFile):
        parser.parse_args(["@missing"])


@listed(CONTRACTS, "ModelForm._update_errors")
def update_errors(monkeypatch):
    seen = []
    monkeypatch.setattr(forms.ModelForm, "_update_errors", lambda _form, error: seen.append(error))
    form_class = forms.modelform_factory(Schedule, fields=["cron"])
    form_class({"cron": "nonsense"}, instance=make_schedule()).full_clean()
    assert "cron" in seen[0].error_dict


@listed(CONTRACTS, "RedisCache._cache")
def redis_cache(monkeypatch):
    client = RedisCache("redis://unused/3", {})._cache
    assert isinstance(client, RedisCacheClient)
    assert client.get_client(write=True).connection_pool.connection_kwargs["db"] == 3


@listed(CONTRACTS, "DatabaseWrapper._close")
def backend_close(monkeypatch):
    wrapper, closed = postgresql()["default"], []
    wrapper.connection, wrapper._close = object(), lambda: closed.append(True)
    wrapper.close()
    assert closed == [True]
    assert hooks._session_class(wrapper) is not None


@listed(CONTRACTS, "DatabaseWrapper._configure_connection")
def configure_connection(monkeypatch):
    """The pool has no other way to prepare a session."""
    assert "_configure_connection" in DatabaseWrapper.pool.fget.__code__.co_names
    assert DatabaseWrapper._configure_connection.__code__.co_argcount == 2


@listed(CONTRACTS, "DatabaseWrapper._connection_pools")
def connection_pools(monkeypatch):
    wrapper, pool = postgresql(pool=True)["default"], object()
    monkeypatch.setattr(DatabaseWrapper, "_connection_pools", {"default": pool})
    assert wrapper.pool is pool
    assert forking._detach_pool(wrapper) is pool
    assert DatabaseWrapper._connection_pools == {}


@listed(CONTRACTS, "in_atomic_block")
def transaction_state(monkeypatch):
    wrapper = connections["default"]
    depth = len(wrapper.savepoint_ids)
    with transaction.atomic():
        transaction.on_commit(print)
        assert wrapper.in_atomic_block
        assert len(wrapper.savepoint_ids) == depth + 1
        assert print in wrapper.run_on_commit[-1]


@listed(CONTRACTS, "atomic_blocks")
def blocks_of_test_cases(monkeypatch):
    wrapper = connections["default"]
    with transaction.atomic():
        assert [block._from_testcase for block in wrapper.atomic_blocks] == [True, False]
        assert (wrapper.commit_on_exit, wrapper.autocommit) == (True, False)


@listed(CONTRACTS, "Signal.receivers")
def signal_receivers(monkeypatch):
    assert [len(signal.receivers) for signal in framework.signals_named("task_finished")] == [1]


@listed(CONTRACTS, "transaction_mode")
def transaction_mode(monkeypatch):
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    handler = ConnectionHandler({"default": database})
    handler.settings["default"]["OPTIONS"]["transaction_mode"] = "IMMEDIATE"
    handler["default"].get_connection_params()
    assert handler["default"].transaction_mode == "IMMEDIATE"


@listed(CONTRACTS, "sys._getframe")
def calling_serializer(monkeypatch):
    schedule = make_schedule(notes="\x1b")
    dump = serializers.serialize("xml", [schedule], use_natural_primary_keys=True)
    (loaded,) = serializers.deserialize("xml", dump)
    assert (loaded.object.pk, loaded.object.notes) == (schedule.pk, "\x1b")


@listed(CONTRACTS, "ForeignKey.forward_related_accessor_class")
def related_accessor(monkeypatch):
    (dumped,) = serializers.serialize("python", [Run(schedule_id=7)], use_natural_foreign_keys=True)
    assert dumped["fields"]["schedule"] == ("deleted", 7)


@listed(CONTRACTS, "Query.get_compiler")
def sql_compiler(monkeypatch):
    keys = [make_schedule().key for _each in range(2)]
    query = Schedule.objects.filter(key__in=keys).values_list("key", "arguments", "next_run_at")
    assert Compiled(query.order_by("pk")).rows(1) == list(query.order_by("pk")[:1])


def unconnected_psycopg():
    return psycopg.Connection(SimpleNamespace(status=psycopg.pq.ConnStatus.BAD, socket=-1))


@listed(CONTRACTS, "psycopg._adapters")
def psycopg_state(monkeypatch):
    raw = unconnected_psycopg()
    raw.add_notice_handler(print)
    raw.add_notify_handler(repr)
    raw._adapters = adapters = psycopg.adapt.AdaptersMap()
    assert (raw._notice_handlers, raw._notify_handlers, raw.adapters) == ([print], [repr], adapters)


@listed(CONTRACTS, "psycopg._notifies_backlog")
def psycopg_backlog(monkeypatch):
    raw = unconnected_psycopg()
    if Version(psycopg.__version__) < Version("3.2.4"):
        assert not hasattr(raw, "_notifies_backlog")
        return
    raw.pgconn._encoding = "utf-8"
    raw.pgconn.notify_handler(psycopg.pq.PGnotify(b"channel", 1, b"unread"))
    assert [each.payload for each in raw._notifies_backlog] == ["unread"]


@listed(CONTRACTS, "pymysql._execute_command")
@listed(CONTRACTS, "pymysql._sock")
def pymysql_protocol(monkeypatch):
    ours, server = socket.socketpair()
    with ours, server, ours.makefile("rb") as replies:
        raw = pymysql.Connection(defer_connect=True)
        raw._sock, raw._rfile, raw._current_timeout = ours, replies, None
        assert raw.open
        raw._execute_command(0x1F, b"")
        assert server.recv(100) == b"\x01\0\0\0\x1f"
        server.sendall(b"\x07\0\0\x01" + bytes(7))
        assert raw._read_ok_packet().affected_rows == 0


@listed(CONTRACTS, "celery._state")
def celery_state(monkeypatch):
    forget_celery_apps(monkeypatch)
    first, second = (celery.Celery(name, broker="memory://", fixups=[]) for name in "ab")
    state = celery_app._app_state()
    assert set(state._get_active_apps()) == {first, second}
    assert state._tls.current_app is second
    first.set_default()
    assert state.default_app is first


@listed(CONTRACTS, "Celery._fixups")
def celery_fixups(monkeypatch):
    forget_celery_apps(monkeypatch)
    app = celery.Celery("shop", broker="memory://")
    [fixup] = app._fixups
    disconnect = celery.signals.import_modules.disconnect
    assert disconnect(fixup.on_import_modules, app)


@listed(CONTRACTS, "crontab._orig_minute")
def crontab_source(monkeypatch):
    for name in celery_beat_tasks.CRONTAB_FIELDS:
        assert celery_beat_tasks._crontab_field(crontab(**{name: "1-3"}), name) == "1-3"


@listed(FALLBACKS, "Logger.callHandlers")
def without_call_handlers(monkeypatch):
    logger = type("Logger", (), {})
    assert not private_apis.MethodPatch(logger, "callHandlers", lambda method: method).install()
    assert not hasattr(logger, "callHandlers")


@listed(FALLBACKS, "SimpleNamespace.create_connection")
def without_create_connection(monkeypatch):
    monkeypatch.setattr(job_connections, "connections", SimpleNamespace())
    job_connections.reuse_connections(job_connections.Clock(), 10).close()
    assert vars(job_connections.connections) == {}


@listed(FALLBACKS, "atexit._run_exitfuncs")
def without_run_exit_functions(monkeypatch):
    flushed = []
    monkeypatch.delattr(atexit, "_run_exitfuncs")
    monkeypatch.setattr(forking, "flush_buffers", lambda: flushed.append(True))
    forking.run_exit_handlers()
    assert flushed == [True]


@listed(FALLBACKS, "atexit.unregister")
def without_listed_exit_handlers(monkeypatch):
    monkeypatch.setattr(atexit, "unregister", lambda handler: None)
    monkeypatch.setattr(forking, "sys", SimpleNamespace(platform="linux", modules={}))
    monkeypatch.setattr(forking.gc, "collect", int)
    assert "unknown atexit handlers" in forking.fork_hazards()


@listed(FALLBACKS, "threading._shutdown")
def without_threading_shutdown(monkeypatch):
    thread = threading.Timer(0.01, int)
    monkeypatch.delattr(threading, "_shutdown")
    monkeypatch.setattr(threading, "enumerate", lambda: [threading.current_thread(), thread])
    thread.start()
    forking.join_threads()
    assert not thread.is_alive()


@listed(FALLBACKS, "SimpleNamespace.PyThreadState_SetAsyncExc")
def without_async_exceptions(monkeypatch):
    monkeypatch.setattr(ctypes, "pythonapi", SimpleNamespace())
    assert jobs.PoolJob._raise_in_thread(None) is None


@listed(FALLBACKS, "sys._current_frames")
def without_current_frames(monkeypatch):
    monkeypatch.delattr(sys, "_current_frames")
    assert watchdog._main_stack() == []


@listed(FALLBACKS, "SimpleNamespace._handlerList")
def without_a_list_of_log_handlers(monkeypatch):
    handler = logging.FileHandler("unused", delay=True)
    monkeypatch.setattr(log_records, "logging", SimpleNamespace())
    log_records.follow_rotations()
    assert handler.filters == []


@listed(FALLBACKS, "ArgumentParser._actions")
def without_parser_actions(monkeypatch):
    parser = argparse.ArgumentParser()
    del parser._actions
    command = SimpleNamespace(create_parser=lambda *names: parser)
    monkeypatch.setattr(command_parser, "_load_parser", lambda name: parser)
    monkeypatch.setattr(calls, "load_command_class", lambda *names: command)
    assert command_parser.command_error("check", ["--unknown"]) == ""
    assert command_parser.describe_command("check")[1] == ""
    assert command_line._own_options(command, "check") == set()
    with pytest.raises(UnsupportedRow, match="deploy"):
        calls._with_options("check", [], {"deploy": True})


@listed(FALLBACKS, "ModelForm._update_errors")
def without_update_errors(monkeypatch):
    form = OverrideForm(instance=make_schedule(defined_in="shop.jobs:1"))
    form.cleaned_data = {}
    monkeypatch.delattr(forms.BaseModelForm, "_update_errors")
    form.add_error(None, ValidationError({"cron": "Not on this form.", "notes": "Too long."}))
    assert list(form.errors) == ["notes", "__all__"]


@listed(FALLBACKS, "RedisCache._cache")
def without_the_cache_client(monkeypatch):
    backend = "django.core.cache.backends.redis.RedisCache"
    cache = {"BACKEND": backend, "LOCATION": "redis://unused", "OPTIONS": {"db": 3}}
    monkeypatch.setattr(redis_clients, "settings", SimpleNamespace(CACHES={"locks": cache}))
    monkeypatch.delattr(RedisCache, "_cache")
    client = redis_clients._from_alias("locks").client
    assert client.connection_pool.connection_kwargs["db"] == 3


@listed(FALLBACKS, "SimpleNamespace._close")
def without_backend_close(monkeypatch):
    assert hooks._session_class(SimpleNamespace()) is None


@listed(FALLBACKS, "Connection._sock")
def without_the_pymysql_socket(monkeypatch):
    session = LockSession.__new__(LockSession)
    raw = type("Connection", (), {})()
    session._wrapper = SimpleNamespace(
        connection=raw, wrap_database_errors=contextlib.nullcontext()
    )
    with pytest.raises(OSError, match="socket"):  # which abandon() ignores
        session._descriptor()


@listed(FALLBACKS, "DatabaseWrapper._connection_pools")
def without_connection_pools(monkeypatch):
    handler = postgresql(pool=True)
    monkeypatch.delattr(DatabaseWrapper, "_connection_pools")
    monkeypatch.setattr(forking, "connections", handler)
    forking.detach_connections()
    assert handler["default"].pool is None


@listed(FALLBACKS, "celery._state._get_active_apps")
def without_a_list_of_celery_apps(monkeypatch):
    forget_celery_apps(monkeypatch)
    app = celery.Celery("shop", broker="memory://", fixups=[])
    monkeypatch.delattr(celery._state, "_get_active_apps")
    assert (celery_app.selected_app(), celery_app.loaded_apps()) == (app, [])


@listed(FALLBACKS, "Celery._fixups")
def without_celery_fixups(monkeypatch):
    forget_celery_apps(monkeypatch)
    app = celery.Celery("shop", broker="memory://", fixups=[])
    del app._fixups
    monkeypatch.delattr(celery.Celery, "_fixups")
    monkeypatch.setattr(app.loader, "import_default_modules", int)
    celery_app._import_tasks(app)
    assert app.finalized


@listed(FALLBACKS, "crontab._orig_minute")
def without_crontab_source(monkeypatch):
    schedule = crontab(minute="1-3")
    del schedule._orig_minute
    assert celery_beat_tasks._crontab_field(schedule, "minute") == "1,2,3"


@pytest.mark.tier("ci")
@pytest.mark.django_db
@pytest.mark.parametrize("target", CONTRACTS)
def test_target_works_as_assumed(target, monkeypatch, caplog):
    CONTRACTS[target](monkeypatch)
    assert "private_api_missing" not in caplog.text


@pytest.mark.django_db
@pytest.mark.parametrize("api", FALLBACKS)
def test_missing_api_falls_back_with_one_warning(api, caplog):
    with pytest.MonkeyPatch.context() as monkeypatch:
        FALLBACKS[api](monkeypatch)
    assert re.findall(r"private_api_missing api=(\S+)", caplog.text) == [api]


def test_each_row_of_the_page_has_a_contract():
    assert sorted(re.findall(r"^\| `([^`]+)`", PAGE, re.MULTILINE)) == sorted(CONTRACTS)


@pytest.mark.tier("ci")
def test_page_lists_every_private_name_that_the_package_uses():
    # Documented despite their underscore.
    known = {"_meta", "_exit", "_base_manager", "_default_manager"}
    known |= {"_asdict", "_fields", "_field_defaults", "_make", "_replace"}
    used = set()
    for path in (ROOT / "distcron_app").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            match node:
                case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                    known.add(name)
                case ast.Assign([ast.Name("__slots__")], ast.Tuple(slots)):
                    known.update(getattr(each, "value", "") for each in slots)
                case ast.Name(name, ast.Store()):
                    known.add(name)
                case ast.Attribute(ast.Name("self" | "cls"), name, ast.Store()):
                    known.add(name)
                case ast.Attribute(_, name) | ast.alias(name):
                    used.add(name)
                case ast.Call(ast.Name("getattr" | "has_private"), [_, *names]):
                    used.update(str(getattr(each, "value", "")) for each in names)
    private = {name for name in used - known if re.fullmatch(r"_[a-z]\w*", name)}
    assert private - set(re.findall(r"\w+", PAGE)) == set()


@pytest.mark.parametrize("error", [None, ValueError, KeyboardInterrupt])
def test_run_job_leaves_no_patch_installed(error):
    before, during = patch_targets(), []

    @job(name="shop.inner")
    def inner():
        return None

    @job(name="shop.outer")
    def outer():
        run_job(inner)
        during.extend(patch_targets())
        if error:
            raise error

    with pytest.raises(error) if error else contextlib.nullcontext():
        run_job(outer)
    assert [now is then for now, then in zip(during, before, strict=True)] == [False] * 3
    assert patch_targets() == before


def test_wrapper_that_a_job_adds_survives_and_captures_once():
    with pytest.MonkeyPatch.context() as monkeypatch:
        with capture.installed():
            ours = logging.Logger.callHandlers
            monkeypatch.setattr(logging.Logger, "callHandlers", lambda *args: ours(*args))
            theirs = logging.Logger.callHandlers
        assert logging.Logger.callHandlers is theirs
        assert output_of(lambda: logging.getLogger("shop").error("once")) == "ERROR shop: once\n"
    uninstall_capture()
    assert logging.Logger.callHandlers is ours.__wrapped__
