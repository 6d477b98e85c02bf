"""Every interface, and the alerts, agree on whether a schedule is failing."""

import re
from datetime import timedelta

import pytest

from distcron_app import lifecycle
from distcron_app.checks.doctor.schedules import check_schedules
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import Notification, Run, Schedule
from distcron_app.operations.pauses import pause
from distcron_app.operations.silences import silence_failure
from distcron_app.operations.tokens import create_token
from distcron_app.queries.monitoring.badges import badge
from distcron_app.queries.monitoring.health import failing_runs
from distcron_app.views.cache import clear_caches
from tests.factories import make_node, make_schedule
from tests.integration.notifications.scans import SECOND, make_finished_run, scan_now
from tests.integration.schedulerctl import ctl
from tests.prometheus import samples_of

pytestmark = pytest.mark.django_db

AUTHOR = {"reason": "test", "actor": "operator", "via": "cli"}
DAY = timedelta(days=1)
LABEL = "</svg>failing</span>"

# The steps of a history, whether the schedule is then failing, and whether an alert is open.
HISTORIES = {
    "": (False, False),
    "failed": (True, True),
    "lost": (True, True),
    "failed succeeded": (False, False),
    "failed cancelled": (True, True),
    "failed skipped": (True, True),
    "failed many-skips": (True, True),
    "succeeded cancelled": (False, False),
    "failed succeeded:manual": (False, False),
    "failed succeeded:backfill": (False, False),
    "failed succeeded:chain": (False, False),
    "failed cancelled:manual": (True, True),
    "succeeded failed:chain": (True, True),
    "failed retry-first": (False, False),
    "failed failed retry-first": (True, True),
    "failed auto-pause": (True, True),
    "failed pause succeeded:manual": (False, False),
    "old-failure pruned-success": (False, False),
    "pruned-success failed": (True, True),
    # The user who starts a run sees it fail, and is not alerted.
    "succeeded failed:manual": (True, False),
    "succeeded failed:backfill": (True, False),
    "failed pause": (True, True),
    "failed silence": (True, True),
}
# Still failing, but no longer a problem for the health check.
ACKNOWLEDGED = {"failed.pause", "failed.silence"}


@pytest.fixture(autouse=True)
def recipients(settings):
    channels = {
        "pager": {"webhook": "http://127.0.0.1:9/", "format": "pagerduty", "routing_key": "k"}
    }
    settings.DISTCRON = {
        **settings.DISTCRON,
        "NOTIFY_CHANNELS": channels,
        "NOTIFY": ["pager"],
        "METRICS_CLIENTS": ["127.0.0.1"],
    }


def take_step(schedule, step, ago):
    match step:
        case "many-skips":
            for _ in range(45):
                make_finished_run(schedule, "skipped", ago, scheduled_at=None, reason="calendar")
        case "retry-first":
            first = Run.objects.filter(pk=schedule.runs.order_by("pk")[0].pk)
            first.update(state="succeeded", attempt=2, finished_at=database_now() - ago)
        case "pause":
            pause([schedule], **AUTHOR)
        case "auto-pause":
            Schedule.objects.filter(pk=schedule.pk).update(auto_pause_after=1)
            pause([schedule], reason="failed", actor="distcron", via="scheduler")
        case "silence":
            fingerprint = schedule.runs.get().fingerprint
            silence_failure(schedule, fingerprint, until=database_now() + DAY, **AUTHOR)
        case "old-failure":
            make_finished_run(schedule, "failed", 50 * DAY)
        case "pruned-success":
            make_finished_run(schedule, "succeeded", 40 * DAY, trigger="manual", scheduled_at=None)
            lifecycle.prune(limits=lifecycle.PruneOptions(schedule_id=schedule.pk))
            assert not schedule.runs.filter(state="succeeded").exists()
        case _:
            state, _, trigger = step.partition(":")
            manual = {"trigger": trigger, "scheduled_at": None} if trigger else {}
            make_finished_run(schedule, state, ago, **manual)


