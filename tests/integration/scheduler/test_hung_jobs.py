"""A hung job keeps its alert and its own limits, and can be forced to stop."""

from datetime import timedelta

import pytest
from django.urls import reverse

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Node, Run
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.documents.runs import read_run_details
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.workers.attempts.placement import Placement
from tests.factories import make_past_run, make_run
from tests.integration.manual_retries import queue_retry
from tests.integration.notifications.incidents import HOUR, MINUTE, check, update
from tests.integration.scheduler.running_job import RunningJob
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("frozen_clock")]


def hung(**options):
    """Return a job that has run for an hour, during which three runs were skipped."""
    job = RunningJob(notify="ops@example.com", **options)
    started_at = database_now() - HOUR
    Run.objects.update(started_at=started_at, first_started_at=started_at)
    for _ in range(3):
        make_past_run(job.run.schedule, "skipped", reason="overlap")
    return job


def cancel(job, ago=MINUTE):
    lifecycle.request_cancel([job.run.pk], cause="by ops: hung")
    Run.objects.filter(pk=job.run.pk).update(cancel_requested_at=database_now() - ago)


def force(job, *flags):
    return ctl("cancel", str(job.run.pk), "--force", "--reason", "hung", *flags)


def advice(job):
    return read_run_details(job.run.pk).explanation.advice


def is_blocked(job):
    return job.run.schedule_id in classify_schedules(read_membership()).ids("blocked")


@pytest.mark.every_database
@pytest.mark.parametrize("edit", [{"run_timeout_seconds": 86_400}, {"state": "exhausted"}])
def test_edit_keeps_the_alert_until_the_run_ends(edit):
    job = hung()
    assert check() == ["blocked"]
    update(job.run.schedule, **edit)
    assert check() == ["blocked"]
    job.finish("cancelled", reason="cancelled")
    assert check() == ["blocked", "recovered"]


def test_schedule_that_finishes_during_the_hang_is_blocked():
    job = hung()
    update(job.run.schedule, state="exhausted", state_at=None)
    assert is_blocked(job)


def test_success_beside_the_hung_run_resolves_the_alert():
    job = hung()
    check()
    make_run(job.run.schedule, attempt=1, finished_at=database_now() + MINUTE)
    assert check() == ["blocked", "recovered"]


@pytest.mark.every_database
@pytest.mark.parametrize("option", ["run_timeout_seconds", "total_timeout_seconds"])
def test_added_timeout_excuses_no_skip(option):
    job = hung()
    update(job.run.schedule, **{option: 60})
    assert is_blocked(job)
    update(job.run.schedule, **{option: 86_400})
    job.session.apply_cancellations()
    assert is_blocked(job)
    assert "started without a timeout" in advice(job)
    cancel(job, ago=timedelta())
    assert "SIGTERM" not in advice(job)


def test_removed_timeout_still_applies():
    job = hung(run_timeout_seconds=7200, kill_grace_seconds=77)
    job.placed = Placement("process", 4242)
    update(job.run.schedule, run_timeout_seconds=None, kill_grace_seconds=1)
    job.session.apply_cancellations()
    assert not is_blocked(job)
    assert "7200 s" in advice(job)
    cancel(job)
    assert "The grace period is 77 s" in advice(job)


def test_node_writes_only_what_has_changed(django_assert_num_queries):
    job = hung()
    with django_assert_num_queries(1):
        job.session.apply_cancellations()
    cancel(job)
    job.session.apply_cancellations()
    with django_assert_num_queries(1):
        job.session.apply_cancellations()


@pytest.mark.every_database
def test_forced_stop_follows_a_cancellation_and_its_grace_period():
    job = hung()
    assert force(job, "--json").data["outcome"] == "asked"
    cancel(job, ago=timedelta(seconds=9))
    assert "10 s" in force(job).error
    cancel(job)
    assert force(job, "--dry-run").code == 0
    job.session.apply_cancellations()
    assert job.stop_reasons == ["cancelled"]

    assert [force(job, "--json").data["outcome"] for _ in range(2)] == ["forced"] * 2
    assert AuditEntry.objects.filter(verb="force_stop").count() == 1
    lifecycle.record_lease_lost({job.run.pk: "expired"}, job.session.runs.tokens([job.run.pk]))
    job.placed = Placement("thread", 4242, [98765])
    job.session.apply_cancellations()
    assert job.stop_reasons == ["cancelled", "forced"]
    assert "run #98765" in advice(job)

    job.finish("cancelled", reason="cancelled")
    assert queue_retry(job.run.pk).details is None


def test_celery_process_is_named_if_it_cannot_force_a_stop():
    job = hung()
    Node.objects.update(pid=777, host="web-2", is_celery=True)
    cancel(job)
    assert "process 777 on web-2" in advice(job)
    assert "process 777 on web-2" in force(job).error


@pytest.mark.parametrize("page", ["distcron:run", "admin:distcron_run_change"])
def test_page_offers_a_forced_stop_after_the_grace_period(admin_client, page):
    job = hung()
    url, link = (reverse(name, args=[job.run.pk]) for name in (page, "distcron:force_stop"))
    assert link not in admin_client.get(url).text
    cancel(job)
    assert link in admin_client.get(url).text
