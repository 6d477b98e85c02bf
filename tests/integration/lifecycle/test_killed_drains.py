"""A node that is killed during its drain, as at a container's stop timeout, has not crashed."""

import pytest
from django.core import mail

from distcron_app import lifecycle
from distcron_app.checks.doctor.shutdown import check_killed_drains
from distcron_app.conf import get_config
from distcron_app.lifecycle import nodes
from distcron_app.models import Attempt, Run
from distcron_app.notifications.outbox import deliver
from distcron_app.notifications.scanner import scan
from tests.factories import make_node
from tests.integration.lifecycle.fixtures import kill_node, started_run
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


def run_on_killed_node(name, stop=lambda node_id: None, **values):
    node = make_node(name)
    run = started_run(node, **values)
    stop(node.pk)
    kill_node(node)
    return run.run_id


def drain(node_id):
    nodes.drain(node_id, 25)


def retire_with_limit(node_id):
    nodes.retire(node_id)
    nodes.drain(node_id, 3600)


def test_only_its_runs_name_the_stop_timeout():
    drained = run_on_killed_node("stopped", drain)
    others = [run_on_killed_node("crashed"), run_on_killed_node("retired", retire_with_limit)]
    clean = make_node("clean")
    drain(clean.pk)
    nodes.deregister(clean.pk)
    run_on_killed_node("stopped", drain, delivery="at_least_once")

    recovered = lifecycle.recover()

    assert (sorted(recovered.lost), len(recovered.requeued)) == ([drained, *others], 1)
    runs = Run.objects.filter(state="lost").order_by("pk")
    assert [(run.reason, "stop timeout" in run.error) for run in runs] == [
        ("node_died", True),
        *[("node_died", False)] * 2,
    ]
    assert "stop timeout" in Attempt.objects.get().error
    shown = " ".join(ctl("show", str(drained)).out.split())
    assert "stop timeout" in shown
    assert "heartbeats" not in shown
    (finding,) = check_killed_drains()
    assert (finding.subject, finding.is_advice) == ("stopped", True)


@pytest.mark.parametrize(("language", "words"), [("en", "stop timeout"), ("id", "batas waktu")])
def test_the_alert_names_the_stop_timeout(settings, language, words):
    settings.DISTCRON = {**settings.DISTCRON, "NOTIFY": ["ops@example.com"]}
    settings.LANGUAGE_CODE = language
    run_on_killed_node("stopped", drain)
    lifecycle.recover()

    scan(get_config())
    deliver(get_config())

    (email,) = mail.outbox
    assert words in email.body
    assert "--drain-seconds" in email.body
