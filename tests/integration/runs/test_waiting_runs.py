"""What happens to waiting runs when their schedule is paused or becomes due again."""

import pytest
from django.urls import reverse

from distcron_app import lifecycle, schedules
from distcron_app.conf import get_config
from distcron_app.lifecycle.types import Failure
from distcron_app.models import Run
from distcron_app.operations.tokens import create_token
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.backlog import backlog
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.queries.run_explanations.loading import read_explanation
from distcron_app.scheduler.once import pending_work
from distcron_app.testing import run_due, run_until
from tests.factories import make_node, make_run
from tests.integration.lifecycle.fixtures import decide, report
from tests.integration.runs.public_jobs import DAY, MINUTE, NINE, link, recording
from tests.integration.schedulerctl import ctl

TIMES = [NINE - 3 * DAY, NINE - 2 * DAY, NINE - DAY]


def with_backlog(**options):
    seen = recording("sync", overlap="queue_all", concurrency_key="erp", **options)
    for at, reason in zip(TIMES, ["", "catch_up", "overlap"], strict=True):
        values = {"scheduled_at": at, "due_at": at, "concurrency_key": "erp"}
        make_run(schedules.get("sync"), "queued", reason=reason, **values)
    return seen


@pytest.fixture
def seen(clock):
    seen = with_backlog()
    schedules.pause("sync", reason="trouble")
    return seen


@pytest.mark.every_database
def test_waiting_runs_start_only_after_the_resume(seen):
    node = make_node()
    run_due()
    tokens = {run.pk: f"{run.pk:032}" for run in Run.objects.all()}
    assert not lifecycle.claim_queued(tokens, node.pk).runs
    assert (seen, pending_work(get_config()), backlog(NINE).waiting) == ([], None, 0)
    assert not classify_schedules(read_membership()).stalls
    assert "resumed" in read_explanation(Run.objects.first(), NINE, with_audit=True).why

    answer = ctl("resume", "sync")
    assert "3 queued runs" in answer.out + answer.error
    assert not classify_schedules(read_membership()).stalls
    run_due()
    assert [ctx.scheduled_at for ctx in seen] == TIMES


def test_automatic_pause_holds_the_rest():
    seen = with_backlog(auto_pause_after=1)
    Run.objects.filter(reason="").update(state="failed", attempt=1, finished_at=NINE - MINUTE)
    run_due()
    assert (len(seen), Run.objects.held().count()) == (0, 2)


@pytest.mark.every_database
def test_manual_runs_backfills_and_retries_pass_held_runs(seen):
    schedules.run_now("sync")
    run_due()
    ctl("backfill", "sync", "--from", "2024-01-01", "--to", "2024-01-01", "--yes")
    make_run(schedules.get("sync"), "queued", reason="retry", attempt=1)
    make_run(schedules.get("sync"), "queued", reason="again")
    run_due()
    assert (len(seen), Run.objects.held().count()) == (4, 3)


@pytest.mark.every_database
@pytest.mark.parametrize("overlap", ["queue_one", "replace"])
def test_schedules_with_the_same_key_ignore_held_runs(seen, overlap):
    other = recording("other", concurrency_key="erp", overlap=overlap)
    chained = recording("chained", None, concurrency_key="erp")
    link("other", "chained")
    run_until(NINE + MINUTE)
    assert (len(other), len(chained), Run.objects.held().count()) == (1, 1, 3)


def test_resume_pages_count_held_runs(seen, admin_client, admin_user):
    pk = schedules.get("sync").pk
    admin = reverse("admin:distcron_schedule_act", args=["resume"])
    for url in (reverse("distcron:resume", args=[pk]), f"{admin}?ids={pk}"):
        assert "3 queued runs" in admin_client.get(url).text
    url = reverse("distcron:api_resume", args=["sync"])
    token = create_token(admin_user, "test", actor="ops", via="cli")[1]
    answer = admin_client.post(url, {}, "application/json", HTTP_AUTHORIZATION=f"Bearer {token}")
    assert answer.json()["held_runs"] == 3


@pytest.mark.every_database
@pytest.mark.parametrize(("stops", "state"), [(True, "failed"), (False, "queued")])
def test_retry_stops_if_the_next_time_passed_during_the_attempt(clock, stops, state):
    recording("slow", max_attempts=9, retry_stops_at_next=stops)
    node, runs = make_node(lease_seconds=3 * 86_400), []
    for at in (NINE, NINE + DAY):
        clock.move_to(at)
        runs += lifecycle.claim([decide(schedules.get("slow"), next_run_at=at + DAY)], node.pk).runs
        lifecycle.start(runs, node.pk)
    (run,) = runs
    lifecycle.finish([report(run, "failed", failure=Failure(exceptions=("builtins.OSError",)))])
    assert Run.objects.get(pk=run.run_id).state == state
