"""A schedule that the running code defines, but that is not synced, is a stall."""

from datetime import UTC, datetime, timedelta

import pytest
from django.core import mail
from django.db import models

from distcron_app import after, cron, every, once
from distcron_app.conf import get_config
from distcron_app.lifecycle import nodes
from distcron_app.lifecycle.unsynced import find_unsynced
from distcron_app.models import Calendar, ChainLink, Incident, Node, Notification, Schedule
from distcron_app.notifications import scanner, wake_times
from distcron_app.notifications.events import has_recipients
from distcron_app.notifications.incidents import check_incidents
from distcron_app.notifications.outbox import deliver
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.scheduler.housekeeping.sweeper import Sweeper, UnsyncedWatch
from tests.clock import OffsetClock
from tests.code import Code
from tests.factories import make_node, make_run, make_schedule
from tests.integration.notifications.incidents import check
from tests.integration.schedulerctl import ctl
from tests.prometheus import samples_of

pytestmark = pytest.mark.django_db

BACKUP = cron("0 2 1 1 *", key="backup")
REMEDY = "python manage.py schedulerctl sync"
ALLOWANCE_SECONDS = 300
DAY = timedelta(days=1)
LATER = datetime(2090, 1, 1, 9, tzinfo=UTC)
PAST = LATER.replace(year=2020)
NINE = LATER.replace(tzinfo=None)
MONDAY = datetime.fromisoformat("2020-01-06 09:00")
FRIDAY = datetime(year=2020, month=1, day=10, hour=9, tzinfo=UTC).replace(tzinfo=None)


@pytest.fixture
def code(monkeypatch, settings, frozen_clock):
    settings.DISTCRON = {
        "LOCK_BACKEND": "memory",
        "METRICS_CLIENTS": ["127.0.0.1"],
        "NODE_LEASE_SECONDS": 3600,
        "NOTIFY": ["ops@example.com"],
        "NOTIFY_GATHER_SECONDS": 1,
        "SITE_URL": "https://cron.example.com",
    }
    return Code(monkeypatch)


def start_node():
    return nodes.register(get_config())


def stalled():
    return classify_schedules(read_membership()).unsynced_keys


def skip_the_sync(code):
    code.define(BACKUP)


def roll_back_a_removal(code, *, is_paused=False):
    code.define(BACKUP)
    ctl("sync")
    if is_paused:
        Schedule.objects.update(state="paused", state_at="2020-01-01T00:00Z")
    code.define()
    ctl("sync")
    code.define(BACKUP)


def change_the_timing(code):
    code.define(cron("0 2 1 2 *", key="backup"))
    ctl("sync")
    code.define(BACKUP)


def bring_it_to_this_environment(code):
    code.define(backup(environments="staging"))
    ctl("sync")
    scanner.open_cursor()
    code.define(BACKUP)


def remove_the_definition(code):
    code.define(BACKUP)
    ctl("sync")
    code.define()


def backup(**options):
    return cron("0 2 1 1 *", key="backup", **options)


