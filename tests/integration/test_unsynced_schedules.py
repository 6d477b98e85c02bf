"""A schedule that the running code defines, but that is not synced, is a stall."""

from datetime import UTC, datetime, timedelta

import pytest
from django.core import mail

from distcron_app import after, cron, every, once
from distcron_app.conf import get_config
from distcron_app.lifecycle import nodes
from distcron_app.lifecycle.unsynced import find_unsynced
from distcron_app.models import Incident, Node, Notification, Schedule
from distcron_app.notifications import deliver, scanner, wake_times
from distcron_app.notifications.events import has_recipients
from distcron_app.notifications.incidents import check_incidents
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.stalls import classify_schedules
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.clock import OffsetClock
from tests.code import Code
from tests.factories import make_node
from tests.integration.notifications.incidents import check
from tests.integration.schedulerctl import ctl
from tests.prometheus import samples_of

pytestmark = pytest.mark.django_db

BACKUP = cron("0 2 1 1 *", key="backup")
REMEDY = "python manage.py schedulerctl sync"
ALLOWANCE_SECONDS = 300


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


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.parametrize("mistake", [skip_the_sync, roll_back_a_removal, change_the_timing])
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
    assert "Backup is no longer blocked" in mail.outbox[1].subject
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
    )
    assert len(find_unsynced()) == 11
    synced = ctl("sync")
    assert synced.code == 0, synced.error
    assert find_unsynced() == {}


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
        ({"unsynced": None}, []),
        ({"unsynced": None, "queues": ["reports"]}, []),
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
