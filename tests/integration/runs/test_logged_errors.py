"""The errors that a job logs, and ``fail_on_logged_error``."""

import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.contrib.sessions.management.commands import clearsessions
from django.db import transaction

from distcron_app import current_context, job, schedules
from distcron_app.errors import LoggedError
from distcron_app.models import AuditEntry
from distcron_app.testing import run_due, run_job, run_until
from tests.cost import at_most_calls
from tests.factories import make_user
from tests.integration.admin.form_data import inputs
from tests.integration.api_client import client_for
from tests.integration.manual_retries import queue_retry
from tests.integration.runs.public_jobs import DAILY, HOUR, NINE, link, recording
from tests.integration.scenarios.options import IS_SEPARATE
from tests.integration.schedulerctl import ctl

logger = logging.getLogger("logging_shop")
logger.propagate = False
logger.addHandler(logging.NullHandler())
STRICT = {"fail_on_logged_error": True}


def backup(api_key: str = ""):
    logger.warning("slow")
    try:
        raise PermissionError(f"private detail {api_key}")
    except OSError:
        logger.exception("private <message> %s", api_key)
    logger.critical("second")
    return "done"


def define(function=backup, **options):
    job(name="backup")(function)
    schedules.create_or_update("backup", "backup", DAILY, **options)
    return schedules.get("backup")


def run_once(function=backup, **options):
    define(function, **options)
    (run,) = run_due(NINE)
    return run


def test_by_default_the_run_succeeds_and_shows_the_count(admin_client):
    run = run_once(arguments={"api_key": "hunter22"})
    assert (run.state, run.error, run.result, run.text.traceback) == ("succeeded", "", "done", "")
    assert "PermissionError: private detail" in run.text.first_logged_error
    assert "hunter22" not in run.text.first_logged_error
    for url in (
        "cron",
        "cron/runs",
        "cron/schedules",
        "admin/distcron/run",
        "admin/distcron/schedule",
    ):
        assert "logged 2 errors" in admin_client.get(f"/{url}/").text, url
    for words in (["runs"], ["list"], ["tail", str(run.pk)]):
        assert "logged 2 errors" in ctl(*words).out
    for url in (run.get_absolute_url(), f"/admin/distcron/run/{run.pk}/change/"):
        page = admin_client.get(url).text
        assert "fail_on_logged_error" in page
        assert "<message>" not in page
    assert "private <message>" in ctl("show", str(run.pk)).out
    assert ctl("show", str(run.pk), "--json").data["run"]["logged_error_count"] == 2


@pytest.mark.parametrize("fails", [False, True])
def test_the_text_needs_view_output(client, fails):
    define(fail_on_logged_error=fails, max_attempts=2)
    (run,) = run_until(NINE + HOUR)
    for more in ([], ["view_output"]):
        user = make_user("view_run", "view_attempt", *more)
        client.force_login(user)
        texts = [
            client.get(run.get_absolute_url()).text,
            client.get(f"/admin/distcron/run/{run.pk}/change/").text,
            str(client_for(user)(f"GET runs/{run.pk}")),
        ]
        assert ["private " in text for text in texts] == [bool(more)] * 3


def test_the_option_fails_the_run_like_the_logged_exception():
    define(max_attempts=2, retry_on=[OSError], **STRICT)
    seen = recording("clean-up", None)
    link("backup", "clean-up", "failed")
    run, _follower = run_until(NINE + HOUR)
    assert (run.state, run.reason, run.attempt, len(seen)) == ("failed", "error", 2, 1)
    assert run.error == "LoggedError: The job logged an error (PermissionError)."
    assert run.fingerprint.startswith(f"PermissionError in {__name__}.backup +1 (")
    assert "PermissionError: private detail" in run.text.traceback


def test_a_record_without_an_exception_is_grouped_by_its_function():
    def report():
        logger.exception("no exception is active")

    schedule = define(report, **STRICT)
    with pytest.raises(LoggedError):
        run_due(NINE, raise_errors=True)
    assert schedule.runs.get().fingerprint == "LoggedError in test_logged_errors.report"


def test_each_attempt_has_its_own_count():
    def improve(ctx):
        for _ in range(3 - ctx.attempt):
            logger.error("attempt %d", ctx.attempt)

    define(improve, max_attempts=2, **STRICT)
    (run,) = run_until(NINE + HOUR)
    queue_retry(run.pk)
    (run,) = run_due(NINE + HOUR)
    assert (run.state, run.logged_error_count) == ("succeeded", 0)
    assert list(run.attempts.values_list("logged_error_count", "first_logged_error")) == [
        (2, "ERROR logging_shop: attempt 1\n"),
        (1, "ERROR logging_shop: attempt 2\n"),
    ]


