"""``after()``: code owns the link that it made, and users own all others."""

import io
from datetime import UTC, datetime
from typing import Any

import pytest
from django.core.exceptions import ValidationError
from django.core.management.sql import emit_post_migrate_signal
from django.urls import reverse

from distcron_app import after, cron, schedules
from distcron_app.models import AuditEntry, ChainLink, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.testing import frozen_clock, run_due
from distcron_app.transfer.documents import export_document, read_document
from distcron_app.transfer.from_code.code_schedules import check_definitions
from distcron_app.transfer.from_code.deploy_problems import code_problems
from distcron_app.transfer.importer import ImportResult
from distcron_app.transfer.plans import import_schedules
from distcron_app.transfer.sync import synchronizer
from tests.factories import make_run, make_schedule
from tests.integration.admin.form_data import ADD, inputs, new_schedule_data
from tests.integration.admin.schedule_pages import url
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

DAILY = cron("0 2 * * *", timezone="UTC", key="invoices")
LINK = ("invoices", "succeeded", "close")
JOB = "project.demo.heartbeat"


def synced(**options: Any) -> synchronizer.SyncResult:
    report = synchronizer.sync("deploy", **options)
    return next(entry for entry in report.entries if entry.key == "close")


def links() -> dict[tuple[str, str, str], bool]:
    return {each.natural_key(): each.made_by_code for each in ChainLink.objects.all()}


def link(parent: str, follower: str) -> None:
    rows = Schedule.objects.in_bulk(field_name="key")
    ChainLink.objects.create(schedule=rows[parent], follower=rows[follower])


def imported(*rows: dict[str, Any]) -> list[ImportResult]:
    entries = read_document({"schedules": list(rows)})
    return import_schedules(entries, Actor("test", None, "cli", ""))


def test_the_parent_may_be_defined_later_and_a_second_sync_writes_nothing(code):
    code.define(after("invoices", key="close", max_attempts=3), DAILY)
    assert (synced(dry_run=True).problems, links()) == ((), {})
    assert (synced().outcome, links()) == ("created", {LINK: True})
    row = Schedule.objects.get(key="close")
    assert (row.kind, row.max_attempts) == ("manual", 3)
    count = AuditEntry.objects.count()
    assert (synced().outcome, AuditEntry.objects.count()) == ("unchanged", count)
    assert code_problems() == []


@pytest.mark.parametrize("is_here", [True, False])
def test_the_testing_helpers_run_the_chain_in_its_environments(code, settings, is_here):
    settings.DISTCRON = {**settings.DISTCRON, "ENVIRONMENT": "production" if is_here else "qa"}
    code.define(after("invoices", key="close", environments=["production"]), DAILY)
    with frozen_clock(datetime(2031, 1, 1, 1, tzinfo=UTC)):
        synced()
        runs = run_due(datetime(2031, 1, 1, 2, tzinfo=UTC), only="invoices")
    assert [run.schedule.key for run in runs] == ["invoices", "close"][: 1 + is_here]
    assert links() == {LINK: True}


def test_changing_or_removing_it_touches_only_its_own_link(code):
    make_schedule("other"), make_schedule("report")
    code.define(after("invoices", key="close"), DAILY)
    synced()
    link("other", "close"), link("invoices", "report")
    users = {("other", "succeeded", "close"): False, ("invoices", "succeeded", "report"): False}

    code.define(after("invoices", outcome="failed", key="close"), DAILY)
    planned = synced(dry_run=True)
    assert (planned.outcome, planned.changed, links()[LINK]) == ("changed", ("after",), True)
    assert [each.cause for each in code_problems()] == ["sync"]
    assert synced() == planned
    assert links() == users | {("invoices", "failed", "close"): True}

    for removal in ([cron("0 3 * * *", key="close")], []):
        code.define(after("invoices", key="close"), DAILY)
        synced()
        assert links() == users | {LINK: True}
        code.define(*removal, DAILY)
        synced()
        assert links() == users


def test_an_open_run_starts_its_follower_after_the_parent_has_a_new_key(code):
    code.define(after("invoices", key="close"), DAILY)
    synced()
    make_run(Schedule.objects.get(key="invoices"), "queued", trigger="manual")
    code.define(after("bills", key="close"), cron("0 2 29 2 *", key="bills"))
    for _deploy in range(2):
        assert synchronizer.sync("deploy").problems == []
    assert [run.schedule.key for run in run_due()] == ["invoices", "close"]
    assert code_problems() == []
    synced()
    assert links() == {("bills", "succeeded", "close"): True}


def test_the_same_link_of_a_user_stays_theirs(code):
    for definition in (cron("0 3 * * *", key="close"), after("invoices", key="close")) * 2:
        code.define(definition, DAILY)
        assert synced().problems == ()
        if not links():
            link("invoices", "close")
        assert links() == {LINK: False}


