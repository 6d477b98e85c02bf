"""``fail_on_logged_error`` with loguru and structlog, alone and bridged to ``logging``."""

import logging
import sys

import pytest
import structlog
from django.contrib.sessions.management import commands
from django.contrib.sessions.management.commands import clearsessions
from loguru import logger as loguru

from distcron_app import job, schedules
from distcron_app.testing import run_due
from tests.integration.runs.public_jobs import DAILY, NINE

standard = logging.getLogger("library_shop")
MISSED = "may have missed errors"


class ToLogging(logging.Handler):
    def emit(self, record):
        standard.handle(record)


class ToLoguru(logging.Handler):
    def emit(self, record):
        loguru.opt(exception=record.exc_info).log(record.levelname, record.getMessage())


def with_sink(sink, **options):
    loguru.add(sink, **options)
    return loguru


def from_logging():
    standard.addHandler(ToLoguru())
    return standard


def with_structlog(*processors, **options):
    structlog.configure(processors=list(processors) or None, **options)
    return structlog.get_logger().bind(shop=1)


def rendered(**options):
    processors = structlog.processors
    return with_structlog(processors.format_exc_info, processors.JSONRenderer(), **options)


def as_tuple():
    structlog.configure(processors=(structlog.processors.KeyValueRenderer(),))
    return structlog.get_logger()


SETUPS = {
    "loguru": lambda: loguru,
    "loguru to a handler": lambda: with_sink(ToLogging()),
    "loguru to a function": lambda: with_sink(lambda text: standard.error(text), level="ERROR"),
    "logging to loguru": from_logging,
    "structlog": structlog.get_logger,
    "structlog cached": lambda: rendered(cache_logger_on_first_use=True),
    "structlog with a step after the renderer": lambda: with_structlog(
        structlog.processors.KeyValueRenderer(), lambda _logger, _method, text: f"shop: {text}"
    ),
    "structlog with a tuple": as_tuple,
    "structlog to loguru": lambda: rendered(logger_factory=lambda: loguru),
    "structlog filtering to logging": lambda: rendered(logger_factory=lambda: standard),
    "structlog to a formatter": lambda: with_structlog(
        structlog.stdlib.ProcessorFormatter.wrap_for_formatter, logger_factory=lambda: standard
    ),
    "structlog to logging": lambda: rendered(
        logger_factory=lambda: standard, wrapper_class=structlog.stdlib.BoundLogger
    ),
}


@pytest.fixture(autouse=True)
def _clean_libraries(monkeypatch):
    monkeypatch.setattr(standard, "handlers", [logging.NullHandler()])
    monkeypatch.setattr(standard, "propagate", False)
    loguru.remove()
    yield
    loguru.remove()
    structlog.reset_defaults()


def run_once(function, fails=True, **options):
    job(name="pay")(function)
    schedules.create_or_update("pay", "pay", DAILY, fail_on_logged_error=fails, **options)
    (run,) = run_due(NINE)
    return run


@pytest.mark.parametrize("name", SETUPS)
def test_an_exception_counts_once_with_its_traceback(name):
    log = SETUPS[name]()

    def pay(api_key: str):
        log.warning("slow")
        try:
            raise PermissionError(f"refused {api_key}")
        except OSError:
            log.exception("not paid")

    run = run_once(pay, arguments={"api_key": "hunter22"})
    assert (run.state, run.logged_error_count) == ("failed", 1)
    assert "PermissionError: refused" in run.text.traceback
    assert "hunter22" not in run.text.traceback + run.text.first_logged_error
    assert MISSED not in run.text.output
    if name != "structlog to loguru":
        assert run.fingerprint.startswith(f"PermissionError in {__name__}.")


@pytest.mark.parametrize("name", ["loguru", "structlog", "structlog filtering to logging"])
def test_an_error_without_an_exception_is_grouped_by_its_function(name):
    log = SETUPS[name]()

    def pay():
        log.error("100% not paid")

    run = run_once(pay)
    assert run.fingerprint == "LoggedError in test_log_libraries.pay"
    assert "100% not paid" in run.text.traceback


def test_catch_counts_and_hides_no_standard_record():
    @loguru.catch
    def pay():
        standard.error("first")
        raise KeyError("second")

    run = run_once(pay)
    assert run.logged_error_count == 2
    assert run.error == "LoggedError: The job logged an error (KeyError)."


def test_an_async_call_of_structlog_counts():
    async def pay():
        try:
            raise KeyError("card")
        except KeyError:
            await structlog.get_logger().aexception("not paid")

    assert run_once(pay).error == "LoggedError: The job logged an error (KeyError)."


def test_an_event_that_a_processor_drops_does_not_count():
    def drop(*_arguments):
        raise structlog.DropEvent

    log = with_structlog(drop, structlog.processors.JSONRenderer())
    assert run_once(lambda: log.error("harmless")).state == "succeeded"


@pytest.mark.parametrize("set_up", [loguru.remove, rendered])
def test_a_job_that_replaces_the_configuration_gets_a_warning(set_up):
    assert MISSED in run_once(lambda: [set_up(), None][1]).text.output


def test_a_command_may_configure_a_library_when_it_is_imported(settings, monkeypatch, tmp_path):
    (tmp_path / "clearsessions.py").write_text(
        "from django.core.management import BaseCommand\n"
        "from loguru import logger\n"
        "logger.remove()\n"
        "class Command(BaseCommand):\n"
        "    def handle(self, **options):\n"
        "        logger.error('not cleared')\n"
    )
    monkeypatch.setattr(commands, "__path__", [str(tmp_path)])
    monkeypatch.setattr(commands, "clearsessions", clearsessions)
    monkeypatch.delitem(sys.modules, clearsessions.__name__)
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["clearsessions"]}
    schedules.create_or_update("clear", "manage.py clearsessions", DAILY, fail_on_logged_error=True)
    (run,) = run_due(NINE)
    assert (run.state, run.text.traceback.split(": ")[-1]) == ("failed", "not cleared\n")
    assert MISSED not in run.text.output


def test_without_the_option_the_libraries_are_left_alone():
    before = list(structlog.get_config()["processors"])
    run = run_once(lambda: loguru.error("not paid"), fails=False)
    assert (run.logged_error_count, structlog.get_config()["processors"]) == (0, before)


def test_a_library_that_is_not_loaded_is_not_imported(monkeypatch):
    for name in ("loguru", "structlog"):
        monkeypatch.delitem(sys.modules, name)
    assert run_once(lambda: standard.error("not paid")).state == "failed"
    assert not {"loguru", "structlog"} & sys.modules.keys()


@pytest.mark.parametrize("kind", [list, tuple])
def test_a_structlog_logger_that_was_bound_earlier_counts_or_is_warned_of(kind):
    structlog.configure(processors=kind([structlog.processors.KeyValueRenderer()]))
    log = structlog.get_logger().bind(shop=1)
    run = run_once(lambda: log.error("not paid"))
    assert (run.state == "failed") == (kind is list)
    assert ("Configure them as a list" in run.text.output) == (kind is tuple)