def deploy(code, clock, before, now):
    """Sync one version of the code, start a node with another, and let the allowance pass."""
    code.define(*before)
    synced = ctl("sync")
    assert Schedule.objects.count() >= len(before), synced.error
    code.define(*now, at=f"{__name__}:1")
    start_node()
    clock.advance(ALLOWANCE_SECONDS)


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.parametrize(
    "mistake",
    [
        skip_the_sync,
        roll_back_a_removal,
        change_the_timing,
        bring_it_to_this_environment,
        remove_the_definition,
    ],
)
def test_every_interface_names_it_until_it_is_synced(code, frozen_clock, admin_client, mistake):
    mistake(code)
    assert REMEDY in ctl("restart").error
    start_node()
    frozen_clock.advance(ALLOWANCE_SECONDS - 1)
    assert (stalled(), ctl("status").code, check()) == ([], 0, [])

    frozen_clock.advance(1)
    status, overview = ctl("status"), admin_client.get("/cron/").text
    metrics = samples_of(admin_client.get("/metrics").text)
    assert (status.code, "Healthy" in overview, check()) == (1, False, ["blocked"])
    assert metrics["distcron_schedules_unsynced"] == 1
    assert metrics['distcron_health_problems{check="blocked"}'] == 1
    warnings = " ".join(ctl("status", "--json").data["warnings"])
    for text in (overview, warnings, mail.outbox[0].body, ctl("doctor", "--wide").out):
        assert "backup" in text.lower()
        assert REMEDY in " ".join(text.split())
    assert "not synced" in status.out
    for page in ("notifications/", "schedules/", "schedules/?state=blocked", "health/"):
        assert admin_client.get(f"/cron/{page}").status_code == 200

    ctl("sync")
    frozen_clock.advance(2)
    assert (ctl("status").code, check()) == (0, ["blocked", "recovered"])
    outcome = "was paused" if mistake is remove_the_definition else "is no longer blocked"
    assert f"Backup {outcome}" in mail.outbox[1].subject
    assert not Incident.objects.exists()


@pytest.mark.parametrize(("has_new_code", "expected"), [(False, ["backup"]), (True, [])])
def test_a_running_node_notices_the_sync_of_an_abandoned_deploy(
    code, frozen_clock, has_new_code, expected
):
    code.define(BACKUP)
    ctl("sync")
    node_id, clock = start_node(), OffsetClock()
    sweeper = Sweeper(config=get_config(), clock=clock)
    roll_back_a_removal(code)
    Node.objects.update(code_changed_at=frozen_clock.now() if has_new_code else None)

    for _sweep in range(2):
        assert stalled() == []
        clock.ahead += 30
        sweeper.sweep(node_id, (), database_up_seconds=0)
        frozen_clock.advance(ALLOWANCE_SECONDS / 2)

    assert stalled() == expected


@pytest.mark.parametrize("release", [[], [cron("0 2 1 2 *", key="backup")]], ids=["gone", "moved"])
def test_status_says_that_the_nodes_run_other_code(code, frozen_clock, release):
    code.define(BACKUP)
    ctl("sync")
    code.define(*release)
    ctl("sync")
    code.define(BACKUP)
    start_node()
    frozen_clock.advance(ALLOWANCE_SECONDS)

    (with_old_code,) = ctl("status", "--json").data["warnings"]
    code.define(*release)
    (with_new_code,) = ctl("status", "--json").data["warnings"]

    assert "backup. The definition in the nodes' code is not synced. Restart" in with_old_code
    assert "backup. The database matches this command's code" in with_new_code
    assert ctl("status").code == 1


def test_no_kind_of_definition_differs_from_its_own_sync(code):
    start = datetime.fromisoformat("2090-01-01 09:00")
    code.define(
        cron("0 2 * * MON-fri", key="names"),
        cron(" 0  2 * * 7 ", key="spaces"),
        cron("@daily", key="macro"),
        cron("*/15 9-17 1,15 JAN-mar *", key="ranges"),
        cron("0 2 * * *\n\n30 4 L * *", key="lines"),
        cron("0 12 ? * mon#1", key="nth"),
        every(1.5, "minutes", key="fraction"),
        every(timedelta(hours=1), key="delta"),
        every(2, "weeks", start=start, key="weeks"),
        once(start.replace(tzinfo=UTC), key="once"),
        after("macro", key="follower"),
        cron("@daily", key="options", timezone="asia/tokyo", max_runs=3, ends_at=LATER),
    )
    assert len(find_unsynced()) == 12
    synced = ctl("sync")
    assert synced.code == 0, synced.error
    assert find_unsynced() == {}


