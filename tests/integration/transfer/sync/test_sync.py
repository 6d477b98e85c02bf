"""Syncing schedules from code: the code owns the definition, and users own the paused state."""

import io
import threading
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.apps import apps
from django.core.management import call_command, load_command_class
from django.core.management.base import OutputWrapper, SystemCheckError
from django.core.management.sql import emit_post_migrate_signal
from django.db import connection
from django.test.utils import CaptureQueriesContext

from distcron_app import cron, every, once
from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Calendar, Run, Schedule
from distcron_app.operations import pauses
from distcron_app.scheduler.contention import BlockedRows
from distcron_app.scheduler.housekeeping import sweeper
from distcron_app.scheduler.housekeeping.replanning import TimeSlices
from distcron_app.transfer.sync import synchronizer
from distcron_app.transfer.sync.post_migrate import sync_after_migrate
from distcron_app.transfer.sync.synchronizer import SyncReport
from tests.code import Code
from tests.factories import make_schedule, make_user
from tests.messages import has_terms

pytestmark = pytest.mark.django_db

KEY = "shop-close-books"
DAILY = cron("0 2 * * *", timezone="Asia/Jakarta")
WHO: dict[str, Any] = {"actor": "siti", "via": "admin"}


def synced(**options: Any) -> SyncReport:
    return synchronizer.sync("cli:deploy", **options)


def outcomes(report: SyncReport) -> dict[str, str]:
    return {entry.key: entry.outcome for entry in report.entries}


def row() -> Schedule:
    return Schedule.objects.get(key=KEY)


def audit() -> list[tuple[str, str, str]]:
    entries = AuditEntry.objects.filter(via="code").order_by("id")
    return [(entry.verb, entry.actor, entry.reason) for entry in entries]


# --- created and unchanged --------------------------------------------------------------


def test_a_definition_becomes_a_row_that_is_planned_from_now(code: Code) -> None:
    code.define(cron("0 2 * * *", timezone="Asia/Jakarta", arguments={"batch": 5}, max_attempts=3))
    now = database_now()

    assert outcomes(synced()) == {KEY: "created"}

    found = row()
    assert (found.job, found.cron, found.max_attempts) == ("shop.close_books", "0 2 * * *", 3)
    assert (found.arguments, found.name) == ({"batch": 5}, "Shop close books")
    assert (found.defined_in, found.is_in_code, found.state) == ("shop.jobs:42", True, "active")
    assert found.next_run_at is not None and now < found.next_run_at <= now + timedelta(days=1)
    assert audit() == [("add", "cli:deploy", "Defined in shop.jobs:42")]


def test_a_row_that_differs_in_nothing_is_not_written(code: Code) -> None:
    code.define(
        DAILY, every(5, "minutes", key="often"), once(datetime(2090, 1, 1, tzinfo=UTC), key="x")
    )
    synced()
    # Replanning must not drop a scheduled time that is due but not yet claimed.
    Schedule.objects.filter(key=KEY).update(next_run_at=database_now() - timedelta(seconds=3))
    before = list(Schedule.objects.order_by("key").values())

    report = synced()

    assert set(outcomes(report).values()) == {"unchanged"}
    assert list(Schedule.objects.order_by("key").values()) == before
    assert len(audit()) == 3


def test_unchanged_schedules_cost_a_fixed_number_of_queries(code: Code) -> None:
    code.define(*(cron(f"{number} 2 * * *", key=f"k-{number}") for number in range(50)))
    synced()
    with CaptureQueriesContext(connection) as queries:
        synced()
    assert len(queries) == 4


def test_a_job_that_moved_within_its_file_is_not_an_edit(code: Code) -> None:
    code.define(DAILY, every(5, "minutes", key="often"))
    synced()
    before = row()
    code.define(DAILY, every(5, "minutes", key="often"), at="shop.jobs:57")

    with CaptureQueriesContext(connection) as queries:
        assert set(outcomes(synced()).values()) == {"unchanged"}

    assert sum("UPDATE" in query["sql"] for query in queries) == 1
    assert (row().defined_in, row().version) == ("shop.jobs:57", before.version)
    assert (row().next_run_at, row().updated_at) == (before.next_run_at, before.updated_at)


