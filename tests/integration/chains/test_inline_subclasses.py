"""A project's subclasses of the chain inline, its form and its formset."""

import pytest
from django import forms

from distcron_app import job, schedules
from distcron_app.admin import ScheduleAdmin
from distcron_app.models import AuditEntry
from tests.factories import make_user
from tests.integration.admin.form_data import new_schedule_data
from tests.integration.admin.schedule_pages import url
from tests.integration.chains.graph import link, links, make_manual

pytestmark = [pytest.mark.django_db, pytest.mark.tier("ci")]

(Inline,) = ScheduleAdmin.inlines


class OwnForm(Inline.form):
    def clean_follower(self):
        assert self.user.is_staff
        return self.cleaned_data["follower"]

    def save(self, commit=True):
        assert commit
        return super().save(commit)


class OwnFormSet(Inline.formset):
    def clean(self):
        pass

    def save_new(self, form, commit=True):
        assert commit
        return super().save_new(form, commit)


@pytest.mark.parametrize(
    "options",
    [
        {"form": OwnForm},
        {"formset": OwnFormSet},
        {"fk_name": "follower", "form": forms.ModelForm, "fields": ["schedule", "event"]},
    ],
    ids=["form", "formset", "parents"],
)
def test_a_subclass_saves_only_the_permitted_links(client, monkeypatch, options):
    monkeypatch.setattr(ScheduleAdmin, "inlines", [type("Own", (Inline,), options)])
    job(name="payroll", permission="auth.add_group")(lambda: None)
    (
        make_manual("own"),
        make_manual("free"),
        make_manual("cyclic"),
        make_manual("payroll", job="payroll"),
    )
    prefix, direction = ("followed", -1) if "fk_name" in options else ("links", 1)
    link(*("cyclic", "own")[::direction])
    client.force_login(make_user("change_schedule", "run_schedule"))
    own = schedules.get("own")
    for key, status in {"payroll": 200, "cyclic": 200, "free": 302}.items():
        row = {"TOTAL_FORMS": 1, "INITIAL_FORMS": 0, "0-event": "succeeded"}
        row |= {"0-follower": key} if direction == 1 else {"0-schedule": schedules.get(key).pk}
        data = new_schedule_data(key="own", kind="manual", seen_version=own.version)
        data |= {f"{prefix}-{name}": value for name, value in row.items()}
        assert client.post(url(own), data).status_code == status, key
    assert len(links()) == 2
    if direction == 1:
        assert AuditEntry.objects.latest("pk").after == {"links": ["succeeded → free"]}