CHANGES = {
    "timezone": (BACKUP, backup(timezone="Asia/Tokyo")),
    "default timezone": (backup(timezone="Asia/Tokyo"), BACKUP),
    "leaves": (BACKUP, backup(environments="staging")),
    "arrives": (backup(environments="staging"), BACKUP),
    "max_runs": (backup(max_runs=1), backup(max_runs=2)),
    "calendar": (BACKUP, backup(calendar="Holidays")),
    "no calendar": (backup(calendar="Holidays"), BACKUP),
    "spread": (BACKUP, backup(spread_seconds=600)),
    "once": (once(LATER, key="backup"), once(LATER + DAY, key="backup")),
    "once again": (once(PAST, key="backup"), once(LATER, key="backup")),
    "time of day": (
        every(1, "days", start=NINE, key="backup"),
        every(1, "days", start=NINE.replace(hour=10), key="backup"),
    ),
    "weekday": (
        every(1, "weeks", start=MONDAY, key="backup"),
        every(1, "weeks", start=FRIDAY, key="backup"),
    ),
    "weekday as text": (
        every(1, "weeks", start=FRIDAY, key="backup"),
        every(1, "weeks", start=MONDAY, key="backup"),
    ),
    "anchor": (
        every(24, "hours", start=PAST, key="backup"),
        every(24, "hours", start=datetime(2020, 1, 1, 11, tzinfo=UTC), key="backup"),
    ),
    "no anchor": (every(24, "hours", start=PAST, key="backup"), every(24, "hours", key="backup")),
    "start": (BACKUP, backup(starts_at=LATER)),
    "no start": (backup(starts_at=LATER), BACKUP),
    "later end": (backup(ends_at=PAST), backup(ends_at=LATER)),
    "no end": (backup(ends_at=PAST), BACKUP),
    "parent": (after("a", key="backup"), after("b", key="backup")),
    "outcome": (after("a", key="backup"), after("a", outcome="failed", key="backup")),
}
PARENTS = (cron("0 1 1 1 *", key="a"), cron("0 1 1 1 *", key="b"))


@pytest.mark.parametrize(("before", "now"), CHANGES.values(), ids=CHANGES)
def test_a_change_to_whether_or_when_it_runs_needs_a_sync(code, frozen_clock, before, now):
    # Begin at half past, so that no schedule becomes due during the deploy.
    frozen_clock.advance((30 - frozen_clock.now().minute) % 60 * 60)
    Calendar.objects.create(name="Holidays")
    deploy(code, frozen_clock, [*PARENTS, before], [*PARENTS, now])
    assert stalled() == ["backup"]

    ctl("sync")
    assert (stalled(), find_unsynced()) == ([], {})


def test_a_key_that_moves_to_another_job_needs_a_sync(code):
    remove_the_definition(code)
    code.define(BACKUP, name="shop.archive")
    assert list(find_unsynced()) == ["backup"]


@pytest.mark.parametrize(
    ("before", "now"),
    [
        (BACKUP, backup(arguments={"batch": 1}, notes="New", owner="ops", max_attempts=3)),
        (BACKUP, backup(environments="*")),
        (BACKUP, backup(ends_at=LATER)),
        (
            every(1, "days", start=MONDAY, key="backup"),
            every(1, "days", start=FRIDAY, key="backup"),
        ),
        (every(1, "hours", key="backup"), every(1, "hours", key="backup", timezone="Asia/Tokyo")),
        (once(PAST, key="backup"), once(PAST, key="backup", timezone="Asia/Tokyo")),
        (backup(environments="staging"), backup(environments="staging", max_runs=1)),
    ],
)
def test_other_changes_raise_nothing(code, frozen_clock, before, now):
    deploy(code, frozen_clock, [before], [now])
    assert stalled() == []


@pytest.mark.parametrize(
    "row",
    [
        {"job": "other_project.backup"},
        {"environments": "staging"},
        {"defined_in": ""},
        {"state": "paused"},
        {"state": "exhausted"},
        {"left_code_at": LATER},
    ],
    ids=lambda row: str(*row.values()),
)
def test_only_a_running_schedule_of_this_code_counts_as_removed(code, row):
    remove_the_definition(code)
    models.QuerySet(Schedule).update(**row)
    assert find_unsynced() == {}