def test_a_single_scheduled_time_of_the_past_never_runs(code: Code) -> None:
    code.define(once(database_now() - timedelta(minutes=1)))
    synced()
    assert (row().state, row().next_run_at) == ("exhausted", None)
    assert outcomes(synced()) == {KEY: "unchanged"}


def test_a_calendar_is_named(code: Code) -> None:
    calendar = Calendar.objects.create(name="Holidays", timezone="Asia/Jakarta")
    code.define(cron("0 2 * * *", calendar="Holidays"))
    synced()
    assert row().calendar == calendar
    assert outcomes(synced()) == {KEY: "unchanged"}


# --- changed by users ---------------------------------------------------------------------


def changed_here(**columns: Any) -> None:
    schedule = row()
    code_values = schedule.code_values
    for name, value in columns.items():
        setattr(schedule, name, value)
    schedule.compare_with_code(code_values)
    schedule.save()


def test_overridden_arguments_survive_code_changes(code: Code) -> None:
    code.define(cron("0 2 * * *", arguments={"batch": 5}, notes="old"))
    synced()
    changed_here(arguments={"batch": 7})
    code.define(cron("0 2 * * *", arguments={"batch": 6}, notes="new"))

    for dry_run in (True, False):
        (entry,) = synced(dry_run=dry_run).entries
        assert (entry.changed, entry.overridden) == (("arguments", "notes"), ("arguments",))

    assert (row().arguments, row().notes) == ({"batch": 7}, "new")
    last = AuditEntry.objects.latest("id")
    assert last.after == {
        "notes": "new",
        "overridden": {"arguments": {"batch": 6}},
    }
    assert outcomes(synced()) == {KEY: "unchanged"}


def test_override_ends_when_the_code_matches_it(code: Code) -> None:
    code.define(cron("0 2 * * *", arguments={"batch": 5}))
    synced()
    changed_here(arguments={"batch": 7})
    code.define(cron("0 2 * * *", arguments={"batch": 7}))
    (entry,) = synced().entries
    assert (entry.overridden, row().overridden) == ((), None)
    code.define(cron("0 2 * * *", arguments={"batch": 8}))
    synced()
    assert row().arguments == {"batch": 8}


def test_changed_arguments_that_the_job_cannot_take_any_more_are_named(code: Code) -> None:
    code.define(DAILY)
    synced()
    changed_here(arguments={"batch": 7})
    Schedule.objects.update(arguments={"size": 7})
    Schedule.objects.mark_invalid("size")

    report = synced()

    assert outcomes(report) == {KEY: "unchanged"}
    (problem,) = report.problems
    assert "arguments: " in problem
    assert row().arguments == {"size": 7}


# --- changed ----------------------------------------------------------------------------


@pytest.mark.usefixtures("frozen_clock")
def test_another_rule_is_planned_from_now_and_runs_nothing_of_the_past(code: Code) -> None:
    code.define(DAILY)
    synced()
    version = row().version
    code.define(cron("* * * * *", timezone="Asia/Jakarta"), at="shop.jobs:43")
    now = database_now()

    report = synced()

    (entry,) = report.entries
    assert (entry.outcome, entry.changed) == ("changed", ("cron",))
    found = row()
    assert found.next_run_at is not None and now < found.next_run_at <= now + timedelta(minutes=1)
    assert (found.version, found.defined_in) == (version + 1, "shop.jobs:43")
    last = AuditEntry.objects.latest("id")
    assert last.after is not None and last.after["cron"] == "* * * * *"
    assert Run.objects.count() == 0


def test_another_policy_leaves_the_next_scheduled_time_as_it_is(code: Code) -> None:
    code.define(DAILY)
    synced()
    due = database_now() - timedelta(seconds=2)
    Schedule.objects.filter(key=KEY).update(next_run_at=due)
    code.define(cron("0 2 * * *", timezone="Asia/Jakarta", max_attempts=5))

    synced()

    assert (row().max_attempts, row().next_run_at) == (5, due)


def test_an_option_removed_from_code_returns_to_its_default(code: Code) -> None:
    code.define(cron("0 2 * * *", notes="Ask Ratna.", max_active=2, overlap="allow"))
    synced()
    code.define(cron("0 2 * * *"))
    synced()
    assert (row().notes, row().max_active, row().overlap) == ("", None, "skip")


def test_an_edit_past_the_admin_is_set_back(code: Code) -> None:
    code.define(DAILY)
    synced()
    Schedule.objects.filter(key=KEY).update(cron="0 3 * * *")
    assert outcomes(synced()) == {KEY: "changed"}
    assert row().cron == "0 2 * * *"