def test_an_invalid_definition_keeps_its_link(code):
    code.define(after("invoices", key="close"), DAILY)
    synced()
    code.define(after("invoices", outcome="success", key="close"), DAILY)
    (message,) = check_definitions(None)
    assert "outcome: got 'success'. Choose one of succeeded, failed, skipped." in message.msg
    assert (synced().outcome, links()) == ("unusable", {LINK: True})


def test_a_missing_parent_is_a_warning_of_migrate(code, settings, capsys):
    settings.DISTCRON = {**settings.DISTCRON, "SYNC_ON_MIGRATE": True}
    code.define(after("invoice", key="close"), DAILY)
    emit_post_migrate_signal(0, False, "default", stdout=io.StringIO())
    warning = capsys.readouterr().err
    assert "no schedule has the key 'invoice'" in warning
    assert "Did you mean 'invoices'?" in warning
    assert [(each.subject, each.is_fatal) for each in code_problems()] == [("close", False)]
    answer = ctl("sync")
    assert (answer.code, "⚠" in answer.error, "error:" in answer.error) == (0, True, False)


@pytest.mark.parametrize("way", ["admin", "cli", "python", "apply"])
def test_the_link_appears_when_the_parent_is_created(code, admin_client, way):
    code.define(after("invoices", key="close"))
    assert synced().problems
    create = {
        "admin": lambda: admin_client.post(reverse(ADD), new_schedule_data(key="invoices")),
        "cli": lambda: ctl("add", "invoices", JOB, "0 2 * * *"),
        "python": lambda: schedules.create_or_update("invoices", JOB, DAILY),
        "apply": lambda: schedules.apply([schedules.Entry("invoices", JOB, DAILY)]),
    }
    create[way]()
    assert (links(), synced().outcome) == ({LINK: True}, "unchanged")


def test_a_cycle_in_code_fails_the_check(code):
    code.define(after("b", key="close"), after("close", key="b"), after("b", key="outside"))
    first, _second = check_definitions(None)
    assert "b → close → b" in first.msg
    assert (synced().outcome, links()) == ("unusable", {})


def test_a_cycle_through_a_users_link_is_reported_and_not_made(code):
    code.define(cron("0 3 * * *", key="close"), DAILY)
    synced()
    link("close", "invoices")
    code.define(after("invoices", key="close"), DAILY)
    (problem,) = synced().problems
    assert "cycle" in problem
    assert LINK not in links()


def test_the_key_must_be_text_and_the_python_api_refuses_it():
    with pytest.raises(TypeError, match="expected the key of a schedule"):
        after(print)
    with pytest.raises(ValidationError, match="only in @job"):
        schedules.create_or_update("close", JOB, after("invoices"))
    make_schedule("invoices")
    schedules.create_or_update("close", JOB, None)
    schedules.update("invoices", starts=[{"event": "succeeded", "key": "close"}])
    assert links() == {LINK: False}


class TestAParentThatAUserMade:
    @pytest.fixture
    def parent(self, code) -> Schedule:
        parent = make_schedule("invoices")
        code.define(after("invoices", key="close"))
        synced()
        return parent

    @pytest.mark.tier("ci")
    def test_its_inline_explains_and_keeps_the_link(self, admin_client, parent):
        page = admin_client.get(url(parent)).text
        assert "is defined in code, in shop.jobs:42" in page
        for edit in ({"links-0-DELETE": "on"}, {"links-0-event": "failed"}):
            answer = admin_client.post(url(parent), inputs(page) | edit)
            formset = answer.context["inline_admin_formsets"][0].formset
            assert "Change it there" in formset.non_form_errors()[0]
        renamed = admin_client.post(url(parent), inputs(page) | {"key": "bills"}, follow=True)
        assert "Change the key in after() too" in renamed.text
        assert links() == {("bills", "succeeded", "close"): True}

    def test_an_import_or_the_api_keeps_the_link(self, parent):
        (row,) = export_document([parent], with_secrets=False)["schedules"]
        assert imported(row | {"starts": []})[0].outcome == "unchanged"
        schedules.update("invoices", starts=[])
        assert links() == {LINK: True}
        parent.delete()
        imported(row)
        assert links() == {LINK: True}


def test_an_export_carries_the_links_from_schedules_in_code(code):
    code.define(DAILY)
    synchronizer.sync("deploy")
    follower = make_schedule("close", kind="manual", cron="")
    link("invoices", "close")
    (row,) = ctl("export", "--json").data["schedules"]
    assert row["after"] == [{"event": "succeeded", "key": "invoices"}]
    assert imported(row)[0].outcome == "unchanged"
    follower.delete()
    imported(row)
    assert links() == {LINK: False}
    for event, key, problem in (
        ("succeeded", "gone", "does not exist"),
        ("succeeded", "close", "cycle"),
        ("ends", "invoices", "unknown event"),
    ):
        (result,) = imported(row | {"after": [{"event": event, "key": key}]})
        assert problem in result.problems[0]
    assert links() == {LINK: False}
