"""Log handlers email no failure that an alert reports, and show no secret."""

import dataclasses
import functools
import io
import logging
import os
import queue
import sys
from logging.handlers import MemoryHandler, QueueHandler, QueueListener

import pytest
import structlog
from django.tasks import signals
from django.test import TestCase
from django.utils.log import AdminEmailHandler
from sentry_sdk.integrations.logging import EventHandler

from distcron_app import job, lifecycle
from distcron_app.jobs.secrets.masking import secrets_masker
from distcron_app.models import Run
from distcron_app.testing import run_due
from distcron_app.workers.attempts import failure_log
from distcron_app.workers.output import log_events
from tests import sample_tasks as tasks
from tests.factories import make_node, make_run, make_schedule

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("use_tasks")]
FRAMEWORK = signals.logger.name
SECRET = "hunter" + "22"


class ChatHandler(AdminEmailHandler):
    def send_mail(self, subject, message, *args, **kwargs):
        super().send_mail("chat", message)


@pytest.fixture
def handle(settings, monkeypatch):
    """Return a function that adds a handler to a logger."""
    settings.ADMINS = ["ops@example.com"]
    monkeypatch.setattr(logging.getLogger("distcron"), "propagate", True)
    # The package django-tasks would log each signal too.
    monkeypatch.delitem(sys.modules, "django_tasks.signals", raising=False)

    def handle(name, kind=AdminEmailHandler):
        logger, handler = logging.getLogger(name), kind()
        handler.setLevel(logging.ERROR)
        monkeypatch.setattr(logger, "handlers", [*logger.handlers, handler])

    return handle


def test_failed_call_is_logged_but_not_emailed(handle, mailoutbox):
    tracker = MemoryHandler(10)
    handle("")
    handle("", lambda: tracker)
    tasks.refuse.enqueue(SECRET)
    run_due()

    assert mailoutbox == []
    errors = {each.name: each.exc_info[0] for each in tracker.buffer}
    assert errors == {FRAMEWORK: tasks.Declined, "distcron.jobs": tasks.Declined}
    signals.logger.error("A task of another backend has failed.")
    assert mailoutbox


@pytest.mark.parametrize("is_manual", [True, False])
@pytest.mark.parametrize("end", ["error", "lost"])
def test_manual_run_is_emailed_because_it_has_no_alert(handle, mailoutbox, is_manual, end):
    handle("")
    schedule = make_schedule(job="tests.fail")
    trigger = "manual" if is_manual else "backfill"
    if end == "error":
        make_run(schedule, "queued", trigger=trigger)
        run_due(raise_errors=False)
    else:
        make_run(schedule, "running", trigger=trigger, node=make_node(state="dead"))
        with TestCase.captureOnCommitCallbacks(execute=True):
            lifecycle.recover()
        failure_log._executor(os.getpid()).submit(int).result()

    assert Run.objects.failures().count() == 1
    assert len(mailoutbox) == is_manual


@pytest.mark.parametrize(
    ("logger", "kind", "count"),
    [
        (FRAMEWORK, AdminEmailHandler, 1),
        ("distcron.jobs", AdminEmailHandler, 1),
        ("", ChatHandler, 2),
    ],
)
def test_deliberate_handler_gets_a_masked_traceback(handle, mailoutbox, logger, kind, count):
    handle(logger, kind)
    tasks.refuse.enqueue(SECRET)
    run_due()

    assert len(mailoutbox) == count
    for each in mailoutbox:
        assert "Declined: ••••" in each.body
        assert SECRET not in each.subject + each.body


def test_html_email_has_no_secret_among_the_local_variables(handle, mailoutbox):
    @job(name="pay")
    def pay(password: str):
        raise KeyError

    handle("", functools.partial(AdminEmailHandler, include_html=True))
    make_run(make_schedule(job="pay", arguments={"password": SECRET}), "queued", trigger="manual")
    run_due(raise_errors=False)

    (email,) = mailoutbox
    assert "in pay\n    raise KeyError" in email.body
    assert "raise KeyError" in email.alternatives[0].content
    assert SECRET not in email.body + email.alternatives[0].content