def test_a_row_that_an_older_node_could_not_run_is_fixed(code: Code) -> None:
    code.define(DAILY)
    synced()
    Schedule.objects.filter(key=KEY).mark_invalid("Job 'shop.close_books': not registered.")
    assert outcomes(synced()) == {KEY: "changed"}
    assert (row().state, row().state_reason) == ("active", "")
    assert row().next_run_at is not None


# --- paused by users --------------------------------------------------------------------


def test_manual_pause_survives_every_sync(code: Code) -> None:
    code.define(DAILY)
    synced()
    pauses.pause([row()], reason="books are closed", **WHO)
    pause = ("paused", "books are closed", "siti")

    synced()
    assert (row().state, row().state_reason, row().state_by) == pause
    code.define(cron("0 3 * * *", timezone="Asia/Jakarta"))
    synced()
    assert (row().state, row().state_reason, row().state_by) == pause
    assert (row().cron, row().next_run_at) == ("0 3 * * *", None)
    code.drop()
    synced()
    assert (row().state, row().state_reason, row().state_by) == pause
    assert row().left_code_at is not None
    code.define(DAILY)
    synced()
    assert (row().state, row().state_reason, row().state_by) == pause
    assert row().is_in_code


# --- removed and restored ---------------------------------------------------------------


def test_schedule_removed_from_code_is_paused_and_kept(code: Code) -> None:
    code.define(DAILY)
    synced()
    code.drop()

    assert outcomes(synced()) == {KEY: "left"}

    found = row()
    assert (found.state, found.state_by, found.next_run_at) == ("paused", "cli:deploy", None)
    assert has_terms(found.state_reason, ("No longer defined", "shop.jobs:42"))
    assert not found.is_in_code
    assert audit()[1:] == [("pause", "cli:deploy", found.state_reason)]
    assert outcomes(synced()) == {}
    assert len(audit()) == 2


def test_a_restored_definition_continues_from_now(code: Code) -> None:
    code.define(DAILY)
    synced()
    code.drop()
    synced()
    code.define(cron("0 4 * * *", timezone="Asia/Jakarta"), at="shop.jobs:7")
    now = database_now()

    assert outcomes(synced()) == {KEY: "returned"}

    found = row()
    assert (found.state, found.state_reason, found.cron) == ("active", "", "0 4 * * *")
    assert (found.is_in_code, found.defined_in) == (True, "shop.jobs:7")
    assert found.next_run_at is not None and found.next_run_at > now
    assert [verb for verb, _actor, _reason in audit()] == ["add", "pause", "change", "resume"]
    assert Run.objects.exclude(state="skipped").count() == 0
    assert outcomes(synced()) == {KEY: "unchanged"}


def test_a_finished_schedule_that_leaves_stays_finished(code: Code) -> None:
    code.define(once(database_now() - timedelta(minutes=1)))
    synced()
    code.drop()
    synced()
    assert (row().state, row().is_in_code) == ("exhausted", False)
    verb, actor, reason = audit()[-1]
    assert (verb, actor) == ("change", "cli:deploy")
    assert has_terms(reason, ("No longer defined", "shop.jobs:42"))


def test_resumed_schedule_removed_from_code_is_not_paused_again(code: Code) -> None:
    code.define(DAILY)
    synced()
    code.define()
    synced()
    pauses.resume([row()], **WHO)

    assert outcomes(synced()) == {}
    assert row().state == "active"
    pauses.pause([row()], reason="enough", **WHO)
    code.define(DAILY)
    synced()
    assert (row().state, row().state_reason) == ("paused", "enough")


def test_a_pause_with_an_end_does_not_end_after_the_schedule_left_the_code(code: Code) -> None:
    code.define(DAILY)
    synced()
    soon = database_now() + timedelta(seconds=30)
    pauses.pause([row()], reason="until soon", until=soon, **WHO)
    code.drop()
    synced()
    Schedule.objects.filter(key=KEY).update(
        paused_until=database_now() - timedelta(seconds=1), state_at=row().state_at
    )

    assert list(Schedule.objects.pause_expired()) == []
    assert sweeper._resume_expired_pauses(BlockedRows(Clock()), TimeSlices(Clock())) == ()
    # Simulate a sweep that read the row before it was removed from the code.
    assert row().is_paused_at(database_now())
    assert row().state == "paused"
    code.define(DAILY)
    synced()
    assert sweeper._resume_expired_pauses(BlockedRows(Clock()), TimeSlices(Clock())) == (KEY,)


