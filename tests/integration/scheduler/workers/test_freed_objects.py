"""A job's local objects are freed when its attempt ends, without the garbage collector."""

import copy
import functools
import gc
import logging
import logging.handlers
import traceback

import pytest
import sentry_sdk
from django.core import mail
from django.utils.log import AdminEmailHandler

from distcron_app.clock import Clock
from distcron_app.jobs import registry
from distcron_app.scheduler.celery.jobs import CeleryJobs
from distcron_app.workers.attempts import tracebacks
from distcron_app.workers.output import capture
from tests.integration.scheduler.pools import limited_assignment, outcome_of
from tests.system.app import ending_jobs
from tests.system.app.ending_jobs import ASYNC_ENDINGS, PREFIX, SYNC_ENDINGS

pytestmark = pytest.mark.django_db(transaction=True)

SUCCEEDING = {"success", "exit_zero", "ignored_cancellation", "caught_integrity_error"}
# These leave a caught exception in a reference cycle. No other ending needs the collector.
COLLECTED = {
    "open_transaction",
    "invalid_model",
    "caught_integrity_error",
    "error_after_caught_one",
}


@pytest.fixture(autouse=True)
def _jobs(monkeypatch):
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))
    monkeypatch.setattr(tracebacks, "_pending", set())
    monkeypatch.setattr(tracebacks, "_allowed_at", {})
    monkeypatch.setattr(tracebacks, "_COLLECTING_SHARE", 1)
    ending_jobs.register()
    yield
    gc.enable()
    ending_jobs._alive.clear()


@pytest.fixture
def use_handler(monkeypatch):
    """A function that replaces pytest's handlers, which keep every record, with another one."""

    def use(handler):
        monkeypatch.setattr(logging.getLogger(), "handlers", [handler])
        monkeypatch.setattr(logging.getLogger("distcron"), "propagate", True)

    return use


@pytest.fixture(params=["plain", "middleware"])
def middleware(request, settings):
    if request.param == "middleware":
        paths = [f"{ending_jobs.__name__}.passing_middleware"]
        settings.DISTCRON = {**settings.DISTCRON, "JOB_MIDDLEWARE": paths}


class VariableReader(logging.Handler):
    """Reads the variables of a traceback, as error trackers do."""

    def __init__(self):
        super().__init__()
        self.names = set()

    def emit(self, record):
        for frame, _line in traceback.walk_tb(record.exc_info and record.exc_info[2]):
            self.names.update(frame.f_locals)


def attempts(job, **fields):
    endings = SYNC_ENDINGS if job == "sync" else ASYNC_ENDINGS
    for number, ending in enumerate(endings):
        yield limited_assignment(
            number, PREFIX + job, ending=ending, fail_on_logged_error=True, **fields
        )


def on_celery(assignment):
    jobs = CeleryJobs(clock=Clock(), output_limit_bytes=1000, is_prefork=True, before_kill=print)
    with capture.installed():
        return jobs.execute(assignment, assignment.context())


def survivors():
    return sorted(each.ending for each in ending_jobs._alive)


@pytest.mark.parametrize(
    ("job", "fields"),
    [
        pytest.param("sync", {}, id="thread"),
        pytest.param("async", {}, id="thread-async"),
        pytest.param("sync", {"dedicated_process": True}, id="dedicated"),
        pytest.param("async", {"dedicated_process": True}, id="dedicated-async"),
        pytest.param("loop", {}, id="loop"),
    ],
)
@pytest.mark.tier("ci")
def test_a_worker_keeps_nothing_for_the_next_run(make_pool, use_handler, middleware, job, fields):
    use_handler(VariableReader())
    pool = make_pool(processes=1, threads=1)
    submit = functools.partial(pool.submit, on_loop=job == "loop")
    for assignment in attempts(job, **fields):
        ending = assignment.arguments["ending"]
        submit([assignment])
        outcome = outcome_of(pool, assignment.run_id)
        assert (outcome.state == "succeeded") == (ending in SUCCEEDING), outcome
        submit([limited_assignment(100, PREFIX + "survivors", **fields)])
        assert outcome_of(pool, 100).result == []


