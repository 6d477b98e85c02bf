"""A node holds the work in a copy of another environment's database.

A move is simulated by changing the recorded address. The host tests make real copies.
"""

from contextlib import closing
from datetime import timedelta

import pytest
from django.core import mail
from django.db import connection

from distcron_app import lifecycle
from distcron_app.conf.config import hold_copied_work
from distcron_app.database import identity
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import copies
from distcron_app.models import AuditEntry, ChainLink, Node, Origin, Run, Schedule
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.monitoring.health import read_health
from tests.factories import make_manual_schedule, make_node, make_run, make_schedule, make_user
from tests.integration.scheduler.loops import Loop
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]


@pytest.fixture
def start(settings):
    """Provide a function that does what a starting node does, and returns whether it holds."""

    def start(name, *, debug=False, defaults=()):
        settings.DEBUG = debug
        settings.DISTCRON = settings.DISTCRON | {
            "ENVIRONMENT": name,
            "DEFAULT_ENVIRONMENTS": defaults,
        }
        is_held = copies.examine() is not None
        hold_copied_work(copies.read_copied_work())
        return is_held

    yield start
    hold_copied_work(None)


def move():
    Origin.objects.update(address="elsewhere", server="other")


@pytest.mark.parametrize(
    ("before", "has_moved", "after", "is_held"),
    [
        (("production", False), True, ("staging", False), True),
        (("production", False), True, ("", False), True),
        (("production", False), True, ("production", True), True),
        (("", False), True, ("", True), True),
        (("production", False), True, ("production", False), False),
        (("production", False), False, ("staging", True), False),
        (("", True), True, ("", True), False),
        (("", True), True, ("", False), False),
    ],
)
def test_only_both_changes_hold(start, before, has_moved, after, is_held):
    assert not start(before[0], debug=before[1])
    if has_moved:
        move()
    for _restart in range(2):
        assert start(after[0], debug=after[1]) is is_held


def test_one_change_after_the_other_holds_nothing(start):
    start("old")
    assert not start("new")
    move()
    assert not start("new")
    assert not start("new", debug=True)
    move()
    assert not start("new", debug=True)


def test_a_former_name_is_forgotten(start):
    start("staging")
    start("production")
    move()
    assert start("staging")


def test_another_address_of_the_same_server_is_no_move(start):
    start("blue")
    Origin.objects.update(address="through a pooler")
    assert not start("green")


def test_a_copy_under_the_same_address_is_held(start):
    start("production")
    Origin.objects.update(storage="original", server="other")
    assert start("staging")


def test_a_dump_that_is_loaded_beside_the_own_row_is_held(start):
    start("staging")
    Origin.objects.create(key="production", environment="production", debug=False, storage="other")
    assert start("staging")
    ctl("confirm-database", "--yes")
    assert not start("staging")


@pytest.mark.databases("postgresql")
def test_a_dump_from_another_cluster_with_the_same_oids_is_held(start):
    start("staging")
    row = Origin.objects.get()
    row.key = row.environment = "production"
    row.cluster, row.server = "other", "other"
    row.save()
    assert start("staging")


@pytest.mark.databases("postgresql")
def test_databases_from_one_template_differ_in_storage(monkeypatch):
    """A system catalog has the same OID in every database, like a table from a template."""
    own = identity.storage_identity("pg_class")
    with closing(connection.copy()) as other:
        other.settings_dict["NAME"] = "postgres"
        with monkeypatch.context() as patch:
            patch.setattr(identity, "connection", other)
            assert identity.storage_identity("pg_class") != own


def test_a_role_that_cannot_read_the_cluster_sees_no_move(start):
    start("blue")
    Origin.objects.update(cluster="", server="before the restart")
    assert not start("green")


def test_a_dump_is_held_if_both_environments_have_debug(start):
    start("staging", debug=True)
    Origin.objects.create(key="production", environment="production", debug=True, storage="other")
    assert start("staging", debug=True)


@pytest.mark.parametrize("debug", [False, True])
@pytest.mark.parametrize(("storage", "is_held"), [("production", True), ("backup", False)])
def test_a_backup_is_held_only_if_a_dump_was_loaded_into_it(start, debug, storage, is_held):
    start("staging", debug=debug)
    Origin.objects.update(storage="backup", server="other")
    Origin.objects.create(key="production", environment="production", debug=False, storage=storage)
    assert start("staging", debug=debug) is is_held


