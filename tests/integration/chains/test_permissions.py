"""Every way to change a link needs the permissions of the jobs at both of its ends."""

import contextlib
from types import SimpleNamespace

import pytest
from django.core.exceptions import PermissionDenied
from django.urls import reverse

from distcron_app import after, schedules
from distcron_app.models import AuditEntry, ChainLink
from distcron_app.operations import actions
from distcron_app.operations.actor import Actor
from tests.factories import make_user
from tests.integration.admin.form_data import ADD, new_schedule_data
from tests.integration.admin.schedule_pages import url
from tests.integration.api_client import client_for
from tests.integration.chains.graph import entry, link, links, make_manual, on_success
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.tier("ci")]

PERMISSIONS = {"parent": "auth.add_group", "follower": "auth.change_group"}
EDITOR = ("view_schedule", "add_schedule", "change_schedule", "run_schedule", "view_auditentry")
FIELDS = {"job": "shop.parent", "kind": "manual"}
NEW = FIELDS | {"key": "new"}
# "parent" starts "linked" but not "free", and the after() of "waiting" names "awaited".
WAYS = {
    "inline: add": lambda s: edit(s, "parent", **inline(follower="free")),
    "inline: change": lambda s: edit(s, "parent", **inline(id=s.link.pk, event="failed")),
    "inline: redirect": lambda s: edit(s, "parent", **inline(id=s.link.pk, follower="plain")),
    "inline: remove": lambda s: edit(s, "parent", **inline(id=s.link.pk, DELETE="on")),
    "inline: new parent": lambda s: add(s, **inline()),
    "inline: save as new": lambda s: edit(s, "parent", _saveasnew="1", **inline(id=s.link.pk)),
    "runs after: add": lambda s: edit(s, "free", runs_after="parent"),
    "runs after: change": lambda s: edit_with_link_shown(
        s, runs_after="parent", runs_after_event="failed"
    ),
    "runs after: clear": lambda s: edit_with_link_shown(s, runs_after=""),
    "runs after: new follower": lambda s: add(s, job="shop.follower", runs_after="parent"),
    "runs after: save as new": lambda s: edit_with_link_shown(
        s, runs_after="parent", _saveasnew="1"
    ),
    "http: add": lambda s: http(
        s, "PATCH schedules/parent", {"starts": on_success("linked", "free")}
    ),
    "http: remove": lambda s: http(s, "PATCH schedules/parent", {"starts": []}),
    "http: put": lambda s: http(s, "PUT schedules/parent", FIELDS | {"starts": []}),
    "http: new parent": lambda s: http(s, "POST schedules", NEW | {"starts": on_success("free")}),
    "python: add": lambda s: schedules.update(
        "parent", starts=on_success("linked", "free"), user=s.user
    ),
    "python: remove": lambda s: schedules.update("parent", starts=[], user=s.user),
    "key: admin": lambda s: add(s, key="awaited"),
    "key: from the name": lambda s: add(s, key="", name="Awaited"),
    "key: rename": lambda s: edit(s, "parent", key="awaited"),
    "key: revert": lambda s: revert_key(s),
    "key: http": lambda s: http(s, "POST schedules", NEW | {"key": "awaited"}),
    "key: python": lambda s: schedules.create_or_update("awaited", NEW["job"], None, user=s.user),
    "key: apply": lambda s: schedules.apply(
        [schedules.Entry("awaited", NEW["job"], None)], user=s.user
    ),
}


@pytest.fixture(autouse=True)
def _graph(code, db):
    code.define(name="shop.parent", permission=PERMISSIONS["parent"])
    waiting = after("awaited", key="waiting"), after("plain-copy", key="waiting-too")
    code.define(*waiting, name="shop.follower", permission=PERMISSIONS["follower"])
    ctl("sync")
    make_manual("parent", job="shop.parent"), make_manual("plain")
    make_manual("linked", job="shop.follower"), make_manual("free", job="shop.follower")
    link("parent", "linked")


def add(session, **values):
    assert session.client.post(reverse(ADD), new_schedule_data(**NEW | values)).status_code in (
        200,
        302,
    )


def edit(session, key, /, **values):
    row = schedules.get(key)
    data = new_schedule_data(
        key=key, name=row.name, job=row.job, kind="manual", seen_version=row.version
    )
    assert session.client.post(url(row), data | values).status_code in (200, 302)


def edit_with_link_shown(session, **values):
    edit(session, "linked", runs_after_shown=f"{session.link.schedule_id}:succeeded", **values)


def inline(**values):
    row = {"event": "succeeded", "follower": "linked"} | values
    counts = {"links-TOTAL_FORMS": 1, "links-INITIAL_FORMS": int("id" in row)}
    return counts | {f"links-0-{name}": value for name, value in row.items()}


def http(session, line, body):
    client_for(session.user)(line, body, status=None, headers={"If-Match": "*"})


def revert_key(session):
    row, keys = schedules.get("parent"), {"before": {"key": "awaited"}, "after": {"key": "parent"}}
    Actor("test", None, "admin", "").record("change", row, **keys)
    author = {"actor": "test", "user": session.user, "via": "dashboard"}
    actions.REVERT.perform(row, AuditEntry.objects.latest("pk"), **author)


def graph():
    ctl("sync")  # which would complete a change that was only prepared
    return set(ChainLink.objects.values_list("schedule", "event", "follower"))


@pytest.mark.parametrize("way", WAYS)
def test_a_link_changes_only_for_a_user_with_both_permissions(client, way):
    before, stored = graph(), ChainLink.objects.get()
    for lacking in ("parent", "follower", None):
        user = make_user(*EDITOR, *(name for end, name in PERMISSIONS.items() if end != lacking))
        client.force_login(user)
        with contextlib.suppress(PermissionDenied):
            WAYS[way](SimpleNamespace(user=user, client=client, link=stored))
        assert (graph() == before) is bool(lacking), lacking
        assert not (lacking and AuditEntry.objects.filter(user=user, object_type="schedule"))


def test_a_copy_does_not_take_the_key_that_a_restricted_job_waits_for():
    author = {"actor": "test", "user": make_user(*EDITOR), "via": "admin"}
    assert actions.DUPLICATE.perform(schedules.get("plain"), **author).key == "plain-copy-2"


def test_the_shell_imports_any_job_as_documented(load):
    load(entry("plain", starts=["free"]), flags=["--user", make_user(*EDITOR).username])
    assert "plain>free" in links()