def test_a_node_without_definitions_stops_looking_after_the_sync(code, django_assert_num_queries):
    remove_the_definition(code)
    node_id, clock = start_node(), OffsetClock()
    watch = UnsyncedWatch(get_config(), clock)

    def look():
        clock.ahead += 30
        watch.update(node_id)

    for _look in range(2):
        look()
        assert list(Node.objects.get().unsynced) == ["backup"]
    ctl("sync")
    look()
    assert Node.objects.get().unsynced == {}
    with django_assert_num_queries(0):
        look()


def test_a_renamed_parent_raises_nothing(code):
    make_schedule("reports")
    code.define(after("reports", key="backup"))
    ctl("sync")
    models.QuerySet(Schedule).filter(key="reports").update(key="renamed")
    assert (ChainLink.objects.count(), find_unsynced()) == (1, {})


def test_a_link_that_outlasts_its_removed_parent_raises_nothing(code):
    code.define(*PARENTS, after("a", key="backup"))
    ctl("sync")
    make_run(Schedule.objects.get(key="a"), state="running")
    code.define(PARENTS[1], after("b", key="backup"))
    ctl("sync")
    assert (ChainLink.objects.count(), find_unsynced()) == (2, {})


@pytest.mark.every_database
@pytest.mark.parametrize("new_name", ["Bank holidays", "HOLIDAYS"])
def test_what_a_sync_leaves_alone_raises_nothing(code, new_name):
    Calendar.objects.create(name="Holidays")
    code.define(*PARENTS, backup(calendar="Holidays"), after("typo", key="orphan"))
    ctl("sync")
    Calendar.objects.update(name=new_name)
    parent, orphan = Schedule.objects.get(key="a"), Schedule.objects.get(key="orphan")
    ChainLink.objects.create(schedule=parent, event="failed", follower=orphan)
    assert find_unsynced() == {}


@pytest.mark.parametrize(
    "invalid",
    [
        backup(timezone="Mars/Olympus"),
        backup(starts_at=NINE, timezone=7, max_runs=[1], calendar=3, environments=None),
        once(None, key="backup"),
        every(1, "days", start="Monday", key="backup"),
    ],
)
def test_an_invalid_definition_does_not_stop_a_node(code, frozen_clock, invalid):
    deploy(code, frozen_clock, [BACKUP], [invalid])
    assert stalled() == ["backup"]


def test_an_ordinary_deploy_raises_nothing(code, frozen_clock):
    code.define(BACKUP)
    start_node()  # A container may start before migrate has finished.
    ctl("sync")
    frozen_clock.advance(1)
    code.define()
    ctl("sync")  # The next release removes it, and the node is slow to restart.
    frozen_clock.advance(ALLOWANCE_SECONDS)
    assert stalled() == []


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        ({"unsynced": {}}, []),
        ({"unsynced": {}, "queues": ["reports"]}, ["backup"]),
        ({"unsynced": {}, "state": "draining"}, ["backup"]),
        ({"unsynced": {}, "environment": "staging"}, ["backup"]),
    ],
)
def test_every_node_of_its_queue_must_define_it(code, frozen_clock, other, expected):
    roll_back_a_removal(code)
    start_node()
    make_node("other", lease_seconds=3600, **other)
    frozen_clock.advance(ALLOWANCE_SECONDS)
    assert stalled() == expected


def test_a_pause_and_another_environment_raise_nothing(code, frozen_clock):
    roll_back_a_removal(code, is_paused=True)
    code.define(BACKUP, cron("0 2 1 1 *", key="reset", environments=["staging"]))
    start_node()
    frozen_clock.advance(ALLOWANCE_SECONDS)
    assert stalled() == []


def test_a_restart_does_not_start_the_allowance_again(code, frozen_clock):
    skip_the_sync(code)
    first = start_node()
    frozen_clock.advance(ALLOWANCE_SECONDS)
    nodes.deregister(first)
    start_node()
    assert stalled() == ["backup"]


