"""The names of the permissions in the admin's user form."""

import re
from pathlib import Path

import pytest
from django.contrib import admin
from django.contrib.auth.models import Permission
from django.core.management.sql import emit_post_migrate_signal

pytestmark = pytest.mark.django_db

REFERENCE = Path(__file__).parents[3] / "docs/reference/permissions.md"


def names():
    ours = Permission.objects.filter(content_type__app_label="distcron")
    return dict(ours.values_list("codename", "name"))


def test_each_permission_is_either_documented_or_labelled_as_not_needed():
    rows = [line.split("|")[1] for line in REFERENCE.read_text().splitlines() if line[:3] == "| `"]
    documented = set(re.findall(r"`(\w+)`", " ".join(rows)))

    needed = {codename for codename, name in names().items() if not name.startswith("Not needed")}

    assert needed == documented
    assert len(names()) == 65


def test_one_permission_offers_the_output():
    offers = [codename for codename, name in names().items() if re.match("Can.*output", name)]
    assert offers == ["view_output"]


def test_migrate_renames_the_permissions_of_an_earlier_release(admin_user):
    decoy = Permission.objects.filter(codename="view_runoutput")
    decoy.update(name="Can view run output")
    admin_user.user_permissions.add(decoy.get())

    emit_post_migrate_signal(0, False, "default", plan=[])

    assert admin_user.user_permissions.get().name == "Not needed (view_runoutput)"
    assert "any arguments" in names()["run_schedule"]


def test_migrate_corrects_its_own_labels_and_keeps_those_of_the_project():
    ours = Permission.objects.filter(content_type__app_label="distcron")
    custom = {"run_schedule": "Can start jobs", "add_run": "Can add nothing"}
    expected = names() | custom
    viewing = ("change_attempt", "change_auditentry", "change_node", "change_run")
    for codename, name in (custom | {each: f"Not needed ({each})" for each in viewing}).items():
        ours.filter(codename=codename).update(name=name)

    emit_post_migrate_signal(0, False, "default", plan=[])

    assert names() == expected
    assert all(expected[each].startswith("Can view") for each in viewing)


def test_the_permissions_that_are_not_needed_open_nothing_in_the_admin(rf, django_user_model):
    request = rf.get("/")
    request.user = django_user_model.objects.create(username="siti", is_staff=True)
    request.user.user_permissions.set(Permission.objects.filter(name__startswith="Not needed"))

    assert admin.site.get_app_list(request) == []