def log_errors(count=1):
    """Run a job that logs exceptions with its secret argument."""

    def log(password):
        for _ in range(count):
            try:
                raise ValueError(password)
            except ValueError:
                logging.getLogger("shop").exception({"card": [password], "number": 7})

    run_with_secret(log)


def test_handler_keeps_its_state_and_its_formatter_gets_a_dictionary(handle, mailoutbox):
    class OnlyOnce(AdminEmailHandler):
        has_sent = False

        def format(self, record):
            return f"number {record.msg['number'] + 1}"

        def emit(self, record):
            if not self.has_sent:
                self.has_sent = True
                super().emit(record)

    handle("", OnlyOnce)
    log_errors(3)

    (email,) = mailoutbox
    assert email.body.startswith("number 8")
    assert "ValueError: ••••" in email.body
    assert SECRET not in email.subject + email.body


def test_email_behind_a_queue_has_the_masked_traceback(handle, mailoutbox):
    records = queue.SimpleQueue()
    listener, handler = QueueListener(records, AdminEmailHandler()), QueueHandler(records)
    handler.listener = listener
    handle("", lambda: handler)
    log_errors()
    listener.handle(records.get_nowait())

    (email,) = mailoutbox
    assert "ValueError: ••••" in email.body
    assert SECRET not in email.subject + email.body


@pytest.mark.parametrize("exc_info", [None, KeyError()])
def test_dictionary_message_is_masked(handle, mailoutbox, exc_info):
    @job(name="pay")
    def pay(password: str):
        logging.getLogger("shop").error({"password": password}, exc_info=exc_info)

    handle("")
    make_run(make_schedule(job="pay", arguments={"password": SECRET}), "queued", trigger="manual")
    run_due()

    (email,) = mailoutbox
    assert "••••" in email.subject
    assert SECRET not in email.subject + email.body


def test_error_of_a_receiver_is_emailed_without_the_secret(handle, mailoutbox):
    def receive(**_arguments):
        raise KeyError

    tasks.refuse.enqueue(SECRET)
    signals.task_finished.connect(receive)
    try:
        run_due()
    finally:
        signals.task_finished.disconnect(receive)

    (email,) = mailoutbox
    assert "KeyError" in email.body
    assert SECRET not in email.body


def run_with_secret(log):
    """Run a job that calls ``log`` with its secret argument, and check that it succeeds."""

    @job(name="pay")
    def pay(password: str):
        log(password)

    make_run(make_schedule(job="pay", arguments={"password": SECRET}), "queued", trigger="manual")
    assert [run.state for run in run_due()] == ["succeeded"]


@pytest.mark.parametrize("passed", ["nothing", "True", "the exception", "its tuple"])
def test_structlog_formats_the_masked_event(handle, mailoutbox, passed):
    formatter, processors = structlog.stdlib.ProcessorFormatter, structlog.processors
    logger = structlog.wrap_logger(logging.getLogger("shop"), [formatter.wrap_for_formatter])
    steps = [formatter.remove_processors_meta, processors.format_exc_info]
    handler = AdminEmailHandler()
    handler.setFormatter(formatter(processors=[*steps, processors.JSONRenderer()]))

    def log(password):
        try:
            raise ValueError(password)
        except ValueError as error:
            exc_info = {"True": True, "the exception": error, "its tuple": sys.exc_info()}
            logger.error("declined", card=password, exc_info=exc_info.get(passed))

    handle("", lambda: handler)
    run_with_secret(log)

    (email,) = mailoutbox
    assert '"event": "declined"' in email.body
    assert ("raise ValueError(password)" in email.body) == (passed != "nothing")
    assert SECRET not in email.subject + email.body


class Summary(dict):
    def __str__(self):
        return f"card {self['card']}"


