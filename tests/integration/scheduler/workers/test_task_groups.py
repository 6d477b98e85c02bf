"""Jobs and tasks whose exception is in a group, as ``asyncio.TaskGroup`` raises it."""

import asyncio
import logging

import pytest

from distcron_app import GiveUp, JobContext, job, schedules
from distcron_app.models import Run
from distcron_app.testing import run_due
from tests import sample_tasks
from tests.factories import make_schedule
from tests.integration.scheduler.pools import limited_assignment, outcome_of

pytestmark = pytest.mark.usefixtures("own_registry")


async def stopped_between_awaits(context: JobContext, ending: str) -> None:
    async def child() -> None:
        context.cancel("the node is stopping", reason="shutdown")
        if ending == "error":
            raise OSError
        context.check()

    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(child())
    except ExceptionGroup:
        if ending == "logged":
            logging.getLogger("shop").exception("failed")
        elif ending != "caught":
            raise


async def gathers_its_cancellation(context: JobContext) -> None:
    context.cancel("the node is stopping", reason="shutdown")
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError as error:
        raise BaseExceptionGroup("gathered", [error]) from None


@pytest.mark.parametrize("on_loop", [False, True])
def test_a_stop_between_two_awaits_is_a_stop_and_hides_no_error(make_pool, on_loop):
    job(name="tests.group", shared_loop=on_loop)(stopped_between_awaits)
    job(name="tests.gather", shared_loop=on_loop)(gathers_its_cancellation)
    calls = [
        limited_assignment(pk, "tests.group", ending=ending, fail_on_logged_error=True)
        for pk, ending in enumerate(["stop", "logged", "error", "caught"])
    ]
    pool, outcomes = make_pool(processes=1), []
    for call in [*calls, limited_assignment(9, "tests.gather")]:
        pool.submit([call], on_loop=on_loop)
        outcome = outcome_of(pool, call.run_id)
        outcomes.append((outcome.state, outcome.error.partition(":")[0]))
    stopped = ("cancelled", "RunStopped")
    assert outcomes == [stopped, stopped, ("failed", "OSError"), ("succeeded", ""), stopped]


@pytest.mark.django_db
@pytest.mark.parametrize(("kind", "attempts"), [(GiveUp, 1), (ConnectionError, 2)])
def test_a_task_is_retried_by_its_member_and_reports_it(use_tasks, monkeypatch, kind, attempts):
    policy = {"max_attempts": 2, "backoff_delays": [0], "retry_on": [OSError, GiveUp]}
    use_tasks({"tests.sample_tasks.fail": policy})
    monkeypatch.setattr(sample_tasks, "Declined", lambda text: ExceptionGroup("", [kind(text)]))
    result = sample_tasks.fail.enqueue()
    run_due()
    result.refresh()
    assert [error.exception_class for error in result.errors] == [kind] * attempts


@pytest.mark.django_db
def test_the_schedule_of_a_task_matches_the_member(use_tasks, monkeypatch):
    group = ExceptionGroup("", [OSError("declined"), OSError("second")])
    monkeypatch.setattr(sample_tasks, "Declined", lambda text: group)
    job(name="tests.sender")(sample_tasks.fail)
    policy = {"max_attempts": 2, "backoff_delays": "0", "retry_on": "builtins.OSError"}
    make_schedule("nightly", job="tests.sender", **policy)
    schedules.run_now("nightly")
    run_due()
    run = Run.objects.get(job="tests.sender")
    assert (run.state, run.attempt, run.error) == ("failed", 2, "OSError: declined")


@pytest.mark.django_db
@pytest.mark.parametrize("kind", [Exception, ValueError])
def test_the_schedule_of_a_task_shows_the_member_and_not_its_cause(use_tasks, monkeypatch, kind):
    member = kind("row 7 is bad")
    member.__cause__ = kind("invalid literal")
    group = ExceptionGroup("", [member, kind("second")])
    monkeypatch.setattr(sample_tasks, "Declined", lambda text: group)
    job(name="tests.sender")(sample_tasks.fail)
    make_schedule("nightly", job="tests.sender")
    schedules.run_now("nightly")
    run_due()
    assert Run.objects.get(job="tests.sender").error == f"{kind.__name__}: row 7 is bad"
