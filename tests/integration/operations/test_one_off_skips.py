"""Every writer records a one-off's chosen "skip", revokes it, and leaves it alone if unchanged."""

import json

import pytest
from django.urls import reverse

from distcron_app import schedules
from distcron_app.models import Schedule
from tests.factories import make_schedule
from tests.integration.admin.form_data import ADD, inputs
from tests.integration.admin.schedule_pages import url
from tests.integration.api_client import client_for
from tests.integration.schedulerctl import FAR, ctl

pytestmark = pytest.mark.django_db

JOB = "project.demo.heartbeat"
SKIP, WAITS, SKIPS = {"overlap": "skip"}, ("queue_all", 100), ("skip", 0)


def one_off(**values):
    return make_schedule("once", kind="once", cron="", run_at=FAR, **values)


def policy():
    row = Schedule.objects.get()
    return row.effective_overlap(), row.max_queued


@pytest.fixture
def writers(admin_user, admin_client, settings):
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    api = client_for(admin_user)

    def form(row, values):
        assert admin_client.post(url(row), inputs(admin_client.get(url(row)).text) | values).url

    def whole(row, values):
        sent = api("GET schedules/once")["settings"] | values
        api("PUT schedules/once", sent, headers={"If-Match": "*"})

    def save(row, values, **options):
        vars(row).update(values)
        row.save(**options)

    return {
        "python": lambda row, values: schedules.update("once", **values),
        "patch": lambda row, values: api("PATCH schedules/once", values),
        "cli": lambda row, values: ctl("edit", "once", *(f"--set={x}={values[x]}" for x in values)),
        "update": lambda row, values: Schedule.objects.update(**values),
        "update_fields": lambda row, values: save(row, values, update_fields=values),
        "form": form,
        "put": whole,
        "save": save,
    }


NAMING = ["python", "patch", "cli", "update", "update_fields", "form"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("writer", [*NAMING, "put", "save"])
@pytest.mark.parametrize(
    ("stored", "values", "expected"),
    [
        ({"overlap": "allow"}, SKIP, SKIPS),
        (SKIP, {"overlap": "queue_all"}, WAITS),
        (SKIP, {"overlap": "queue_all", "max_queued": 5}, ("queue_all", 5)),
        (SKIP, {"kind": "cron", "cron": "0 2 * * *"}, ("skip", 100)),
        (SKIP, {"notes": "n"}, SKIPS),
        ({}, {"notes": "n"}, WAITS),
    ],
)
def test_an_edit_records_or_revokes_the_choice(writers, writer, stored, values, expected):
    writers[writer](one_off(**stored), values)
    assert policy() == expected


@pytest.mark.parametrize("writer", NAMING)
def test_a_waiting_one_off_can_be_told_to_skip(writers, writer):
    writers[writer](one_off(), SKIP)
    assert policy() == SKIPS


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("values", "expected"), [({}, WAITS), (SKIP, SKIPS)])
def test_a_new_one_off_skips_only_by_choice(admin_client, tmp_path, values, expected):
    fields = {"key": "once", "name": "Once", "job": JOB, "kind": "once", **values}
    fields["run_at"] = "2090-01-01 00:00"
    admin_client.post(reverse(ADD), inputs(admin_client.get(reverse(ADD)).text) | fields)
    assert policy() == expected

    Schedule.objects.all().delete()
    path = tmp_path / "schedules.json"
    path.write_text(json.dumps({"version": 1, "schedules": [fields]}))
    assert ctl("import", str(path), "--yes").code == 0
    assert policy() == expected

    path.write_text(ctl("export", "--json").out)
    assert ctl("import", str(path), "--yes").code == 0
    assert (policy(), Schedule.objects.get().version) == (expected, 1)
