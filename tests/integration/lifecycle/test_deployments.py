"""Release markers on the dashboard."""

import re
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

import pytest
from django.test import Client

import distcron_app
from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit, nodes
from distcron_app.lifecycle.history.totals import NodeTotals
from distcron_app.models import AuditEntry, Deployment, Node
from distcron_app.queries.cluster.nodes import deployments_since, read_membership
from tests.factories import VIEWS, make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db

MINUTE = timedelta(minutes=1)
DAY = timedelta(days=1)
Begin = Callable[..., Node]


@pytest.fixture
def start_release(settings: Any) -> Callable[..., Node]:
    """Return a function that starts a node with a release, a given number of minutes ago."""

    def begin_one(release: str, ago: int, **given: Any) -> Node:
        settings.DISTCRON = {**settings.DISTCRON, "RELEASE": release}
        newest = Deployment.objects.order_by("pk").values_list("pk", flat=True).last() or 0
        node_id = nodes.register(get_config())
        at = database_now() - ago * MINUTE
        Deployment.objects.filter(pk__gt=newest).update(at=at)
        Node.objects.filter(pk=node_id).update(started_at=at, **given)
        return Node.objects.get(pk=node_id)

    return begin_one


def deployed_releases(minutes: int = 60) -> list[str]:
    members = read_membership()
    return [each.release for each in deployments_since(members, members.now - minutes * MINUTE)]


def test_a_node_reports_its_release(settings: Any) -> None:
    settings.DISTCRON = {"RELEASE": "2.4.1"}
    node_id = nodes.register(get_config())
    assert Node.objects.get(pk=node_id).release == "2.4.1"


def test_a_change_of_the_release_is_marked_once_for_all_nodes(start_release: Begin) -> None:
    start_release("2.4.0", 300, state="left")
    start_release("2.4.0", 200, state="dead")
    for ago in (9, 8, 7):
        start_release("2.4.1", ago)
    assert deployed_releases() == ["2.4.1"]


def test_a_restart_is_not_a_change(start_release: Begin) -> None:
    start_release("2.4.1", 300, state="left")
    start_release("2.4.1", 9)
    assert deployed_releases() == []


def test_a_rollback_is_also_a_change(start_release: Begin) -> None:
    start_release("2.4.0", 300, state="left")
    start_release("2.4.1", 20, state="left")
    start_release("2.4.0", 9)
    assert deployed_releases() == ["2.4.1", "2.4.0"]


def test_without_the_setting_a_newer_distcron_is_marked(
    start_release: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    start_release("", 300, state="left")
    newer = f"{distcron_app.__version__}.post1"
    monkeypatch.setattr(distcron_app, "__version__", newer)
    start_release("", 9)
    assert deployed_releases() == [f"distcron {newer}"]


def test_it_costs_nothing_while_no_node_has_started(
    start_release: Begin, django_assert_num_queries: Any
) -> None:
    start_release("2.4.1", 90)
    members = read_membership()
    with django_assert_num_queries(0):
        assert deployments_since(members, members.now - 60 * MINUTE) == []


def test_the_table_beside_the_charts_has_each_mark(start_release: Begin, client: Client) -> None:
    start_release("2.4.0", 300, state="left")
    newer = start_release("<b>2.4.1</b>", 9)
    make_schedule("close")
    _end_a_run(database_now())
    client.force_login(make_user("view_dashboard", username="siti", is_staff=False))
    html = client.get("/cron/").text
    minute = int(newer.started_at.replace(second=0, microsecond=0).timestamp())
    (row,) = re.findall(rf'<tr data-at="{minute}">.*?</tr>', html)
    assert "▲ &lt;b&gt;2.4.1&lt;/b&gt;" in row
    assert html.count("▲") == 1


def test_marks_outlast_the_rows_of_nodes(start_release: Begin) -> None:
    start_release("2.4.0", 60 * 24 * 9, state="left", heartbeat_at=database_now() - 8 * DAY)
    start_release("2.4.1", 60 * 24 * 8, state="left", heartbeat_at=database_now() - 7 * DAY)
    assert nodes.prune_nodes() == 2
    assert deployed_releases(60 * 24 * 30) == ["2.4.1"]


def test_nodes_that_write_the_same_change_at_once_make_one_mark(start_release: Begin) -> None:
    start_release("2.4.0", 300, state="left")
    start_release("2.4.1", 9)
    Deployment.objects.create(at=database_now(), release="2.4.1", before="2.4.0")
    assert deployed_releases() == ["2.4.1"]


def test_the_schedule_page_marks_them_in_its_charts_and_changes(
    start_release: Begin, client: Client
) -> None:
    """The marker appears between runs, on the heatmap day, and in the change history."""
    schedule = make_schedule("close", created_at=database_now() - 30 * DAY)
    # Releases are marked from the day of the first finished run, which may be yesterday.
    started_at = database_now() - 40 * MINUTE
    older = make_past_run(schedule, started_at=started_at, finished_at=started_at + MINUTE)
    newer = make_past_run(schedule)
    audit.record(actor="siti", via="cli", verb="change", target=schedule, reason="Bank holiday")
    AuditEntry.objects.update(at=database_now() - 60 * MINUTE)
    start_release("2.4.0", 300, state="left")
    start_release("2.4.1", 20, state="left")
    start_release("<b>2.4.2</b>", 19)
    client.force_login(
        make_user("view_schedule", "view_run", "view_auditentry", username="siti", is_staff=False)
    )
    html = client.get(schedule.get_absolute_url()).text
    shown = "2.4.1, &lt;b&gt;2.4.2&lt;/b&gt;"
    assert f"<title>New release: {shown}</title>" in html  # between two dots
    heads = re.findall(r'<th scope="row">.*?</th>', html)
    marked = [head for head in heads if "▲" in head]
    assert f"/runs/{newer.pk}/" in marked[0] and f"▲ {shown}<" in marked[0]
    assert not any(f"/runs/{older.pk}/" in head for head in marked)
    assert "?schedule_id=" in marked[1]  # the day, which leads to its runs
    changes = html[html.index('<h2 class="dc-card__title">Change history') :]
    assert changes.index("2 releases, most recently <b>&lt;b&gt;2.4.2") < changes.index(
        "Bank holiday"
    )


def test_failures_name_the_release_after_which_they_began(
    start_release: Begin, client: Client
) -> None:
    schedule = make_schedule("close")
    start_release("2.4.0", 300, state="left")
    old = make_past_run(
        schedule, "failed", fingerprint="KeyError", finished_at=database_now() - 90 * MINUTE
    )
    start_release("2.4.1", 60)
    for ago in (50, 10):
        make_past_run(
            schedule, "failed", fingerprint="OSError", finished_at=database_now() - ago * MINUTE
        )
    start_release("2.4.2", 20)
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    html = client.get("/cron/failures/").text
    assert re.findall(r"▲ after release ([\d.]+)", html) == ["2.4.1"]
    assert f"/runs/{old.pk}/" in html


def _end_a_run(at: datetime) -> None:
    counting = NodeTotals(Clock())
    counting.begin(uuid4())
    counting.ended("succeeded", at)
    counting.write(force=True)
