"""Schedules that do not fit the code are reported by migrate, doctor, the banner and the pages."""

import io

import pytest
from django.apps import apps
from django.core.management.sql import emit_post_migrate_signal
from django.urls import reverse

from distcron_app import cron, schedules
from distcron_app.checks.doctor.schedules import check_schedules
from distcron_app.conf import Config, get_config
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.management.node.assembly import print_banner
from distcron_app.models import Schedule
from distcron_app.scheduler.logging.console import TextConsole
from tests.code import Code
from tests.factories import make_node, make_run, make_schedule
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

OLD, NEW = "shop.close_books", "shop.close_ledgers"
ADVICE = "@job(name="


@pytest.fixture
def code(monkeypatch, settings):
    settings.DISTCRON = {**settings.DISTCRON, "SYNC_ON_MIGRATE": True}
    return Code(monkeypatch)


@pytest.fixture
def migrate(capsys):
    def warnings():
        emit_post_migrate_signal(1, False, "default", stdout=io.StringIO(), apps=apps, plan=[])
        return capsys.readouterr().err

    return warnings


@pytest.fixture
def renamed(code):
    code.define(name=OLD)
    schedule = make_schedule("books", job=OLD)
    code.drop(OLD)
    code.define(name=NEW)
    return schedule


def doctor():
    findings = check_schedules(get_config())
    return [(each.code, each.level, each.subject) for each in findings if each.level != "ok"]


def banner(reloads=False, **options):
    out = io.StringIO()
    console = TextConsole(out, time_zone="UTC", colour=False)
    print_banner(console, Config(**options), MemoryLockBackend(), reloads=reloads)
    return out.getvalue()


def pages(client, schedule):
    urls = (
        schedule.get_absolute_url(),
        reverse("admin:distcron_schedule_change", args=[schedule.pk]),
    )
    shown = [ctl("show", schedule.key, *flags).out for flags in ((), ("--json",))]
    return [*shown, *(client.get(url).content.decode() for url in urls)]


@pytest.mark.every_database
def test_renamed_job_is_reported(renamed, migrate):
    assert f"books: Job '{OLD}': not registered." in migrate()
    assert doctor() == [("schedules.job", "problem", "books")]
    assert Schedule.objects.get().state == "active"


@pytest.mark.tier("ci")
def test_banner_and_pages_report_a_renamed_job(renamed, admin_client):
    assert all(ADVICE in text for text in (banner(), *pages(admin_client, renamed)))
    assert ADVICE not in banner(queues=("reports",))

    make_node(jobs=[OLD])

    assert not any(ADVICE in text for text in (banner(), *pages(admin_client, renamed)))


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("node", "migrate_warns", "doctor_warns"),
    [
        ({"jobs": [OLD]}, True, False),
        ({"jobs": [OLD], "queues": ["default"]}, True, False),
        ({"jobs": None}, True, False),
        ({"jobs": [OLD], "state": "draining"}, True, True),
        ({"jobs": [OLD], "queues": ["reports"]}, True, True),
    ],
)
def test_only_migrate_ignores_the_nodes_it_replaces(
    renamed, migrate, node, migrate_warns, doctor_warns
):
    make_node(**node)

    assert ("not registered" in migrate()) == migrate_warns
    assert (("schedules.job", "problem", "books") in doctor()) == doctor_warns


def test_job_of_another_codebase_is_not_a_problem(code, migrate):
    code.define(name="warehouse.count")
    make_schedule(job="warehouse.count", queue="warehouse")
    code.drop("warehouse.count")
    make_node(jobs=["distcron.management_command", "warehouse.count"], queues=["warehouse"])

    assert (migrate(), doctor()) == ("", [])


def test_paused_schedule_needs_no_job(renamed, migrate):
    schedules.pause("books", reason="Retired")

    assert (migrate(), doctor()) == ("", [])


def test_missing_calendar_is_reported(code, migrate):
    code.define(cron("0 9 25 * *", key="salaries", calendar="Holidays"))

    assert migrate().count("'Holidays' does not exist") == 1
    assert doctor() == [("schedules.definition", "problem", "salaries")]
    assert "'Holidays' does not exist" in banner()


@pytest.mark.tier("ci")
def test_code_that_differs_is_a_warning_until_it_is_synced(code, migrate, settings):
    code.define(cron("0 2 * * *", key="changed"), cron("0 4 * * *", key="removed"))
    migrate()
    code.define(cron("0 3 * * *", key="changed"), cron("0 2 * * *", key="added"))
    settings.DISTCRON = {**settings.DISTCRON, "SYNC_ON_MIGRATE": False}

    assert migrate().count("schedulerctl sync") == 3
    assert doctor() == [
        ("schedules.sync", "warning", key) for key in ("added", "changed", "removed")
    ]
    assert "differ" in ctl("show", "changed").out

    ctl("sync")

    assert (migrate(), doctor()) == ("", [])


@pytest.mark.tier("ci")
@pytest.mark.parametrize("is_paused", [True, False])
def test_migrate_warns_if_a_new_key_may_undo_a_pause(code, migrate, is_paused):
    code.define(cron("0 2 * * *"), name=OLD)
    migrate()
    if is_paused:
        schedules.pause("shop-close-books", reason="Audit")
    code.drop(OLD)
    code.define(cron("0 2 * * *"), name=NEW)

    assert ("shop-close-ledgers" in migrate()) == is_paused
    assert migrate() == ""


def test_the_banner_says_where_output_goes_during_development():
    assert "schedulerctl tail" in banner(reloads=True)
    assert "schedulerctl tail" not in banner()


@pytest.mark.parametrize(("state", "warns"), [("running", True), ("succeeded", False)])
def test_migrate_warns_if_a_renamed_job_is_still_running(code, migrate, state, warns):
    code.define(cron("0 2 * * *"), name=OLD)
    migrate()
    make_run(Schedule.objects.get(), state)
    code.drop(OLD)
    code.define(cron("0 2 * * *"), name=NEW)

    assert ("keep key='shop-close-books'" in migrate()) == warns