def test_a_developers_fixture_does_not_hold_production(start):
    start("production")
    Origin.objects.create(key="development", debug=True, storage="other")
    assert not start("production")


def test_the_work_of_a_second_dump_is_held_too(start, django_capture_on_commit_callbacks):
    start("production")
    move()
    assert start("staging")
    run = make_run(state="queued")
    with django_capture_on_commit_callbacks() as callbacks:
        Origin.objects.get(key="production").save_base(raw=True)
    (finish_load,) = callbacks
    finish_load()
    assert start("staging")
    assert copies.read_copied_work().run == run.pk


def test_a_running_node_records_a_restart_of_the_database(start):
    start("blue")
    loop = Loop(2)
    loop.scheduler._copy.examine()
    Origin.objects.update(server="before the restart")
    loop.clock.ahead += 60
    loop.scheduler._copy.sweep()
    Origin.objects.update(address="through a pooler")
    assert not start("green")


def test_a_developer_beside_production_does_not_make_copies_run(start):
    start("")
    make_node()
    assert not start("", debug=True)
    move()
    assert start("", debug=True)


@pytest.mark.parametrize(
    ("defaults", "is_held"),
    [(["production"], False), (["production", "staging"], False), (["staging"], True)],
)
def test_default_environments_can_decide_instead(start, defaults, is_held):
    start("production")
    move()
    assert start("staging")
    assert start("staging", defaults=defaults) is is_held


def test_new_work_runs_at_once_and_copied_work_after_the_confirmation(start, member):
    def claim():
        queued = member.dispatcher.claim_queued(member.row.pk, 9).runs
        return sorted(run.schedule.schedule_key for run in (*queued, *member.tick().claimed.runs))

    def make_work(prefix):
        make_run(make_manual_schedule(key=f"{prefix}-queued"), "queued", trigger="manual")
        due = Schedule.objects.filter(pk=make_schedule(f"{prefix}-due").pk)
        due.update(next_run_at=database_now() - timedelta(seconds=1))

    start("production")
    make_work("copied")
    parent = make_run(state="running", attempt=1, node_id=make_node(state="dead").pk)
    follower = make_manual_schedule(key="copied-refund")
    ChainLink.objects.create(schedule=parent.schedule, event="failed", follower=follower)
    move()
    assert start("staging")
    make_work("new")
    lifecycle.recover()
    assert Run.objects.get(schedule=follower).state == "queued"
    assert start("staging")
    assert claim() == ["new-due", "new-queued"]

    assert ctl("confirm-database", "--dry-run", "--json").data["changed"]
    assert start("staging")
    assert ctl("confirm-database", "--yes", "--json").data["changed"]
    assert not start("staging")
    assert claim() == ["copied-due", "copied-queued", "copied-refund"]
    assert AuditEntry.objects.get(verb="confirm_database").after == {"environment": "staging"}


def test_a_move_can_be_confirmed_before_the_first_start(start, settings):
    start("old")
    move()
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "new"}
    user = make_user("view_schedule")
    assert ctl("confirm-database", "--yes", "--user", user.username).code != 0
    assert ctl("confirm-database").code != 0
    assert ctl("confirm-database", "--yes", "--json").data["changed"]
    assert not start("new")


def test_the_node_reports_its_hold_until_it_is_confirmed(start, settings):
    start("production")
    run = make_run(state="queued")
    move()
    settings.DISTCRON = settings.DISTCRON | {"ENVIRONMENT": "staging"}
    loop = Loop(2, notify=("ops@example.com",))
    watch = loop.scheduler._copy
    watch.examine()
    watch.sweep()
    loop.scheduler._sweeper.notifier.wait(60)
    assert "confirm-database" in mail.outbox[0].body
    watch.sweep()
    restarted = Loop(2, notify=("ops@example.com",)).scheduler
    restarted._copy.examine()
    restarted._copy.sweep()
    restarted._sweeper.notifier.wait(60)
    assert len(mail.outbox) == 1
    Node.objects.update(alert=watch.problem)
    assert "confirm-database" in ctl("show", str(run.pk)).out
    assert read_health(read_membership()).checks["copied_work"] == 1

    ctl("confirm-database", "--yes")
    watch.sweep()
    assert not watch.is_holding
