"""A run that has lost a lock or a part of its result is not just "completed successfully"."""

from datetime import timedelta

import pytest
from asgiref.sync import sync_to_async

from distcron_app import JobContext, job, schedules
from distcron_app.database.instants import database_now
from distcron_app.locks import lock
from distcron_app.locks.levels import get_backend
from distcron_app.models import Run
from distcron_app.queries.run_explanations.states import explain_run
from distcron_app.testing import run_due
from tests.integration.runs.public_jobs import DAILY, NINE
from tests.integration.schedulerctl import ctl

SUCCESS = "completed successfully"


def run_once(function, **options):
    job(name="pay")(function)
    schedules.create_or_update("pay", "pay", DAILY, **options)
    (run,) = run_due(NINE)
    assert run.state == "succeeded"
    return run


def lose_lock():
    with lock("books") as held:
        get_backend().release([held._lease])


async def lose_lock_in_a_thread():
    await sync_to_async(lose_lock, thread_sensitive=False)()


@pytest.mark.parametrize("function", [lose_lock, lose_lock_in_a_thread])
def test_the_page_and_the_cli_say_that_a_lock_was_lost(admin_client, function):
    run = run_once(function)
    for text in (admin_client.get(f"/cron/runs/{run.pk}/").text, ctl("show", str(run.pk)).out):
        assert "lock() was lost" in " ".join(text.split())
        assert SUCCESS not in text


@pytest.mark.parametrize("attempt", [1, 2])
def test_only_a_retry_says_that_a_busy_lock_made_it_skip_its_work(attempt):
    @job(name="pay")
    def pay(ctx: JobContext):
        if ctx.attempt < attempt:
            raise OSError("killed")
        with lock("books"):
            lock("books", busy="skip")(print)()

    schedules.create_or_update("pay", "pay", DAILY, max_attempts=2, backoff_delays=[1])
    run_due(NINE)
    run_due(NINE + timedelta(minutes=1))
    run = Run.objects.get(state="succeeded")
    assert ("skipped a function" in explain_run(run, database_now()).warning) is (attempt == 2)


@pytest.mark.parametrize("delivery", ["at_most_once", "transactional"])
@pytest.mark.parametrize(
    ("result", "note"),
    [
        ("x" * 70_000, "70002 bytes of JSON, and the limit is 65536"),
        (dict.fromkeys(range(10), NINE), "not JSON serializable"),
    ],
    ids=["large", "not JSON"],
)
def test_a_cut_result_is_noted(result, note, delivery):
    run = run_once(lambda: result, delivery=delivery)
    explanation = explain_run(run, database_now())
    assert SUCCESS not in explanation.why
    assert "only a part" in explanation.warning
    assert run.text.output.count(note) == 1
    assert "..." in run.result["repr"]


@pytest.mark.parametrize("result", ["x" * 20_000, {"Done...": NINE}], ids=["large", "not JSON"])
def test_a_whole_result_and_a_kept_lock_need_no_note(result):
    run = run_once(lock("books")(lambda: result))
    explanation = explain_run(run, database_now())
    assert (SUCCESS in explanation.why, explanation.warning, run.details) == (True, "", None)
