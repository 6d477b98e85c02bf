"""Maintenance mode."""

import uuid
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client

from distcron_app.clock import Clock
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Maintenance
from distcron_app.operations.maintenance import begin_maintenance, end_maintenance
from distcron_app.queries.run_explanations.maintenance import _period_within
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from tests.factories import make_user
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

WHO: dict[str, Any] = {"actor": "siti", "via": "cli"}


def sweep_finds_maintenance() -> bool:
    """Return whether a node's sweep finds maintenance mode enabled."""
    sweeper = Sweeper(config=get_config(), clock=Clock())
    return sweeper.sweep(uuid.uuid4(), (), 0.0).maintenance is not None


def test_it_is_off_at_first() -> None:
    assert not sweep_finds_maintenance()


def test_each_sweep_sees_it_from_on_to_off() -> None:
    begin_maintenance(reason="database move", **WHO)
    assert sweep_finds_maintenance()
    assert end_maintenance(**WHO) is not None
    assert not sweep_finds_maintenance()


def test_it_is_over_when_its_end_has_come() -> None:
    begin_maintenance(reason="move", until=database_now() + timedelta(hours=1), **WHO)
    assert sweep_finds_maintenance()
    Maintenance.objects.update(until=database_now() - timedelta(seconds=1))
    assert not sweep_finds_maintenance()
    assert end_maintenance(**WHO) is None


def test_both_ways_are_in_the_audit() -> None:
    begin_maintenance(reason="move", **WHO)
    end_maintenance(reason="done", **WHO)
    entries = AuditEntry.objects.order_by("id").values_list(
        "verb", "actor", "reason", "object_type", "after"
    )
    assert list(entries) == [
        ("maintenance_on", "siti", "move", "maintenance", {"is_on": True, "until": None}),
        ("maintenance_off", "siti", "done", "maintenance", {"is_on": False, "until": None}),
    ]


def test_on_while_it_is_on_can_extend_it() -> None:
    begin_maintenance(reason="move", until=database_now() + timedelta(hours=1), **WHO)
    begin_maintenance(reason="it takes longer", **WHO)
    row = Maintenance.objects.get()
    assert (row.reason, row.until, row.by) == ("it takes longer", None, "siti")


DEPLOY = "on --reason deploy --until +90m"


@pytest.mark.parametrize(
    ("steps", "reason", "minutes"),
    [
        (["on --reason disks", DEPLOY], "disks", None),
        (["on --reason disks", DEPLOY, "off"], "disks", None),
        (["on --reason deploy", DEPLOY], "deploy", 90),
        (["on --reason disks --until +30m", DEPLOY, "off"], "disks", 30),
        (["on --reason disks --until +30m", DEPLOY, "off --reason finished"], "disks", 30),
        ([DEPLOY, "on --reason disks --until +4h", "off"], "deploy", 90),
        ([DEPLOY, "on --reason disks", "off"], "disks", None),
        ([DEPLOY, "off --reason finished"], None, None),
        (["on --reason disks", DEPLOY, "off", "off --reason next"], "disks", None),
        (["on --reason disks", DEPLOY, "off", "off"], None, None),
        (["on --reason move --until +90m", "dashboard", "off --reason move"], "move", 10),
        ([DEPLOY, "on --reason disks --until +10m", "off --reason deploy"], "disks", 10),
        ([DEPLOY, "dashboard", "off"], "move", 10),
        (["dashboard", "off", "off --reason done"], "move", 10),
        ([DEPLOY, DEPLOY, "off"], None, None),
        ([DEPLOY, "off --force", "on --reason disks", "off --reason deploy"], "disks", None),
        (["on --reason disks", "on --reason disks", "off --reason done"], None, None),
        (["dashboard", "off --reason move"], None, None),
        (["dashboard", DEPLOY, "off --force"], None, None),
        (["on --reason disks", DEPLOY, "on --reason soon --until +5m --force"], "soon", 5),
        (["on --reason disks", "dashboard", "an hour", "off"], None, None),
    ],
)
def test_only_its_starter_or_force_ends_a_hold(frozen_clock, steps, reason, minutes) -> None:
    now = database_now()
    for step in steps:
        if step == "dashboard":
            begin_maintenance(reason="move", until=now + timedelta(minutes=10), **WHO)
        elif step == "an hour":
            frozen_clock.advance(3600)
        else:
            assert ctl("maintenance", *step.split()).code == 0
    row = Maintenance.objects.on().first()
    left = row and row.until and round((row.until - now) / timedelta(minutes=1))
    assert (row and row.reason, left) == (reason, minutes)
    assert bool(_period_within(database_now(), database_now(), with_audit=False)) == bool(row)


