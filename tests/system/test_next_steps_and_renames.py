"""Work that waits behind another run: a job's own next step, and a retry of a renamed job."""

from tests.system.cluster import manage
from tests.system.next_release import NEXT_RELEASE

FIRST_STEP = """
from datetime import timedelta
from distcron_app import schedules
schedules.run_once("tests.system.app.step", timedelta(0), key="steps", arguments={"page": 1})
"""
RENAME = """
from distcron_app import lifecycle
from distcron_app.models import Run, Schedule
lifecycle.queue_manual(Schedule.objects.get(), by="test")
Run.objects.update(job="tests.system.app.old_name", attempt=1, reason="retry")
"""


def test_job_schedules_its_own_next_step_without_delay(make_cluster):
    cluster = make_cluster()
    cluster.start_nodes(2, **NEXT_RELEASE)

    manage(cluster.env | NEXT_RELEASE, "shell", "--command", FIRST_STEP)

    cluster.wait_for_run("steps", count=5, state="succeeded")
    assert [run["state"] for run in cluster.runs("steps")] == ["succeeded"] * 5


def test_retry_of_a_renamed_job_does_not_block_its_schedule(make_cluster):
    cluster = make_cluster()
    cluster.add("feed", "touch", every=1)
    manage(cluster.env, "shell", "--command", RENAME)
    cluster.add("stale", "old_name", kind="manual", planned=False)

    node = cluster.start_node()

    cluster.wait_for_run("feed", state="succeeded")
    assert len(cluster.runs("feed", state="failed", reason="job_not_found")) == 1
    node.wait_for_event("schedule_problem", schedule="stale")
