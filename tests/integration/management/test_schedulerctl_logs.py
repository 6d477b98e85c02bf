"""``schedulerctl logs``."""

import doctest
import itertools
import json
import threading

import pytest
from django.core.management.base import OutputWrapper
from django.db import connection, transaction

from distcron_app.management.cli.output import progress, run_display
from distcron_app.management.cli.output.run_display import appended_text
from distcron_app.management.cli.subcommands import logs
from distcron_app.models import Run, RunOutput
from tests.factories import make_invoice_schedule, make_past_run, write_output
from tests.integration.schedulerctl import ctl
from tests.services import wait_for

pytestmark = pytest.mark.django_db


def test_prints_the_current_output_of_a_running_job() -> None:
    run = make_past_run(make_invoice_schedule(), "running", attempt=1)
    write_output(run, "page 1\npage 2\n")

    answer = ctl("output", f"#{run.pk}")

    assert (answer.code, answer.out, answer.error) == (0, "page 1\npage 2\n", "")


def test_a_run_without_output_gets_a_notice() -> None:
    run = make_past_run(make_invoice_schedule(), "succeeded")

    answer = ctl("output", str(run.pk))

    assert (answer.code, answer.out) == (0, "")
    assert answer.error == f"run {run.pk} (succeeded) has no output\n"


def test_an_unknown_run_exits_with_4() -> None:
    assert ctl("output", "7").code == 4


def test_control_characters_do_not_reach_the_terminal() -> None:
    run = make_past_run(make_invoice_schedule(), "running", attempt=1)
    write_output(run, "\x1b[31mred\x1b[0m\x07\n")

    assert ctl("output", str(run.pk)).out == "red\\x07\n"


def test_json_has_the_run_and_its_output() -> None:
    run = make_past_run(make_invoice_schedule(), "failed", attempt=1)
    write_output(run, "page 1\n")

    answer = ctl("output", str(run.pk), "--json")

    shown = json.loads(answer.out)
    assert (shown["verb"], shown["run"]["id"], shown["output"]) == ("output", run.pk, "page 1\n")
    assert answer.code == 0


def test_to_follow_a_run_that_failed_exits_with_1_and_says_why() -> None:
    run = make_past_run(make_invoice_schedule(), "failed", attempt=1, error="OSError: no route")
    write_output(run, "page 1")

    answer = ctl("output", str(run.pk), "--follow")

    assert (answer.code, answer.out) == (1, "page 1\n")
    assert answer.error == f"run {run.pk}: failed, OSError: no route"


@pytest.mark.django_db(transaction=True)
def test_follows_a_run_to_its_end_and_through_a_second_attempt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(logs, "_POLL_SECONDS", 0.01)
    run = make_past_run(make_invoice_schedule(), "running", attempt=1)
    write_output(run, "one\n")
    printed: list[str] = []
    real = logs._print
    monkeypatch.setattr(logs, "_print", lambda c, text: (printed.append(text), real(c, text)))

    def work() -> None:
        def saw(text: str) -> None:
            wait_for(lambda: text in "".join(printed), what=f"{text!r} to be printed")

        try:
            saw("one\n")
            write_output(run, "one\ntwo")
            saw("two")
            with transaction.atomic():
                RunOutput.objects.filter(run=run).delete()
                Run.objects.filter(pk=run.pk).update(attempt=2)
            write_output(run, "again\n")
            saw("again")
        finally:
            # The command follows the run until it ends, also if a wait above has failed.
            Run.objects.filter(pk=run.pk).update(state="succeeded")
            connection.close()

    thread = threading.Thread(target=work)
    thread.start()
    answer = ctl("output", str(run.pk), "--follow")
    thread.join()

    assert (answer.code, answer.out, answer.error) == (0, "one\ntwo\nagain\n", "attempt 2\n")


def test_the_examples_of_the_docstrings_pass() -> None:
    result = doctest.testmod(run_display)
    assert (result.failed, result.attempted > 0) == (0, True)


def test_a_text_of_which_nothing_is_left_is_shown_as_a_whole() -> None:
    assert appended_text("one\n", "[... 4 bytes cut ...]\nnine\n") is None


@pytest.mark.parametrize("verb", ["logs", "tail"])
def test_a_redrawn_line_shows_its_last_state_except_in_json(verb: str) -> None:
    run = make_past_run(make_invoice_schedule(), "succeeded", attempt=1)
    write_output(run, "\r 10%\r100%\n")

    assert "100%" in map(str.strip, ctl(verb, str(run.pk)).lines)
    assert "\\r 10%\\r100%" in ctl(verb, str(run.pk), "--json").out


@pytest.mark.parametrize(
    ("is_tty", "pieces", "printed"),
    [
        (False, ["a\n\r10%", "\r20%", "\r30%\nb"], "a\n30%\nb\n"),
        (False, ["10%", "\r20%", "\r30%"], "10%\n30%\n"),
        (False, ["a", "b\r", "\nc"], "ab\nc\n"),
        (True, ["a\n\r10%", "", "\r20%\nb"], "a\n10%\r   \r20%\nb\n"),
    ],
)
def test_follows_a_line_that_is_redrawn_between_polls(
    monkeypatch: pytest.MonkeyPatch, is_tty: bool, pieces: list[str], printed: str
) -> None:
    run = make_past_run(make_invoice_schedule(), "running", attempt=1)
    outputs = list(itertools.accumulate(pieces))

    class JobClock(progress.Clock):
        def wait(self, event: threading.Event, seconds: float) -> None:
            write_output(run, outputs.pop(0))
            if not outputs:
                Run.objects.filter(pk=run.pk).update(state="succeeded")

    monkeypatch.setattr(progress, "Clock", JobClock)
    monkeypatch.setattr(OutputWrapper, "isatty", lambda self: is_tty)

    assert ctl("logs", str(run.pk), "--follow").out == printed