@pytest.mark.skipif(IS_SEPARATE, reason="A separate database refuses transactional delivery.")
@pytest.mark.parametrize("fails", [False, True])
def test_the_option_rolls_a_transactional_job_back(fails):
    def write():
        Group.objects.create(name="written")
        backup()

    run = run_once(write, delivery="transactional", fail_on_logged_error=fails)
    assert (run.state == "failed", run.logged_error_count) == (fails, 2)
    assert Group.objects.filter(name="written").exists() is not fails


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.skipif(IS_SEPARATE, reason="A separate database refuses transactional delivery.")
def test_errors_after_the_commit_count_but_cannot_fail_the_run():
    run = run_once(lambda: transaction.on_commit(backup), delivery="transactional", **STRICT)
    assert (run.state, run.logged_error_count) == ("succeeded", 2)


@pytest.mark.parametrize(("reason", "state"), [("cancelled", "cancelled"), ("timeout", "failed")])
def test_a_stop_that_the_job_catches_and_logs_keeps_its_reason(reason, state):
    def stop(ctx):
        ctx.cancel("asked", reason=reason)
        try:
            ctx.check()
        except Exception:
            logger.exception("stopped")

    run = run_once(stop, **STRICT)
    assert (run.state, run.reason, run.logged_error_count) == (state, reason, 1)


def test_a_raised_exception_takes_precedence():
    run = run_once(lambda: {}[backup()], **STRICT)
    assert (run.error, run.logged_error_count) == ("KeyError: 'done'", 2)


@pytest.mark.parametrize("limit", [0, 1024])
def test_the_count_does_not_depend_on_stored_output(settings, limit):
    settings.DISTCRON = settings.DISTCRON | {"OUTPUT_LIMIT_BYTES": limit}
    run = run_once(lambda: [logger.warning("x" * 2000), backup(), logger.warning("x" * 2000)])
    assert (run.logged_error_count, "private" in run.text.output) == (2, False)
    assert ("private" in run.text.first_logged_error) is bool(limit)


@pytest.mark.parametrize("parts", [["bad %d", "x"], ["bad \0\ud800"], ["bad " * 100_000]])
def test_any_record_can_be_stored(parts, monkeypatch):
    # pytest-xdist cannot send a captured record that has a lone surrogate.
    monkeypatch.setattr(logger, "handlers", [logging.NullHandler()])
    text = run_once(lambda: logger.error(*parts)).text.first_logged_error
    assert text.startswith("ERROR logging_shop: bad ")
    assert len(text) < 66_000


def test_a_management_command_is_counted(settings, monkeypatch):
    settings.DISTCRON = settings.DISTCRON | {"MANAGEMENT_COMMANDS": ["clearsessions"]}
    monkeypatch.setattr(clearsessions.Command, "handle", lambda self, **options: backup())
    schedules.create_or_update("clear", "manage.py clearsessions", DAILY, **STRICT)
    assert [(run.state, run.logged_error_count) for run in run_due(NINE)] == [("failed", 2)]


def test_an_async_job_is_counted():
    async def both():
        backup()
        await sync_to_async(backup, thread_sensitive=False)()

    assert run_once(both).logged_error_count == 4


def logging_middleware(get_result):
    return lambda attempt: [backup(), get_result(attempt), backup()][1]


def test_only_the_jobs_own_records_count_and_each_once(settings, monkeypatch):
    class Forward(logging.Handler):
        def emit(self, record):
            other = logging.getLogger("other")
            other.handle(record)
            listener = threading.Thread(target=other.handle, args=[record])
            listener.start()
            listener.join()

    class Garbage:
        def __del__(self):
            logger.error("not closed")

    def work():
        for name in ("distcron.locks", "asyncio", logger.name):
            logging.getLogger(name).error("problem")
        Garbage()

    settings.DISTCRON = settings.DISTCRON | {"JOB_MIDDLEWARE": [f"{__name__}.logging_middleware"]}
    monkeypatch.setattr(logger, "handlers", [Forward()])
    assert run_once(work).logged_error_count == 1


