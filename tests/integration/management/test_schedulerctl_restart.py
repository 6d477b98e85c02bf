"""``schedulerctl restart``, and how retired nodes are shown."""

import socket
import uuid
from pathlib import Path

import pytest
from django.core.management import CommandError, call_command
from django.db.models.signals import post_save
from django.urls import reverse

from distcron_app.lifecycle import node_controls, nodes
from distcron_app.models import AuditEntry, Node, NodeRestart
from distcron_app.queries.cluster.restarts import RestartProgress, update_progress
from tests.factories import make_invoice_schedule, make_node, make_run, make_user
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("instant_waits")]


def make_hot_node(name="web-1", **values):
    return make_node(name, parent_id=uuid.uuid4(), **{"environment": ""} | values)


def restart(*words, answer=lambda request: None):
    def receiver(instance, **_):
        if Node.objects.filter(parent_id=instance.parent_id).exists():
            answer(instance)

    post_save.connect(receiver, NodeRestart)
    try:
        return ctl("restart", "--json", "--timeout=0.1", *words)
    finally:
        post_save.disconnect(receiver, NodeRestart)


def replacing(old, *, retires=True, **values):
    def answer(request):
        make_node(old.name, parent_id=old.parent_id, **values)
        node_controls.end_restarts(old.parent_id, request.pk)
        if retires:
            nodes.retire(old.pk)

    return answer


def outcomes(answer):
    return {each["node"]: each["outcome"] for each in answer.data["nodes"]}


def test_it_succeeds_once_the_node_is_replaced_and_all_show_what_it_finishes(admin_client):
    old = make_hot_node()
    run = make_run(make_invoice_schedule(), "running", node_id=old.pk)
    answer = restart("--drain-seconds=1h", "--reason=v2", answer=replacing(old))
    assert (answer.code, outcomes(answer)) == (0, {"web-1": "replaced"})
    assert NodeRestart.objects.last().drain_seconds == 3600
    assert AuditEntry.objects.get(object_id=str(old.pk)).reason == "v2"
    for text in (answer.error, ctl("nodes").out):
        assert f"invoice-close #{run.pk}" in text
    finishing = {each["id"]: each["finishing"] for each in ctl("nodes", "--json").data["nodes"]}
    assert finishing[str(old.pk)] == [{"id": run.pk, "schedule": "invoice-close"}]
    page = admin_client.get(reverse("distcron:nodes"))
    assert reverse("distcron:run", args=[run.pk]) in page.text
    for name in ("distcron:nodes", "distcron:queue", "admin:distcron_node_changelist"):
        assert "retired<" in admin_client.get(reverse(name)).text


def test_it_waits_while_the_old_node_can_still_claim():
    answer = restart(answer=replacing(make_hot_node(), retires=False))
    assert (answer.code, outcomes(answer)) == (7, {"web-1": "timed_out"})


def test_it_names_each_node_that_was_not_replaced_and_leaves_out_others():
    broken = make_hot_node("broken")
    make_hot_node("slow")
    make_node("plain")
    make_hot_node("staging", environment="staging")
    make_hot_node("leaving", state="draining")
    make_node("worker", is_celery=True)
    answer = restart(
        answer=lambda each: node_controls.end_restarts(broken.parent_id, each.pk, error="oh")
    )
    assert outcomes(answer) == {"broken": "failed", "slow": "timed_out", "plain": "unsupported"}
    assert (answer.code, NodeRestart.objects.count()) == (1, 3)  # One is for all parents.
    assert "broken: oh" in answer.error
    assert "staging, worker" in answer.error


def test_a_name_selects_the_node_of_this_environment():
    node = make_hot_node()
    make_hot_node(environment="staging")
    make_hot_node("web-2")
    assert restart("web-1", "wbe-2").code == 4
    restart("web-1", "web-1")
    assert NodeRestart.objects.get().parent_id == node.parent_id


def test_a_host_with_only_a_retired_node_is_named():
    node = make_hot_node()
    nodes.retire(node.pk)
    assert "Only retired nodes are left of web-1." in restart().error
    assert "0 alive, 1 retired" in ctl("status").out
    make_node(node.name, parent_id=node.parent_id)
    assert "Only retired" not in restart().error


def test_it_needs_a_node_and_the_permission():
    assert restart().code == 1
    NodeRestart.objects.all().delete()
    make_hot_node()
    make_user("view_node", username="ana", is_staff=False)
    assert (restart("--user=ana").code, NodeRestart.objects.exists()) == (5, False)


@pytest.mark.parametrize(("host", "code"), [(socket.gethostname(), 1), ("another", 0)])
def test_a_node_that_stays_beside_the_callers_release_is_reported(host, code):
    own = Path(node_controls.project_directory())
    place = {"host": host, "directory": str(own.parent.with_name("previous") / own.name)}
    assert restart(answer=replacing(make_hot_node(**place), **place)).code == code


@pytest.mark.parametrize(
    ("before", "after", "behind"),
    [("11", "21", ["b"]), ("11", "22", []), ("11", "11", []), ("21", "22", [])],
    ids=["missed", "moved", "one directory", "caught up"],
)
def test_it_says_what_each_node_has_loaded_and_marks_one_left_behind(before, after, behind):
    answers = {}
    for name, old, new in zip("ab", before, after, strict=True):
        node = make_hot_node(name, directory=f"/srv/{old}")
        answers[node.parent_id] = replacing(node, directory=f"/srv/{new}", release=f"v{new}")

    answer = restart(answer=lambda request: answers[request.parent_id](request))

    assert answer.code == 0
    assert f"Node b was replaced. It has loaded /srv/{after[1]} (v{after[1]})." in answer.error
    assert ("Node b on host is unchanged" in answer.error) == bool(behind)
    assert [each["node"] for each in answer.data["nodes"] if each["left_behind"]] == behind
    assert [each["directory"] for each in answer.data["nodes"]] == [f"/srv/{n}" for n in after]


def test_after_a_change_of_environment_the_error_has_the_command_that_works(settings):
    old = make_hot_node("web 1")
    settings.DISTCRON = {**settings.DISTCRON, "ENVIRONMENT": "production"}

    # The node may as well be another site's on this database, so it is not restarted unasked.
    answer = restart()
    assert (answer.code, outcomes(answer)) == (1, {})
    assert "schedulerctl restart 'web 1'" in answer.error

    answer = restart("web 1", answer=replacing(old, environment="production"))
    assert (answer.code, outcomes(answer)) == (0, {"web 1": "replaced"})


def test_a_parent_without_a_node_fails_after_a_while():
    progress = RestartProgress(node=make_hot_node(state="dead"), request_id=1)
    for now, outcome in ((0, None), (29, None), (30, "failed")):
        update_progress([progress], now)
        assert progress.outcome == outcome


@pytest.mark.parametrize("flag", ["--once", "--reload", "--fresh"])
def test_the_flag_is_refused_where_it_cannot_work(flag):
    with pytest.raises(CommandError, match="command line" if flag == "--fresh" else flag) as error:
        call_command("runscheduler", "--hot-restart", flag)
    assert error.value.returncode == 2


def test_the_request_for_starting_nodes_is_audited(admin_client):
    answer = restart("--drain-seconds=5", "--reason=v2")
    assert answer.code == 1
    assert "Unless one is still loading" in answer.error
    entry = AuditEntry.objects.get()
    assert (entry.verb, entry.reason) == ("restart_node", "v2")
    assert entry.after == {"state": "starting", "drain_seconds": 5}
    for name in ("distcron:audit", "admin:distcron_auditentry_changelist"):
        assert "starting" in admin_client.get(reverse(name)).text