def test_manual_pause_after_removal_from_code_expires_normally(code: Code) -> None:
    code.define(DAILY)
    synced()
    code.drop()
    synced()
    pauses.resume([row()], **WHO)
    soon = database_now() + timedelta(seconds=30)
    pauses.pause([row()], reason="until soon", until=soon, **WHO)
    Schedule.objects.filter(key=KEY).update(
        paused_until=database_now() - timedelta(seconds=1), state_at=row().state_at
    )
    assert sweeper._resume_expired_pauses(BlockedRows(Clock()), TimeSlices(Clock())) == (KEY,)


# --- refused, adopted, unusable ---------------------------------------------------------


def test_user_created_schedule_is_not_adopted(code: Code) -> None:
    make_schedule(key=KEY, cron="0 9 * * *")
    before = Schedule.objects.filter(key=KEY).values().get()
    code.define(DAILY, every(5, "minutes", key="often"))

    report = synced()

    assert outcomes(report) == {"often": "created", KEY: "refused"}
    assert Schedule.objects.filter(key=KEY).values().get() == before
    (problem,) = report.problems
    assert problem.startswith("Schedule 'shop-close-books' (shop.jobs:42):")
    assert problem.endswith("manage.py schedulerctl sync --adopt shop-close-books")


def test_an_adopted_schedule_keeps_its_history_and_its_pause(code: Code) -> None:
    schedule = make_schedule(key=KEY, cron="0 9 * * *")
    pauses.pause([schedule], reason="books are closed", **WHO)
    code.define(DAILY)

    assert outcomes(synced(adopt=[KEY])) == {KEY: "adopted"}

    assert (row().pk, row().cron, row().state) == (schedule.pk, "0 2 * * *", "paused")
    assert row().is_in_code
    last = AuditEntry.objects.latest("id")
    assert last.before is not None and last.before["cron"] == "0 9 * * *"
    assert outcomes(synced(adopt=[KEY])) == {KEY: "unchanged"}


def test_a_definition_that_cannot_be_used_stops_no_other_and_leaves_its_row(code: Code) -> None:
    code.define(DAILY)
    synced()
    before = Schedule.objects.filter(key=KEY).values().get()
    code.define(cron("0 25 * * *"), every(5, "minutes", key="often"))

    report = synced()

    assert outcomes(report) == {"often": "created", KEY: "unusable"}
    assert Schedule.objects.filter(key=KEY).values().get() == before
    (problem,) = report.problems
    assert "(shop.jobs:42): cron: Hour '25'" in problem


def test_a_calendar_that_does_not_exist_is_a_problem_of_one_definition(code: Code) -> None:
    code.define(cron("0 2 * * *", calendar="Holidays"), every(5, "minutes", key="often"))
    report = synced()
    assert outcomes(report) == {"often": "created", KEY: "unusable"}
    assert has_terms(report.problems[0], ("calendar: 'Holidays'", "not exist"))


def test_a_duplicate_key_is_used_by_neither_definition(code: Code) -> None:
    code.define(DAILY)
    synced()
    code.define(DAILY, every(5, "minutes"))
    assert outcomes(synced()) == {KEY: "unusable"}
    assert (row().kind, row().state) == ("cron", "active")


def test_a_dry_run_says_it_all_and_writes_nothing(code: Code) -> None:
    make_schedule(key="mine")
    code.define(DAILY, every(5, "minutes", key="often"))
    synced()
    code.define(cron("0 3 * * *"), cron("0 4 * * *", key="new"), cron("0 5 * * *", key="mine"))
    before = list(Schedule.objects.order_by("id").values())

    report = synced(dry_run=True)

    assert outcomes(report) == {
        KEY: "changed",
        "mine": "refused",
        "new": "created",
        "often": "left",
    }
    assert list(Schedule.objects.order_by("id").values()) == before
    assert len(audit()) == 2


def test_the_requesting_user_is_audited(code: Code) -> None:
    user = make_user(username="ratna")
    code.define(DAILY)
    synchronizer.sync("ratna", user=user)
    assert AuditEntry.objects.get().user == user