def make_with_history(history):
    schedule = make_schedule(history.replace(" ", ".").replace(":", "-") or "new")
    for number, step in enumerate(history.split()):
        take_step(schedule, step, (10 - number) * SECOND)
        scan_now()
    return Schedule.objects.get(pk=schedule.pk)


@pytest.mark.tier("ci")
def test_every_interface_agrees(admin_client, admin_user):
    schedules = {history: make_with_history(history) for history in HISTORIES}
    expected = {each.key for history, each in schedules.items() if HISTORIES[history][0]}
    make_node()
    clear_caches()
    _row, token = create_token(admin_user, "monitor", actor="operator", via="cli")

    def get(path):
        return admin_client.get(path, headers={"Authorization": f"Bearer {token}"})

    def where(condition):
        return {each.key for each in schedules.values() if condition(each)}

    def flagged(document):
        return {each["key"] for each in document["schedules"] if each["failing"]}

    def listed(document):
        return {each["key"] for each in document["schedules"]}

    def in_rows_with(label):
        labelled = [row for row in rows if re.search(label, row)]
        return where(lambda each: any(f'href="{each.get_absolute_url()}"' in r for r in labelled))

    rows = get("/cron/schedules/").text.split("<tr>")
    in_admin = get("/admin/distcron/schedule/").context["cl"]
    metrics = samples_of(get("/metrics").text)
    found = {
        "list": flagged(ctl("list", "--json").data),
        "list --failing": listed(ctl("list", "--failing", "--json").data),
        "API": flagged(get("/cron/api/schedules").json()),
        "API filter": listed(get("/cron/api/schedules?state=failing").json()),
        "page": where(lambda each: LABEL in get(each.get_absolute_url()).text),
        # The list leaves the label out beside a last run that is shown as failed or lost.
        "list page": in_rows_with(LABEL) | (in_rows_with("</svg>(failed|lost)</span>") & expected),
        "filter": {r.schedule.key for r in get("/cron/schedules/?state=failing").context["rows"]},
        "admin": {
            each.key
            for each in in_admin.result_list
            if "failed" in in_admin.model_admin.state_listed(each)
        },
        "admin filter": {
            each.key
            for each in get("/admin/distcron/schedule/?health=failing").context["cl"].result_list
        },
    }
    assert found == dict.fromkeys(found, expected)
    # A badge has room for one word, and "paused" comes first.
    active = where(lambda each: each.state == "active")
    assert where(lambda each: ": failing" in badge(each)) == expected & active
    expected -= ACKNOWLEDGED
    assert where(lambda each: each.pk in failing_runs()) == expected
    # Only active schedules have their own series.
    assert (
        where(
            lambda each: metrics.get(
                f'distcron_schedule_failures_in_a_row{{schedule="{each.key}"}}'
            )
        )
        == expected & active
    )
    assert metrics['distcron_health_problems{check="failing"}'] == len(expected)
    assert ctl("status", "--json").data["checks"]["failing"] == len(expected)
    link = re.search(rf'href="([^"]+)">{len(expected)} schedules are failing', get("/cron/").text)
    assert {row.schedule.key for row in get(link[1]).context["rows"]} == expected
    texts = [finding.text for finding in check_schedules(get_config())]
    assert f"failing schedules: {len(expected)}" in texts
    alerted = set(Notification.objects.filter(ended_at=None).values_list("schedule", flat=True))
    assert {history: each.pk in alerted for history, each in schedules.items()} == {
        history: is_open for history, (_is_failing, is_open) in HISTORIES.items()
    }


def test_a_cancelled_run_does_not_hide_a_failure():
    make_with_history("failed cancelled")
    (listed,) = ctl("list", "--failing", "--json").data["schedules"]
    assert (listed["failing"], listed["failures_in_a_row"]) == (True, 1)


def test_a_successful_manual_run_resolves_the_alert():
    make_with_history("failed succeeded:manual")
    alert, resolution = Notification.objects.order_by("pk")
    assert (resolution.event, resolution.recipient) == ("recovered", "pager")
    assert resolution.facts["alert"] == alert.facts["alert"]
