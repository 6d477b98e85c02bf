"""The pages say which jobs a drain or a cancellation stops, and which nodes were replaced."""

from uuid import UUID

import pytest

from distcron_app.lifecycle.attempts.execution import is_forced
from distcron_app.models import AuditEntry
from tests.factories import make_node, make_past_run, make_schedule, make_user
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

KILLED = "killed at the end of the drain period"


def test_drain_names_the_jobs_the_nodes_own_limit_and_the_alternatives(admin_client, client):
    node = make_node("web-1", environment="", drain_seconds=90)
    make_past_run(make_schedule(name="Invoices"), "running", node=node)
    url = f"/cron/nodes/{node.pk}/drain/"
    preview = ctl("drain", "web-1", "--reason", "x", "--dry-run").error
    for text in (admin_client.get(url).text, preview):
        for part in ("Invoices", "after 90 s", "killed 2 s later", "pause", "--hot-restart"):
            assert part in text
    client.force_login(make_user("view_dashboard", "drain_node"))
    without_runs = client.get(url).text
    assert "after 90 s" in without_runs
    assert "Invoices" not in without_runs


@pytest.mark.parametrize("parent", [1, 2])
def test_drain_warns_of_the_same_services_retired_nodes(admin_client, parent):
    node = make_node("web-1", environment="", parent_id=UUID(int=1))
    make_node("web-1", state="draining", retired_at=node.started_at, parent_id=UUID(int=parent))
    preview = ctl("drain", "web-1", "--reason", "x", "--dry-run").error
    for text in (admin_client.get(f"/cron/nodes/{node.pk}/drain/").text, preview):
        assert ("Retired nodes" in text) == (parent == 1)
        assert parent == 2 or "then exits" not in text


@pytest.mark.parametrize(
    ("state", "reason", "error", "advice"),
    [
        ("lost", "shutdown", KILLED, "DRAIN_SECONDS"),
        ("lost", "shutdown", "killed after a second stop signal", "only one stop signal"),
        ("failed", "shutdown", "the node is stopping", "DRAIN_SECONDS"),
        ("lost", "node_died", "", "still alive"),
    ],
)
def test_a_stopped_run_says_how_to_prevent_it(admin_client, state, reason, error, advice):
    run = make_past_run(make_schedule(), state, reason=reason, error=error, node=make_node())
    page, retry = (admin_client.get(f"/cron/runs/{run.pk}/{end}").text for end in ("", "again/"))
    assert advice in page
    assert ("still alive" in page) == ("still alive" in retry) == (reason == "node_died")


def test_indonesian_pages_translate_the_kill_and_the_filters(admin_client):
    run = make_past_run(make_schedule(), "lost", reason="shutdown", error=KILLED)
    admin_client.cookies["django_language"] = "id"
    for path in (f"runs/{run.pk}/", "", "schedules/", f"schedules/{run.schedule_id}/", "failures/"):
        assert "dimatikan di akhir masa drain" in admin_client.get(f"/cron/{path}").text, path
    retry = admin_client.get("/cron/runs/matching/retry/?state=failed&state=lost")
    assert retry.context["filters"] == [("Status", "gagal, hilang")]


@pytest.mark.parametrize("force", [False, True])
def test_the_first_cancel_form_can_force_a_job_in_a_thread(admin_client, settings, force):
    settings.DISTCRON = settings.DISTCRON | {"THREADS": 8}
    run = make_past_run(make_schedule(), "running", node=make_node())
    url = f"/cron/runs/{run.pk}/cancel/"
    assert 'name="force"' in admin_client.get(url).text
    for _click in range(2):
        admin_client.post(url, {"reason": "x", "idempotency_key": "k" * 8, "force": force})
    run.refresh_from_db()
    assert is_forced(run) == force
    verbs = sorted(AuditEntry.objects.values_list("verb", flat=True))
    assert verbs == (["cancel", "force_stop"] if force else ["cancel"])


def test_force_is_not_offered_if_it_would_do_nothing(admin_client):
    for run in (
        make_past_run(make_schedule(), "queued"),
        make_past_run(make_schedule(run_timeout_seconds=600), "running", node=make_node()),
        make_past_run(make_schedule(), "running", node=make_node(is_celery=True)),
    ):
        assert 'name="force"' not in admin_client.get(f"/cron/runs/{run.pk}/cancel/").text


def test_only_cleanly_replaced_nodes_are_folded(admin_client):
    def stopped(name, state="left", **values):
        return make_node(name, state=state, heartbeat_age_seconds=20, lease_seconds=0, **values)

    make_node("web-1", state="dead", heartbeat_age_seconds=3600)
    clean, pod = stopped("web-1"), stopped("pod-a", host="a", queues=["pods"])
    stopped("web-2", host="never-came-back")
    make_past_run(make_schedule(), "lost", node=stopped("web-1"))
    make_node("web-1")
    make_node("pod-b", host="b", queues=["pods"])
    context = admin_client.get("/cron/nodes/").context
    assert set(context["replaced"]) == {clean, pod}
    assert len(context["nodes"]) == 5
