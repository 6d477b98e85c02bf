"""Grouping, retrying and silencing failures."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils.http import urlencode

from distcron_app import lifecycle
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.models import AuditEntry, FailureSilence, Node, Run
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.history.failures import failure_groups
from distcron_app.queries.monitoring.overview import overview
from tests.factories import VIEWS, make_node, make_past_run, make_schedule, make_user
from tests.integration.lifecycle.fixtures import report, started_run

pytestmark = pytest.mark.django_db

KEY = "0123456789abcdef"
BOOM = "OSError in shop.send"


def path(name: str, target: Any, failure: str = BOOM) -> str:
    query = urlencode({"failure": failure, "days": 1})
    return f"{reverse(f'distcron:{name}', args=[target.pk])}?{query}"


def test_a_run_stores_its_failure_fingerprint() -> None:
    failed, stopped, fine = (started_run(make_node()) for _ in range(3))
    lifecycle.finish(
        [
            report(failed, state="failed", reason="error", fingerprint=BOOM),
            report(stopped, state="failed", reason="timeout"),
            report(fine),
        ]
    )
    stored = dict(Run.objects.values_list("pk", "fingerprint"))
    assert stored == {failed.run_id: BOOM, stopped.run_id: "timeout", fine.run_id: None}


def test_a_lost_run_has_its_reason_until_its_node_reports_after_all() -> None:
    own = started_run(make_node())
    Node.objects.update(state="dead", expires_at=DatabaseNow(timedelta(seconds=-1)))
    lifecycle.recover()
    assert Run.objects.get().fingerprint == "node_died"
    lifecycle.finish([report(own)])
    assert Run.objects.get().fingerprint is None


def test_groups_are_by_schedule_and_cause_and_take_four_queries() -> None:
    close, digest = make_schedule("close"), make_schedule("digest")
    first, second = make_node("web-1"), make_node("web-2")
    now = database_now()
    for own, holder in ((close, first), (close, second), (digest, first)):
        make_past_run(own, "failed", node=holder, fingerprint=BOOM)
    newest = make_past_run(close, "lost", node=second, fingerprint="node_died")
    make_past_run(close, "failed", fingerprint=BOOM, finished_at=now - timedelta(days=2))
    make_past_run(close, "succeeded")
    with CaptureQueriesContext(connection) as queries:
        groups = failure_groups(now - timedelta(days=1))
        found = [
            (each.newest.schedule, each.error_type, each.location, each.count) for each in groups
        ]
    assert len(queries) == 4
    assert found == [
        (close, "node_died", "", 1),
        (digest, "OSError", "shop.send", 1),
        (close, "OSError", "shop.send", 2),
    ]
    assert groups[0].newest == newest
    assert groups[2].nodes == ("web-1", "web-2")


def test_a_group_is_run_again_after_its_count_was_shown(admin_client: Client) -> None:
    schedule = make_schedule("close")
    alike = [make_past_run(schedule, "failed", fingerprint=BOOM) for _ in range(3)]
    other = make_past_run(schedule, "failed", fingerprint="ValueError in shop.close")
    address = path("run_failures_again", schedule)
    batch = admin_client.get(address).context["batch"]
    assert batch.total == 3
    admin_client.post(address, {"idempotency_key": KEY, "reason": "nothing was counted"})
    assert not Run.objects.filter(state="queued").exists()
    form = batch.form_fields() | {"idempotency_key": KEY, "reason": "mail is back"}
    for _ in range(2):
        answer = admin_client.post(address, form)
        assert answer["Location"] == reverse("distcron:failures")
    queued = Run.objects.filter(state="queued")
    assert sorted(queued.values_list("pk", flat=True)) == [each.pk for each in alike]
    other.refresh_from_db()
    assert other.state == "failed"
    entries = AuditEntry.objects.filter(verb="run_again", reason="mail is back")
    assert entries.count() == 3


def test_a_group_without_an_error_is_named_by_its_reason_in_words(admin_client: Client) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule, "lost", reason="node_died", fingerprint="node_died")
    for verb in ("run_failures_again", "silence_failures"):
        html = admin_client.get(path(verb, schedule, "node_died")).text
        assert "<p>The node stopped" in html


def test_runs_of_a_group_start_sequentially(admin_client: Client) -> None:
    schedule = make_schedule("close")
    for _ in range(2):
        make_past_run(schedule, "failed", fingerprint=BOOM)
    address = path("run_failures_again", schedule)
    form = admin_client.get(address).context["batch"].form_fields()
    admin_client.post(address, form | {"idempotency_key": KEY})
    holder = make_node()
    queued = list(Run.objects.queued_due().startable())
    tokens = {each.pk: f"{each.pk:032}" for each in queued}
    (claimed,) = lifecycle.claim_queued(tokens, holder.pk).runs
    lifecycle.start([claimed], holder.pk)
    assert not list(Run.objects.queued_due().startable())
    lifecycle.finish([report(claimed)])
    assert len(Run.objects.queued_due().startable()) == 1


@pytest.mark.tier("ci")
def test_a_silenced_failure_is_shown_but_needs_no_attention(admin_client: Client) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule, "failed", fingerprint=BOOM, error="OSError: no route")
    until = (database_now() + timedelta(days=2)).strftime("%Y-%m-%dT%H:%M:%S")
    given = {"idempotency_key": KEY, "reason": "vendor outage", "until": until}
    assert admin_client.post(path("silence_failures", schedule), given).status_code == 302
    html = admin_client.get(reverse("distcron:failures")).text
    assert ("silenced" in html, "vendor outage" in html) == (True, True)
    assert overview(read_membership()).failures == []
    assert AuditEntry.objects.get().verb == "silence"
    FailureSilence.objects.update(until=database_now() - timedelta(seconds=1))
    assert len(overview(read_membership()).failures) == 1


@pytest.mark.tier("ci")
def test_a_silence_is_ended_before_its_time_once_however_often_it_is_sent(
    admin_client: Client,
) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule, "failed", fingerprint=BOOM)
    until = (database_now() + timedelta(days=2)).strftime("%Y-%m-%dT%H:%M:%S")
    begun = {"idempotency_key": KEY, "reason": "vendor outage", "until": until}
    admin_client.post(path("silence_failures", schedule), begun)
    shown = admin_client.get(reverse("distcron:failures")).text
    assert reverse("distcron:end_silence", args=[schedule.pk]) in shown
    for _ in range(2):
        answer = admin_client.post(path("end_silence", schedule), {"idempotency_key": KEY})
        assert answer["Location"] == reverse("distcron:failures")
    assert len(overview(read_membership()).failures) == 1
    # Resubmitting the first form with the Back button does not silence it again.
    assert admin_client.post(path("silence_failures", schedule), begun).status_code == 302
    assert not FailureSilence.objects.exists()
    verbs = AuditEntry.objects.order_by("pk").values_list("verb", flat=True)
    assert list(verbs) == ["silence", "end_silence"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("name", "permission"),
    [
        ("run_failures_again", "run_schedule"),
        ("silence_failures", "silence_failure"),
        ("end_silence", "silence_failure"),
    ],
)
def test_each_action_asks_for_its_permission(client: Client, name: str, permission: str) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule, "failed", fingerprint=BOOM)
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    assert client.post(path(name, schedule), {"idempotency_key": KEY}).status_code == 403
    client.force_login(make_user(*VIEWS, permission, username="ratna", is_staff=False))
    assert client.get(path(name, schedule)).status_code == 200


def test_the_run_page_says_how_often_its_failure_was_seen(admin_client: Client) -> None:
    schedule = make_schedule("close")
    alike = [
        make_past_run(schedule, "failed", fingerprint=BOOM, error="OSError: no route")
        for _ in range(2)
    ]
    make_past_run(schedule, "failed", fingerprint="ValueError", error="ValueError: no")
    html = admin_client.get(alike[0].get_absolute_url()).text
    assert "2 times since" in html
    query = urlencode(
        {"schedule": schedule.pk, "failure": BOOM, "state": ["failed", "lost"]}, doseq=True
    )
    listed = admin_client.get(f"{reverse('distcron:runs')}?{query}").text
    assert listed.count('<th scope="row">') == 2