# --- several at once --------------------------------------------------------------------


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
@pytest.mark.every_database
def test_ten_syncs_at_once_do_everything_once(code: Code) -> None:
    code.define(DAILY, every(5, "minutes", key="leaves"))
    synced()
    code.define(cron("0 3 * * *"), *(cron(f"{n} 4 * * *", key=f"new-{n}") for n in range(5)))
    start, errors = threading.Barrier(10), []

    def compete() -> None:
        try:
            start.wait(60)
            synced()
        except Exception as error:
            errors.append(error)
        finally:
            connection.close()

    threads = [threading.Thread(target=compete) for _ in range(10)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)

    assert errors == []
    assert Schedule.objects.count() == 7
    verbs = sorted(verb for verb, _actor, _reason in audit())
    assert verbs == ["add"] * 7 + ["change", "pause"]
    assert set(outcomes(synced()).values()) == {"unchanged"}


# --- after a migration ------------------------------------------------------------------


def migrated(**options: Any) -> str:
    """Send ``post_migrate`` and return the output."""
    out = io.StringIO()
    emit_post_migrate_signal(
        verbosity=options.pop("verbosity", 1),
        interactive=False,
        db=options.pop("db", "default"),
        stdout=out,
        apps=apps,
        plan=[],
    )
    return out.getvalue()


def test_migrate_syncs_and_warns(code: Code, settings: Any, capsys: Any) -> None:
    settings.DISTCRON = {**settings.DISTCRON, "SYNC_ON_MIGRATE": True}
    make_schedule(key="mine")
    code.define(DAILY, every(5, "minutes", key="mine"), cron("bad", key="bad"))

    out = migrated()

    assert "1 created, 1 rejected, 1 invalid" in out
    err = capsys.readouterr().err
    assert "warning: Schedule 'mine' (shop.jobs:42):" in err
    assert "warning: Schedule 'bad' (shop.jobs:42): cron: " in err
    assert row().is_in_code
    assert AuditEntry.objects.get(verb="add").actor == "migrate"


def test_migrate_is_silent_if_nothing_changed(code: Code, settings: Any) -> None:
    settings.DISTCRON = {**settings.DISTCRON, "SYNC_ON_MIGRATE": True}
    code.define(DAILY)
    assert migrated(verbosity=0) == ""
    assert "Schedules in code" not in migrated()


def test_the_setting_keeps_migrate_from_syncing(code: Code, settings: Any) -> None:
    settings.DISTCRON = {**settings.DISTCRON, "SYNC_ON_MIGRATE": False}
    code.define(DAILY)
    migrated()
    assert Schedule.objects.count() == 0


def test_a_migration_of_another_database_syncs_nothing(code: Code, settings: Any) -> None:
    settings.DISTCRON = {**settings.DISTCRON, "SYNC_ON_MIGRATE": True}
    code.define(DAILY)
    sync_after_migrate(using="ledger", verbosity=1)
    assert Schedule.objects.count() == 0


def test_a_migration_to_an_older_state_syncs_nothing(code: Code, settings: Any) -> None:
    from django.db.migrations.recorder import MigrationRecorder

    settings.DISTCRON = {**settings.DISTCRON, "SYNC_ON_MIGRATE": True}
    code.define(DAILY)
    applied = MigrationRecorder.Migration.objects.filter(app="distcron")
    applied.exclude(name="0001_initial").delete()
    migrated()
    assert Schedule.objects.count() == 0


def test_a_wrong_schedule_in_code_is_an_error_of_check(code: Code) -> None:
    code.define(cron("0 25 * * *"))
    err = io.StringIO()
    with pytest.raises(SystemCheckError) as caught:
        call_command("check", stderr=err)
    assert "shop.jobs:42: (distcron.E030) Schedule 'shop-close-books': cron: Hour '25'" in str(
        caught.value
    )


def test_a_wrong_schedule_in_code_is_a_warning_to_a_node_that_starts(code: Code) -> None:
    code.define(cron("0 25 * * *"))
    err = io.StringIO()
    node = load_command_class("distcron_app", "runscheduler")
    node.stderr = OutputWrapper(err)

    node.check()

    assert "WARNINGS:" in err.getvalue()
    assert "shop.jobs:42: (distcron.E030) Schedule 'shop-close-books': cron: " in err.getvalue()