def test_a_shared_executor_does_not_charge_the_run_that_started_its_thread():
    @job(name="neighbour")
    def neighbour():
        ready = threading.Event()
        pool.submit(ready.wait).add_done_callback(lambda _future: backup())
        ready.set()
        pool.submit(backup).result()

    def first():
        pool.submit(current_context).result()
        run_job("neighbour")

    with ThreadPoolExecutor(1) as pool:
        run = run_once(first, **STRICT)
    assert (run.state, run.logged_error_count) == ("succeeded", 0)


def test_a_pool_counts_although_its_threads_outlive_the_job():
    pools = []

    def work():
        pools.append(ThreadPool(2))
        pools[0].apply(backup)

    run = run_once(work, **STRICT)
    pools[0].close()
    pools[0].join()
    assert (run.state, run.logged_error_count) == ("failed", 2)
    assert "PermissionError" in run.text.traceback


def log_error(kind):
    if kind == "cold":
        logger.error("cold")
    elif kind == "unpaid":
        logger.error("unpaid")
    else:
        try:
            raise {"timeout": TimeoutError, "invalid": ValueError}[kind](kind)
        except Exception:
            logger.exception("caught")


@pytest.mark.parametrize("harmless", ["cold", "timeout"])
@pytest.mark.parametrize("real", ["unpaid", "invalid"])
def test_a_harmless_error_does_not_hide_a_later_one(harmless, real):
    plans = iter([[harmless, harmless], [harmless, real], [real, harmless, real]])
    define(lambda: [log_error(kind) for kind in next(plans)], **STRICT)
    alone, both, reordered = (run_due(NINE + 24 * HOUR * day)[0] for day in range(3))
    # Silences store these two.
    assert alone.fingerprint in (
        "LoggedError in test_logged_errors.log_error",
        f"TimeoutError in {__name__}.log_error",
    )
    assert alone.fingerprint != both.fingerprint == reordered.fingerprint
    assert harmless in both.text.traceback
    assert real in both.text.traceback
    assert ("ValueError" in both.error) is (real == "invalid")


def test_two_errors_of_one_class_in_one_function_are_distinct():
    def work():
        for is_harmless in (True, False, True):
            try:
                if is_harmless:
                    raise ValueError("cache miss")
                raise ValueError("payment failed")
            except ValueError:
                logger.exception("item failed")

    run = run_once(work, **STRICT)
    assert "ValueError: payment failed" in run.text.traceback
    assert " +1 (" in run.fingerprint


@pytest.mark.parametrize("harmless", ["cold", "timeout"])
def test_a_later_exception_reaches_give_up_on(harmless):
    options = {"max_attempts": 2, "give_up_on": [ValueError], **STRICT}
    define(lambda: [log_error(harmless), log_error("invalid")], **options)
    assert [(run.state, run.attempt) for run in run_until(NINE + HOUR)] == [("failed", 1)]


def test_a_filter_on_its_logger_excludes_an_error(monkeypatch):
    monkeypatch.setattr(logger, "filters", [lambda record: False])
    assert run_once(**STRICT).state == "succeeded"


def test_the_cost_of_repeated_errors_does_not_depend_on_the_stack(monkeypatch):
    def work(depth: int = 300):
        if depth:
            return work(depth - 1)
        log_error("cold")
        with at_most_calls(250):
            return log_error("cold")

    monkeypatch.setattr(logger, "handlers", [logging.NullHandler()])
    assert run_once(work, **STRICT).error == "LoggedError: The job logged an error."


def test_the_interfaces_read_and_write_the_option(admin_client, admin_user, tmp_path):
    def exported():
        return ctl("export", "--json").data["schedules"][0].get("fail_on_logged_error")

    page, api = f"/admin/distcron/schedule/{define().pk}/change/", client_for(admin_user)
    assert exported() is None  # Earlier releases refuse an unknown field.
    ctl("edit", "backup", "--set", "fail_on_logged_error=true")
    assert AuditEntry.objects.latest("pk").after == STRICT
    api("PATCH schedules/backup", {"notes": "kept"})
    api("PUT schedules/backup", {"job": "backup", "cron": "0 9 * * *"}, headers={"If-Match": "*"})
    assert exported() is True
    assert admin_client.post(page, inputs(admin_client.get(page).text)).status_code == 302
    assert exported() is True
    document = tmp_path / "schedules.json"
    document.write_text(ctl("export", "--json").out)
    api("PATCH schedules/backup", {"fail_on_logged_error": False})
    assert exported() is None
    assert ctl("import", str(document), "--yes").code == 0
    assert exported() is True
    admin_client.post(page, inputs(admin_client.get(page).text) | {"_saveasnew": "1"})
    assert schedules.get("backup-2").fail_on_logged_error is True