def test_another_spelling_of_this_environment_raises_nothing(code, settings):
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "staging"}
    code.define(backup(environments="Staging, production"))
    assert list(find_unsynced()) == ["backup"]
    ctl("sync")
    assert find_unsynced() == {}


def test_its_own_recipient_and_environment_are_enough(code, settings, frozen_clock):
    settings.DISTCRON = settings.DISTCRON | {
        "NOTIFY": [],
        "ENVIRONMENT": "staging",
        "DEFAULT_ENVIRONMENTS": ["production"],
    }
    code.define(
        cron(
            "0 2 1 1 *",
            key="reset",
            name="Reset QA",
            environments=["staging"],
            notify="qa@example.com",
        )
    )
    start_node()
    frozen_clock.advance(ALLOWANCE_SECONDS)

    assert has_recipients(get_config())
    scanner.open_cursor()
    for _check in range(2):
        check_incidents(get_config())
        frozen_clock.advance(11)
    deliver(get_config())
    assert [each.to for each in mail.outbox] == [["qa@example.com"]]
    assert "Reset QA is blocked" in mail.outbox[0].subject
    assert "https://cron.example.com/cron/\n" in mail.outbox[0].body
    assert mail.outbox[0].body.count(REMEDY) == 1
    assert Notification.objects.get().facts["reason"] == "unsynced"


def test_a_sleeping_node_wakes_to_look_at_its_code_again(code, settings, frozen_clock):
    settings.DISTCRON = settings.DISTCRON | {"NOTIFY": []}
    skip_the_sync(code)
    node_id, now = start_node(), frozen_clock.now()
    wakes_at = wake_times.WORK["stall"](get_config(), now)
    assert round((wakes_at - now).total_seconds()) == ALLOWANCE_SECONDS - 30

    nodes.fall_asleep(get_config(), node_id, until=wakes_at)
    code.define()
    assert nodes.wake_up(get_config(), node_id)
    assert Node.objects.get().unsynced == {}


def dates_from_the_clock(now):
    today = now.replace(hour=0, minute=0, second=0, microsecond=0)
    return [
        once(now + DAY, key="once"),
        every(1, "hours", start=now, key="anchor"),
        every(1, "hours", start=today, key="hourly"),
        every(1, "days", start=today.replace(tzinfo=None), key="daily"),
        every(1, "hours", start=now.replace(microsecond=0), key="rounded"),
        every(2, "weeks", start=today.replace(hour=23, tzinfo=None), key="fortnightly"),
        cron("@hourly", starts_at=today + DAY, key="tomorrow"),
        backup(starts_at=today, ends_at=today + 1000 * DAY),
    ]


def test_a_date_from_the_clock_raises_nothing(code, frozen_clock):
    now = frozen_clock.now().replace(microsecond=1)
    earlier = now - 3 * DAY - timedelta(seconds=7)
    deploy(code, frozen_clock, dates_from_the_clock(earlier), dates_from_the_clock(now))
    assert Node.objects.get().unsynced == {}


def test_a_date_in_a_module_without_source_raises_nothing(code):
    remove_the_definition(code)
    code.define(backup(starts_at=LATER), at="sys:1")
    assert find_unsynced() == {}


@pytest.mark.parametrize("is_restart", [False, True], ids=["two nodes", "one after another"])
@pytest.mark.parametrize(("zone", "expected"), [("UTC", []), ("Asia/Tokyo", ["backup"])])
def test_a_value_that_differs_between_loads_raises_nothing_and_hides_nothing(
    code, frozen_clock, is_restart, zone, expected
):
    code.define(backup(timezone="UTC"))
    ctl("sync")
    for minute in (17, 42):
        code.define(cron(f"{minute} 2 1 1 *", key="backup", timezone=zone))
        node_id = start_node()
        frozen_clock.advance(ALLOWANCE_SECONDS - 1 if is_restart else ALLOWANCE_SECONDS)
        if is_restart and minute == 17:
            nodes.deregister(node_id)
    assert stalled() == expected
