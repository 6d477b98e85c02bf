"""CSV and JSON exports of the run list."""

import csv
import io
import json

import pytest
from django.test import Client

from distcron_app.views import exports
from tests.factories import make_past_run, make_schedule, make_user

pytestmark = pytest.mark.django_db


def body(client: Client, path: str) -> str:
    return b"".join(client.get(path).streaming_content).decode()  # type: ignore[attr-defined]


def test_csv_has_the_filtered_runs_without_secrets_or_formulas(admin_client: Client) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule)
    failed = make_past_run(
        schedule,
        "failed",
        error="=HYPERLINK(1)",
        arguments={"batch": 5, "api_token": "hidden-value-1"},
    )
    text = body(admin_client, "/cron/runs/export.csv?state=failed")
    assert text.startswith("\ufeffid,") and text.count("\ufeff") == 1
    rows = list(csv.DictReader(io.StringIO(text[1:])))
    assert [row["id"] for row in rows] == [str(failed.pk)]
    assert rows[0]["error"] == "'=HYPERLINK(1)"
    assert json.loads(rows[0]["arguments"]) == {"batch": 5, "api_token": "••••"}
    assert rows[0]["due_at"].endswith("Z")


def test_json_has_every_run_once_up_to_the_limit(
    admin_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("distcron_app.queries.history.run_search.PAGE_SIZE", 2)
    monkeypatch.setattr("distcron_app.views.exports.PAGE_SIZE", 2)
    schedule = make_schedule("close")
    ids = [make_past_run(schedule).pk for _number in range(7)]
    found = json.loads(body(admin_client, "/cron/runs/export.json"))
    assert [each["id"] for each in found["runs"]] == ids[::-1]
    monkeypatch.setattr(exports, "MAX_EXPORT_ROWS", 4)
    found = json.loads(body(admin_client, "/cron/runs/export.json"))
    assert [each["id"] for each in found["runs"]] == ids[:2:-1]


def test_an_export_without_a_run_is_valid_json(admin_client: Client) -> None:
    assert json.loads(body(admin_client, "/cron/runs/export.json?state=lost")) == {"runs": []}


def test_an_unusable_filter_exports_nothing(admin_client: Client) -> None:
    answer = admin_client.get("/cron/runs/export.csv?state=bogus")
    assert answer.status_code == 400
    assert "“bogus”" in answer.text


def test_an_export_needs_the_permission_to_see_runs(client: Client) -> None:
    client.force_login(make_user("view_schedule", username="siti", is_staff=False))
    assert client.get("/cron/runs/export.json").status_code == 403