@pytest.mark.parametrize(
    "arguments",
    [lambda p: ({p: 1},), lambda p: ({"a": "%s"}, p), lambda p: (Summary(card=p, pin="4711"),)],
    ids=["key", "arguments", "own text"],
)
def test_unusual_dictionary_message_is_masked(handle, mailoutbox, arguments):
    handle("")
    run_with_secret(lambda password: logging.getLogger("shop").error(*arguments(password)))

    (email,) = mailoutbox
    assert "••••" in email.subject
    assert SECRET not in email.subject + email.body
    assert "4711" not in email.subject


def test_filters_get_the_real_exception_and_the_handler_a_traceback(handle, mailoutbox):
    class Located(AdminEmailHandler):
        def emit(self, record):
            record.lineno = record.exc_info[2].tb_lineno
            super().emit(record)

    def log(password):
        for error in (ValueError(password), KeyError(password)):
            logging.getLogger("shop").error("declined", exc_info=error)

    handler = Located()
    handler.addFilter(lambda record: record.exc_info[0] is not ValueError)
    handle("", lambda: handler)
    run_with_secret(log)

    (email,) = mailoutbox
    assert "KeyError: '••••'" in email.body


def test_dictionary_that_changes_while_it_is_masked_does_not_fail_the_job():
    totals = {}

    class Growing:
        def __repr__(self):  # Another thread can add an item at this point.
            totals[len(totals)] = 1
            return "growing"

    totals.update(first=Growing(), last=1)
    run_with_secret(lambda password: logging.getLogger("shop").error(totals))


def test_secret_that_is_part_of_the_name_exc_info():
    masked = log_events.masked_event({"exc_info": KeyError()}, secrets_masker(["info"]))
    assert list(masked) == ["exc_info"]


def test_filter_can_remove_the_traceback(handle, mailoutbox):
    def strip(record):
        record.exc_info = record.exc_text = None
        return True

    handler = AdminEmailHandler()
    handler.addFilter(strip)
    handle("", lambda: handler)
    run_with_secret(lambda _: logging.getLogger("shop").error("no", exc_info=KeyError("4711")))

    (email,) = mailoutbox
    assert "KeyError" not in email.body


def test_structlog_shows_no_secret_among_the_local_variables(handle, mailoutbox):
    formatter, processors = structlog.stdlib.ProcessorFormatter, structlog.processors
    logger = structlog.wrap_logger(logging.getLogger("shop"), [formatter.wrap_for_formatter])
    steps = [formatter.remove_processors_meta, processors.dict_tracebacks]
    handler = AdminEmailHandler()
    handler.setFormatter(formatter(processors=[*steps, processors.JSONRenderer()]))

    def log(password):
        try:
            raise TimeoutError
        except TimeoutError:
            logger.error("declined", exc_info=True)

    handle("", lambda: handler)
    run_with_secret(log)

    (email,) = mailoutbox
    assert "TimeoutError" in email.body
    assert SECRET not in email.body


@pytest.fixture(params=["text", "frames"])
def structured_log(request, handle):
    """Return the stream of a handler that formats the exception and ``extra`` itself."""
    processors, stdlib = structlog.processors, structlog.stdlib
    show = {"text": processors.format_exc_info, "frames": processors.dict_tracebacks}
    steps = [stdlib.ExtraAdder(), stdlib.ProcessorFormatter.remove_processors_meta]
    steps += [show[request.param], processors.JSONRenderer(ensure_ascii=False)]
    handler = logging.StreamHandler(io.StringIO())
    handler.setFormatter(stdlib.ProcessorFormatter(processors=steps))
    handle("", lambda: handler)
    return handler.stream


@pytest.mark.parametrize("is_in_text", [True, False])
def test_formatter_that_renders_the_exception_shows_no_secret(structured_log, is_in_text):
    def log(password):
        try:
            raise TimeoutError(password if is_in_text else "")
        except TimeoutError:
            logging.getLogger("shop").exception("declined")

    run_with_secret(log)

    assert structured_log.getvalue().count('"event": "declined"') == 1
    assert "TimeoutError" in structured_log.getvalue()
    assert SECRET not in structured_log.getvalue()


def test_structured_log_has_a_failed_call_without_its_secret(structured_log):
    tasks.refuse.enqueue(SECRET)
    run_due()

    assert '"run_id"' in structured_log.getvalue()
    assert "Declined" in structured_log.getvalue()
    assert SECRET not in structured_log.getvalue()


