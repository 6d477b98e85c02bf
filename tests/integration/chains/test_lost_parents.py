"""A follower that has lost its parent is reported until it is fixed or paused."""

import io

import pytest
from django.core import mail
from django.core.management.sql import emit_post_migrate_signal
from django.urls import reverse

from distcron_app import after, cron, schedules
from distcron_app.checks.doctor.schedules import check_schedules
from distcron_app.conf import get_config
from distcron_app.models import Schedule
from tests.factories import make_node, make_schedule
from tests.integration.admin.schedule_pages import url
from tests.integration.api_client import client_for
from tests.integration.chains.graph import link, lost_parents, make_manual, on_success
from tests.integration.notifications.incidents import check
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

NAMED = "These schedules lose a parent: report."


@pytest.fixture(autouse=True)
def _installation(settings, db):
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "NOTIFY_GATHER_SECONDS": 0}
    make_node(lease_seconds=3600)


@pytest.fixture
def parent():
    parent = make_schedule("fetch")
    make_manual("report", notify="team@example.com")
    link("fetch", "report")
    return parent


@pytest.mark.every_database
@pytest.mark.parametrize("in_code", [True, False])
def test_renaming_a_parent_in_code_is_reported_until_it_is_undone(code, capsys, in_code):
    followers = [after("fetch", key="report")] if in_code else []
    code.define(cron("0 2 * * *", key="fetch"), *followers)
    ctl("sync")
    if not in_code:
        make_manual("report"), link("fetch", "report")
    code.define(cron("0 2 * * *", key="fetch-all"), *followers)
    assert (NAMED in ctl("sync", "--dry-run").error, lost_parents()) == (True, {})
    emit_post_migrate_signal(0, False, "default", stdout=io.StringIO())
    assert NAMED in capsys.readouterr().err
    assert (lost_parents(), ctl("status").code) == ({"report": "fetch"}, 1)
    assert ("Did you mean 'fetch-all'?" in ctl("sync").error) is in_code
    code.define(cron("0 2 * * *", key="fetch"), *followers)
    ctl("sync")
    assert (lost_parents(), ctl("status").code) == ({}, 0)


def test_renaming_a_users_parent_is_reported_once_the_sync_removes_the_link(code):
    make_schedule("fetch")
    code.define(after("fetch", key="report"))
    ctl("sync")
    Schedule.objects.filter(key="fetch").update(key="other")
    assert "That leaves report without a parent." in ctl("sync").error
    assert lost_parents() == {"report": "fetch"}


@pytest.mark.tier("ci")
def test_every_list_and_check_says_so(parent, admin_client):
    parent.delete()
    cause, follower = "no link to its parent “fetch”", schedules.get("report")
    (finding,) = (each for each in check_schedules(get_config()) if each.subject == "report")
    pages = ("/cron/", follower.get_absolute_url())
    for text in (
        finding.text,
        ctl("show", "report").out,
        *(admin_client.get(p).text for p in pages),
    ):
        assert cause in text
    assert not admin_client.get("/cron/").context["overview"].is_healthy
    assert "dc-state--blocked" in admin_client.get("/cron/schedules/").text
    pages = ("/admin/distcron/schedule/", url(follower))
    for text in (ctl("list").out, *(admin_client.get(page).text for page in pages)):
        assert "lost its parent" in text


@pytest.mark.parametrize(
    "fix",
    [
        lambda: schedules.pause("report", reason="Not needed"),
        lambda: schedules.update(make_schedule().key, starts=on_success("report")),
        lambda: schedules.update("report", cron="0 3 * * *"),
    ],
    ids=["pause", "link", "times"],
)
def test_its_recipients_get_one_alert_which_a_fix_resolves(parent, fix):
    parent.delete()
    assert check() == ["blocked"]
    schedules.update("report", notes="An unrelated edit")
    assert check() == ["blocked"]
    (message,) = mail.outbox
    assert (message.to, "“fetch”" in message.body) == (["team@example.com"], True)
    fix()
    assert check() == ["blocked", "recovered"]
    schedules.update("report", kind="manual")
    assert lost_parents() == {}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("way", ["cli", "json", "api", "python", "apply"])
def test_a_deletion_names_the_followers(parent, admin_user, caplog, way):
    words = ("delete", "fetch", "--reason", "test", "--yes")
    delete = {
        "cli": lambda: ctl(*words).out,
        "json": lambda: ctl(*words, "--json").data["followers"],
        "api": lambda: client_for(admin_user)("DELETE schedules/fetch?reason=x")["followers"],
        "python": lambda: schedules.delete("fetch", reason="test") and caplog.text,
        "apply": lambda: schedules.apply([], remove_others="fet") and caplog.text,
    }
    assert "report" in delete[way]()
    assert lost_parents() == {"report": "fetch"}


@pytest.mark.tier("ci")
@pytest.mark.urls("tests.compatibility.shop.urls")
def test_the_confirmation_pages_name_the_visible_followers(parent, admin_client):
    assert NAMED in admin_client.get(reverse("distcron:delete_schedule", args=[parent.pk])).text
    make_manual("secret", owner="rivals"), link("fetch", "secret")
    assert NAMED in admin_client.get(f"/OneTeam/distcron/schedule/act/delete/?ids={parent.pk}").text


@pytest.mark.every_database
def test_only_the_loss_of_the_last_way_to_start_is_a_fault(parent):
    make_schedule("second"), make_schedule("timed"), make_manual("staging", environments="staging")
    link("second", "report"), link("fetch", "timed"), link("fetch", "staging")
    schedules.pause("second", reason="Vendor outage")
    parent.delete()
    assert (lost_parents(), check()) == ({}, [])
    Schedule.objects.filter(key="second").delete()
    assert lost_parents() == {"report": "second"}


def test_a_removed_parent_that_a_user_has_resumed_counts_again(code):
    code.define(cron("0 2 * * *", key="fetch"))
    ctl("sync"), make_manual("report"), link("fetch", "report")
    code.define()
    ctl("sync")
    schedules.resume("fetch")
    assert lost_parents() == {}
    schedules.pause("fetch", reason="Vendor outage")
    assert lost_parents() == {}
