"""The run bookkeeping that nodes and Celery consumers share."""

from typing import Any

import pytest
from django.db import OperationalError, connection

from distcron_app.clock import Clock
from distcron_app.models import Run
from tests.integration.scheduler.running_job import RunningJob

pytestmark = pytest.mark.django_db


def test_a_finished_run_is_logged_with_its_job_and_duration() -> None:
    job = RunningJob()
    job.finish("succeeded", seconds=1.25)
    entry = job.events["run_finished"]
    assert (entry["job"], entry["duration_seconds"]) == (job.run.job, 1.25)
    assert not job.session.runs


def test_flags_are_saved_after_a_database_error() -> None:
    def fail_updates(execute: Any, sql: str, *args: Any) -> Any:
        if sql.startswith("UPDATE"):
            raise OperationalError("connection lost")
        return execute(sql, *args)

    job = RunningJob()
    job.session.heartbeat.add_lost({job.run.pk: "expired"})
    job.session.cancel_lost_leases()
    job.session.record_timeout(job.run.pk, "too slow")
    with connection.execute_wrapper(fail_updates), pytest.raises(OperationalError):
        job.session.save_flags()
    job.session.save_flags()
    job.run.refresh_from_db()
    assert job.run.details == {"lease_lost": "expired"}
    assert job.run.over_limit_at is not None


@pytest.mark.parametrize(
    ("max_recoveries", "state", "event"),
    [(1, "queued", "recovered"), (0, "failed", "run_finished")],
)
def test_a_job_that_stops_at_shutdown_is_not_logged_as_rejected(
    max_recoveries: int, state: str, event: str
) -> None:
    job = RunningJob("at_least_once", max_recoveries=max_recoveries)
    job.finish("cancelled", reason="shutdown", is_logged=True)
    assert (job.run.state, list(job.events)) == (state, [event])


@pytest.mark.parametrize(
    ("changes", "expected"), [({}, []), ({"owner_token": "other"}, ["lease_lost"])]
)
@pytest.mark.parametrize(
    ("delivery", "state"), [("transactional", "succeeded"), ("at_most_once", "failed")]
)
def test_a_committed_run_loses_its_lease_only_to_another_owner(
    changes: dict[str, str], expected: list[str], delivery: str, state: str
) -> None:
    job = RunningJob(delivery)
    Run.objects.update(state=state, finished_at=Clock().now(), **changes)
    job.session.apply_cancellations()
    assert list(job.events) == job.stop_reasons == expected