@pytest.mark.parametrize(
    "value",
    [
        str,
        str.encode,
        lambda p: [p],
        lambda p: (p,),
        lambda p: {p},
        dataclasses.make_dataclass("Card", ["number"]),
        lambda p: {"cards": [p]},
        lambda p: FileNotFoundError(2, "No such file", p),
    ],
    ids=["text", "bytes", "list", "tuple", "set", "dataclass", "nested", "file name"],
)
def test_extra_is_masked(structured_log, value):
    def log(password):
        logging.getLogger("shop").error("no", extra={"card": value(password), "ids": [1]})

    run_with_secret(log)

    assert "••••" in structured_log.getvalue()
    assert '"ids": [1]' in structured_log.getvalue()
    assert SECRET not in structured_log.getvalue()


def test_extra_that_cannot_be_shown_does_not_fail_the_job():
    class Broken:
        def __repr__(self):
            raise AttributeError

    run_with_secret(lambda _: logging.getLogger("shop").error("no", extra={"rows": [Broken()]}))


def test_email_behind_a_memory_handler_shows_no_secret(handle, mailoutbox):
    handle("", lambda: MemoryHandler(1, target=AdminEmailHandler(include_html=True)))
    run_with_secret(lambda p: logging.getLogger("shop").error("no", exc_info=KeyError(p)))

    (email,) = mailoutbox
    assert "KeyError: '••••'" in email.body
    assert SECRET not in email.body + email.alternatives[0].content


@pytest.mark.parametrize("formatter", [None, logging.Formatter()], ids=["none", "plain"])
def test_error_trackers_handler_gets_the_real_exception(handle, formatter):
    handler, error = MemoryHandler(10), KeyError()
    handler.setFormatter(formatter)
    handle("", lambda: handler)
    run_with_secret(lambda _: logging.getLogger("shop").error("no", exc_info=error))

    assert [record.exc_info[1] for record in handler.buffer] == [error]


class Redacting(logging.Formatter):
    def formatException(self, exc_info):
        return super().formatException(exc_info).replace("4711", "[card]")


def add_handler(handle, handler, formatter):
    handler.setFormatter(formatter)
    handle("shop", lambda: handler)
    return handler


def log_card(password):
    logging.getLogger("shop").error("no", exc_info=KeyError(4711, password))


def test_formatter_still_redacts_the_traceback(handle):
    handler = add_handler(handle, logging.StreamHandler(io.StringIO()), Redacting())
    run_with_secret(log_card)

    assert "KeyError: ([card], '••••')" in handler.stream.getvalue()


def test_later_handler_gets_what_a_filter_has_added(handle):
    first = add_handler(handle, logging.StreamHandler(io.StringIO()), Redacting())
    first.addFilter(lambda record: setattr(record, "tenant", "acme") or True)
    later = logging.StreamHandler(io.StringIO())
    add_handler(handle, later, logging.Formatter("%(tenant)s"))
    run_with_secret(lambda password: [log_card(password), log_card(password)])

    assert later.stream.getvalue().count("acme") == 2
    assert len(first.filters) == 2


def test_handler_without_emit_does_not_fail_the_job(handle):
    class Direct(logging.Handler):
        def handle(self, record):
            return self.filter(record)

    add_handler(handle, Direct(), Redacting())
    run_with_secret(log_card)


def test_sentrys_handler_gets_the_real_exception_despite_a_formatter(handle):
    handler, kinds = add_handler(handle, EventHandler(), Redacting()), []
    handler.emit = lambda record: kinds.append(record.exc_info[0])
    run_with_secret(log_card)

    assert kinds == [KeyError]


def test_no_stand_in_without_an_exception(handle):
    handler = add_handler(handle, logging.StreamHandler(io.StringIO()), Redacting())
    run_with_secret(lambda _: logging.getLogger("shop").error("no", exc_info=(None, None, None)))

    assert handler.stream.getvalue() == "no\nNoneType: None\n"
