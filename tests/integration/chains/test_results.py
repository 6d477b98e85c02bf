"""A follower gets its parent's real result, or fails when it reads it."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from distcron_app import JobContext, ParentRun, cron, job, schedules
from distcron_app.errors import JobError
from distcron_app.lifecycle.claims.claim_loading import to_claimed_runs
from distcron_app.models import ChainLink, ChainStart, Run, RunOutput, Schedule
from distcron_app.operations import runs
from distcron_app.queries.history.attempts import masked_checkpoint
from distcron_app.scheduler.runs.assignments import build_assignment
from distcron_app.testing import frozen_clock, make_context, run_due, run_job
from distcron_app.workers import wire
from tests.code import Code

NINE = datetime(2024, 1, 8, 9, tzinfo=UTC)
SECOND = timedelta(seconds=1)
SECRET = 'q1"é-2024'
DEEP = json.loads("[" * 120 + "]" * 120)


@pytest.fixture(autouse=True)
def _site(db, monkeypatch):
    Code(monkeypatch)
    Schedule.objects.all().delete()
    with frozen_clock(NINE - SECOND):
        yield


def chain(value, *followers, **options):
    """Create a parent that has a secret and returns ``value``, and a line of followers."""
    job(name="parent")(lambda key: value)
    daily = cron("0 9 * * *", timezone="UTC")
    last = schedules.create_or_update(
        "parent", "parent", daily, arguments={"key": SECRET}, **options
    )
    for number, function in enumerate(followers):
        job(name=f"step{number}")(function)
        follower = schedules.create_or_update(f"step{number}", f"step{number}", None)
        ChainLink.objects.create(schedule=last, follower=follower)
        last = follower


@pytest.mark.parametrize("delivery", ["at_most_once", "transactional"])
@pytest.mark.parametrize(
    "value",
    [
        {"path": f"exports/{SECRET}"},
        list(range(20_000)),
        {"repr": "mine"},
        "••••",
        "a\x00\ud800",
        {"zz": 1e20, "a": 0.1 + 0.2},
        DEEP,
        None,
    ],
    ids=["masked", "long", "repr", "mask", "unstorable", "numbers", "deep", "none"],
)
def test_a_follower_gets_the_real_result(value, delivery):
    seen = []
    chain(value, lambda ctx: seen.append(ctx.parent.result), delivery=delivery)
    run_due(NINE)
    assert repr(seen) == repr([value])


def test_the_parents_secret_stays_masked_along_the_chain():
    def relay(ctx: JobContext):
        print(ctx.parent, ctx.parent.result)
        return ctx.parent.result

    def fail(ctx: JobContext):
        ctx.checkpoint(ctx.parent.result)
        ctx.progress(5, ctx.parent.result["path"])
        raise OSError(ctx.parent.result["path"], SECRET in ctx.parent.result["path"])

    chain({"path": f"exports/{SECRET}"}, relay, fail)
    last = run_due(NINE)[-1]
    assert last.error == "OSError: [Errno exports/••••] True"
    assert masked_checkpoint(last) == {"path": "exports/••••"}
    shown = [*Run.objects.values("result", "progress_message"), *RunOutput.objects.values()]
    assert "-2024" not in str(shown)


def test_a_retry_a_rerun_and_a_worker_get_it_after_the_parent_is_pruned():
    seen = []
    chain(SECRET, lambda ctx: seen.append(ctx.parent.result) or 1 / 0)
    parent, failed = run_due(NINE)
    parent.delete()
    (claimed,) = to_claimed_runs([failed])
    reader = wire.AssignmentReader()
    for command in json.loads(json.dumps([*wire.assignment_commands([build_assignment(claimed)])])):
        seen += [each.context().parent.result for each in reader.feed(*command)]
    runs.retry_run(failed, actor="test", via="cli")
    run_due(SECOND)
    runs.run_now(schedules.get("step0"), nominal_at=NINE, actor="test", via="cli")
    run_due(SECOND)
    assert seen == [SECRET] * 4


@pytest.mark.parametrize("value", [{1, 2}, "x" * 1_000_001], ids=["not-json", "too-long"])
def test_only_a_follower_that_reads_a_lost_result_fails(value):
    chain(value, lambda ctx: ctx.parent.result)
    job(name="other")(lambda ctx: repr(ctx))
    other = schedules.create_or_update("other", "other", None)
    ChainLink.objects.create(schedule=schedules.get("parent"), follower=other)
    found = {run.job: run for run in run_due(NINE)}
    assert (found["step0"].state, found["other"].state) == ("failed", "succeeded")
    assert f"parent run {found['parent'].pk} (parent)" in found["step0"].error


@pytest.mark.parametrize(
    ("value", "state"), [([SECRET], "failed"), ([0] * 40_000, "failed"), ([7], "succeeded")]
)
def test_a_parent_that_an_earlier_release_has_run(value, state):
    chain(value, lambda ctx: ctx.attempt / (ctx.attempt - 1) and ctx.parent.result)
    run = run_due(NINE)[-1]
    ChainStart.objects.update(exact_result=None)
    runs.retry_run(run, actor="test", via="cli")
    assert [run.state for run in run_due(SECOND)] == [state]


def test_a_run_without_followers_stores_no_exact_result():
    chain([SECRET])
    assert [run.result for run in run_due(NINE)] == [["••••"]]
    assert not RunOutput.objects.exists()


def test_a_test_cannot_pass_a_masked_result_unnoticed():
    chain([SECRET], lambda ctx: ctx.parent.result)
    parent = ParentRun(
        run_id=1,
        attempt=1,
        schedule_key="parent",
        state="succeeded",
        reason="",
        scheduled_at=NINE,
        result=run_job("parent", {"key": SECRET}),
    )
    with pytest.raises(JobError, match="parent run 1"):
        run_job("step0", context=make_context(parent=parent))