def test_off_says_that_another_hold_remains() -> None:
    begin_maintenance(reason="move", **WHO)
    answer = ctl("maintenance", "off", "--json")
    assert (answer.data["on"], answer.data["changed"], answer.data["by"]) == (True, False, "siti")
    assert "--force" in ctl("maintenance", "off", "--quiet").error


def test_the_dashboard_shortens_only_on_request_and_ends_all(admin_client: Client) -> None:
    def post(action: str, **data: str) -> Maintenance:
        data |= {"reason": "disks", "idempotency_key": uuid.uuid4().hex}
        assert admin_client.post(f"/cron/maintenance/{action}/", data).status_code == 302
        return Maintenance.objects.get()

    begin_maintenance(reason="move", **WHO)
    assert post("begin", until="2090-01-01T09:00").until is None
    assert post("begin", until="2090-01-01T09:00", force="on").until is not None
    begin_maintenance(reason="move", **WHO)
    assert not post("end").is_on


def test_off_while_it_is_off_changes_nothing() -> None:
    assert end_maintenance(**WHO) is None
    assert not AuditEntry.objects.exists()


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ({"reason": " "}, "reason"),
        ({"reason": "x" * 501}, "501.*500"),
    ],
)
def test_an_invalid_reason_is_refused(values: dict[str, str], problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        begin_maintenance(**values, **WHO)
    assert not sweep_finds_maintenance()


@pytest.mark.tier("ci")
def test_every_page_shows_its_actor_reason_and_end(admin_client: Client) -> None:
    assert "Maintenance" not in admin_client.get("/cron/").text
    until = database_now() + timedelta(hours=1)
    begin_maintenance(reason="database move", until=until, **WHO)
    for path in ("/cron/", "/cron/schedules/", "/cron/nodes/"):
        html = admin_client.get(path).text
        assert "Maintenance mode" in html
        assert "database move" in html
        assert "siti" in html
        assert "until" in html


class TestCommand:
    @pytest.mark.tier("ci")
    def test_on_and_off(self) -> None:
        answer = ctl("maintenance", "on", "--reason", "move", "--until", "+30m")
        assert answer.code == 0, answer.error
        assert "is on until" in answer.error
        assert sweep_finds_maintenance()
        assert ctl("status", "--json").data["maintenance"] is True
        assert ": move" in ctl("status").out
        answer = ctl("maintenance", "off")
        assert "is off" in answer.error
        assert "already off" in ctl("maintenance", "off").error

    def test_json_has_these_keys(self) -> None:
        facts = ctl("maintenance", "on", "--reason", "move", "--json").data
        assert facts == {
            "version": 1,
            "verb": "maintenance",
            "dry_run": False,
            "on": True,
            "changed": True,
            "reason": "move",
            "by": facts["by"],
            "until": None,
        }
        off = ctl("maintenance", "off", "--json").data
        assert (off["on"], off["changed"]) == (False, True)

    def test_a_dry_run_switches_nothing(self) -> None:
        rehearsed = ctl("maintenance", "on", "--reason", "move", "--dry-run")
        assert "would be turned on" in rehearsed.error
        assert ctl("maintenance", "on", "--reason", "x", "--dry-run", "--json").data["dry_run"]
        assert (sweep_finds_maintenance(), AuditEntry.objects.count()) == (False, 0)
        ctl("maintenance", "on", "--reason", "move")
        assert "would be turned off" in ctl("maintenance", "off", "--dry-run").error
        assert sweep_finds_maintenance()

    @pytest.mark.parametrize(
        ("words", "code", "problem"),
        [
            (("on",), 2, "--reason"),
            (("on", "--reason", "x", "--until", "2020-01-01"), 2, "in the past"),
            (("off", "--until", "+1h"), 2, "--until"),
        ],
    )
    def test_invalid_input_is_reported(
        self, words: tuple[str, ...], code: int, problem: str
    ) -> None:
        answer = ctl("maintenance", *words)
        assert answer.code == code
        assert problem in answer.error
        assert not sweep_finds_maintenance()

    def test_a_user_needs_the_permission(self) -> None:
        make_user("distcron.pause_schedule", username="budi")
        answer = ctl("maintenance", "on", "--reason", "x", "--user", "budi")
        assert answer.code == 5
        assert "distcron.change_maintenance" in answer.error
        make_user("distcron.change_maintenance", username="siti")
        assert ctl("maintenance", "on", "--reason", "x", "--user", "siti").code == 0
        assert Maintenance.objects.get().by == "siti"
