"""Dropped chained runs alert once, and stay visible although later runs succeed."""

import re
import shlex

import pytest
from django.urls import reverse

from distcron_app import lifecycle, schedules
from distcron_app.conf import get_config
from distcron_app.models import Notification, Run
from distcron_app.notifications import scanner
from distcron_app.operations.runs import run_now
from distcron_app.queries.chains.dropped_children import find_dropped
from distcron_app.queries.monitoring.badges import badge
from distcron_app.testing import run_due
from tests.factories import make_node
from tests.integration.lifecycle.fixtures import decide, report
from tests.integration.runs.public_jobs import DAY, NINE, SECOND, link, recording
from tests.integration.schedulerctl import ctl


@pytest.fixture
def node():
    return make_node(lease_seconds=2 * DAY.total_seconds())


@pytest.fixture
def alerts(settings, clock):
    settings.DISTCRON = settings.DISTCRON | {"NOTIFY": ["ops@example.com"]}

    def scan():
        clock.move_to(5 * SECOND)
        scanner.scan(get_config())
        return [(each.facts["key"], each.event) for each in Notification.objects.all()]

    scanner.open_cursor()
    return scan


def chain(**options):
    recording("load", None, overlap="allow")
    seen = recording("report", None, **(options or {"overlap": "queue_all", "max_queued": 0}))
    link("load", "report")
    return seen


def burst(node, count=3):
    """Let parents end together, and return their ids."""
    ids = [schedules.run_now("load", queue_if_busy=True).pk for _ in range(count)]
    runs = lifecycle.claim_queued({pk: f"{pk:032}" for pk in ids}, node.pk).runs
    lifecycle.start(runs, node.pk)
    lifecycle.finish([report(run) for run in runs])
    return ids


@pytest.mark.parametrize(
    ("options", "is_reported"),
    [
        ({"max_queued": 1}, True),
        ({"max_queued": 0}, False),
        ({"overlap": "queue_all", "max_queued": 1}, True),
        ({"overlap": "allow", "max_active": 1, "max_queued": 1}, True),
        ({"overlap": "queue_one"}, False),
        ({"overlap": "replace"}, False),
    ],
)
def test_a_burst_alerts_once_unless_the_policy_asks_for_it(node, alerts, options, is_reported):
    chain(**options)
    for _ in range(2):
        burst(node)
        assert Run.objects.filter(state="skipped").exists()
        assert alerts() == [("report", "late")] * is_reported
    assert bool(find_dropped()) is is_reported


@pytest.mark.every_database
def test_by_default_a_follower_gets_each_result_in_order(node, alerts):
    seen = chain(overlap="skip")
    parents = burst(node) + burst(node)
    run_due()
    assert ([ctx.parent.run_id for ctx in seen], alerts()) == (parents, [])


@pytest.mark.every_database
@pytest.mark.parametrize("overlap", ["queue_one", "replace"])
def test_skips_that_a_policy_asked_for_stay_quiet_after_it_changes(node, alerts, overlap):
    chain(overlap=overlap)
    burst(node), burst(node)
    assert Run.objects.filter(state="skipped").exists()

    schedules.update("report", overlap="queue_all")

    assert (alerts(), find_dropped()) == ([], {})


def test_show_names_the_command_that_makes_up_for_a_dropped_run(node):
    chain()
    burst(node, 2)
    dropped = Run.objects.get(state="skipped")
    shown = " ".join(ctl("show", str(dropped.pk)).out.split())

    command = re.search(r"schedulerctl (run report .*? --behind)", shown)[1]

    assert ctl(*shlex.split(command)).code == 0
    assert find_dropped() == {}


def test_a_burst_that_is_partly_a_catch_up_alerts_once(node, alerts):
    chain()
    burst(node, 2)
    Run.objects.filter(state="skipped").update(details={Run.CATCHING_UP: True})
    for _ in range(2):
        burst(node, 1)
        assert len(alerts()) == 1


@pytest.mark.every_database
def test_a_run_that_the_claim_of_another_schedule_replaces_alerts(node, alerts, clock):
    chain(overlap="queue_all", concurrency_key="books")
    recording("other", overlap="replace", concurrency_key="books")
    burst(node, 1)
    clock.move_to(NINE)

    lifecycle.claim([decide(schedules.get("other"))], node.pk)

    assert alerts() == [("report", "late")]
    assert "were dropped" in Notification.objects.get().facts["error"]


@pytest.mark.tier("ci")
def test_a_later_success_hides_it_nowhere(node, admin_client):
    chain()
    for count in (2, 1):
        burst(node, count)
        run_due(SECOND)
    dropped = Run.objects.get(state="skipped")
    names = ("distcron:overview", "distcron:schedules", "admin:distcron_schedule_changelist")
    urls = [*map(reverse, names), dropped.schedule.get_absolute_url()]

    texts = [admin_client.get(url).text for url in urls]
    texts += [ctl("list").out, badge(dropped.schedule)]

    assert ["runs dropped" in text for text in texts] == [True] * 6
    assert "Healthy" not in texts[0]
    assert ctl("list", "--json").data["schedules"][1]["dropped_run_id"] == dropped.pk
    assert "Run now…" in admin_client.get(dropped.get_absolute_url()).text


@pytest.mark.every_database
def test_it_is_shown_until_every_parent_is_handled(node):
    seen = chain()
    parents = burst(node)
    run_due()

    for _ in range(2):
        run = Run.objects.get(pk__in=find_dropped().values())
        options = {"like": run, "actor": "siti", "via": "code"}
        run_now(run.schedule, nominal_at=run.scheduled_time, **options)
        run_due()

    assert (find_dropped(), sorted(ctx.parent.run_id for ctx in seen)) == ({}, parents)


def test_a_pause_or_a_day_ends_the_notice(node, clock):
    chain()
    burst(node)
    clock.move_to(SECOND)
    schedules.pause("report", reason="seen")
    assert not find_dropped()
    schedules.resume("report")
    assert not find_dropped()
    burst(node)
    assert find_dropped()
    clock.move_to(DAY)
    assert not find_dropped()