@pytest.mark.parametrize("delivery", ["", "transactional"])
@pytest.mark.parametrize("job", ["sync", "async"])
def test_a_celery_process_keeps_nothing(use_handler, middleware, job, delivery):
    use_handler(reader := VariableReader())
    for assignment in attempts(job, delivery=delivery):
        ending = assignment.arguments["ending"]
        tracebacks._allowed_at.clear()
        on_celery(assignment)
        has_collected = bool(tracebacks._allowed_at)
        assert (survivors(), has_collected) == ([], ending in COLLECTED), ending
    assert "local" in reader.names


def test_a_collection_that_was_put_off_precedes_a_later_run(use_handler, frozen_clock):
    use_handler(logging.NullHandler())
    tracebacks._allowed_at[PREFIX + "sync"] = frozen_clock.monotonic() + 10
    on_celery(limited_assignment(1, PREFIX + "sync", ending="caught_integrity_error"))
    assert survivors() == ["caught_integrity_error"]
    frozen_clock.advance(10)
    on_celery(limited_assignment(2, PREFIX + "sync", ending="success"))
    assert survivors() == []


def test_a_handler_that_formats_later_gets_the_causes_and_their_variables(use_handler):
    class CopyingHandler(logging.Handler):
        def emit(self, record):
            records.append(copy.copy(record))

    records = []
    use_handler(CopyingHandler())
    on_celery(limited_assignment(1, PREFIX + "sync", ending="cause"))

    report = traceback.TracebackException(*records[0].exc_info, capture_locals=True)
    assert [frame.name for frame in report.__cause__.stack] == ["_caught", "error"]
    assert "Local object" in report.__cause__.stack[-1].locals["local"]
    records.clear()
    assert survivors() == []


def test_an_exception_that_is_kept_has_its_lines_but_no_variables(use_handler):
    class KeepingHandler(logging.Handler):
        def emit(self, record):
            kept.append(record.exc_info[1])

    kept = []
    use_handler(KeepingHandler())
    on_celery(limited_assignment(1, PREFIX + "sync", ending="cause"))

    assert 'raise ValueError("bad row")' in "".join(traceback.format_exception(kept[0]))
    assert survivors() == []


def test_a_generator_that_has_passed_on_an_error_is_not_closed():
    def reader():
        for _ in range(2):
            try:
                raise OSError
            except OSError as error:
                yield error

    errors = reader()
    tracebacks.clear_frames(next(errors))
    assert isinstance(next(errors), OSError)


def test_an_email_to_the_admins_has_the_variables_and_keeps_none(
    use_handler, settings, monkeypatch
):
    settings.ADMINS = ["ops@example.com"]
    use_handler(logging.NullHandler())
    handlers = [AdminEmailHandler(include_html=True)]
    monkeypatch.setattr(logging.getLogger("distcron.jobs"), "handlers", handlers)
    on_celery(limited_assignment(1, PREFIX + "sync", ending="cause"))
    assert "Local object" in mail.outbox[0].alternatives[0].content
    assert survivors() == []


@pytest.mark.parametrize("paths", [[], ["distcron_app.contrib.sentry.SentryMiddleware"]])
def test_sentry_gets_the_variables_and_keeps_none(use_handler, settings, paths):
    settings.DISTCRON = {**settings.DISTCRON, "JOB_MIDDLEWARE": paths}
    use_handler(logging.NullHandler())
    frames = []

    def drop(event, hint):
        frames.extend(event["exception"]["values"][0]["stacktrace"]["frames"])

    client = sentry_sdk.Client(
        dsn="http://key@127.0.0.1/1", before_send=drop, release="1", default_integrations=False
    )
    sentry_sdk.get_global_scope().set_client(client)
    try:
        on_celery(limited_assignment(1, PREFIX + "sync", ending="cause"))
    finally:
        sentry_sdk.get_global_scope().set_client(None)
        client.close()
    assert "Local object" in frames[-1]["vars"]["local"]
    assert survivors() == []
