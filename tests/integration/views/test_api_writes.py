"""Creating, updating and deleting through the HTTP API, and its error responses."""

import hmac
import io
import json
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from django.db import connection
from django.db.models.signals import post_save
from django.http import HttpResponse
from django.test import Client
from django.urls import include, path

from distcron_app.models import AuditEntry, IdempotencyKey, Run, Schedule
from distcron_app.operations.runs import run_now
from tests.factories import VIEWS, make_past_run, make_schedule, make_user
from tests.integration.api_client import client_for
from tests.integration.concurrency import count_running
from tests.integration.import_builders import OTHER_ENCODINGS
from tests.services import wait_for

pytestmark = pytest.mark.django_db

NEW = {"key": "new", "job": "project.demo.heartbeat", "cron": "0 2 * * *"}
RESTRICTED = {"job": "tests.call_api", "arguments": {"api_key": "hunter2"}}
PERIOD = {"first_at": "2025-06-01", "last_at": "2025-06-03"}
KEY = {"Idempotency-Key": "deploy-1234"}

urlpatterns = [
    path("", include("distcron_app.urls")),
    path("api/orders/", lambda request: HttpResponse("orders")),
]


@pytest.fixture
def api(admin_user, settings):
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    return client_for(admin_user)


def problems(response):
    return {problem["field"]: problem["code"] for problem in response["problems"]}


def concurrently(send):
    barrier = threading.Barrier(3)

    def call(number):
        barrier.wait()
        try:
            return send(number)
        finally:
            connection.close()

    with ThreadPoolExecutor(3) as pool:
        return list(pool.map(call, range(3)))


@pytest.mark.tier("ci")
def test_create_update_and_delete_act_once_per_key(api):
    for _attempt in range(2):
        assert api("POST schedules", NEW, 201, KEY)["schedule"]["next_run_at"]
    assert api("POST schedules", NEW, 409)["code"] == "already_exists"
    headers = KEY | {"If-Match": api("GET schedules/new")["etag"]}
    for changed in (["notes"], []):
        assert api("PATCH schedules/new", {"notes": "x"}, 200, headers)["changed"] == changed
    assert problems(api("DELETE schedules/new", status=400)) == {"reason": "required"}
    for _attempt in range(2):
        assert api("DELETE schedules/new?reason=old", headers=KEY)["deleted"] == ["new"]
    verbs = AuditEntry.objects.filter(via="api", actor="admin").values_list("verb", flat=True)
    assert list(verbs) == ["delete", "change", "add"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"defined_in": "billing/jobs.py"},
        {"state": "paused"},
        {"kind": "interval", "cron": "", "interval_seconds": 600},
    ],
)
def test_a_round_trip_changes_only_the_edited_value(api, fields):
    make_schedule("call", **RESTRICTED, **fields)
    read = api("GET schedules/call")
    read["settings"]["arguments"]["batch"] = 7
    saved = api("PUT schedules/call", read["settings"], headers={"If-Match": read["etag"]})
    assert saved["changed"] == ["arguments"]
    assert Schedule.objects.get().arguments == {"api_key": "hunter2", "batch": 7}
    assert "hunter2" not in json.dumps([read, saved])


def test_put_requires_if_match_and_resets_omitted_fields(api):
    make_schedule("new", notes="old")
    api("PUT schedules/new", NEW, 428)
    assert api("PUT schedules/new", NEW, headers={"If-Match": "*"})["settings"]["notes"] == ""


def test_an_etag_does_not_match_a_recreated_schedule(api):
    headers = {"If-Match": "W/" + api("POST schedules", NEW, 201)["etag"]}
    api("DELETE schedules/new?reason=old", headers=headers)
    api("POST schedules", NEW, 201)
    api("DELETE schedules/new?reason=old", status=412, headers=headers)


@pytest.mark.tier("ci")
@pytest.mark.every_database
@pytest.mark.django_db(transaction=True)
def test_one_concurrent_request_wins(api):
    created = concurrently(lambda _number: api("POST schedules", NEW, 201, KEY))
    (etag,) = {response["etag"] for response in created}
    for line, field, headers, code in [
        ("PATCH schedules/new", "notes", {"If-Match": etag}, "stale_version"),
        ("PATCH schedules/new", "owner", KEY, "idempotency_key_reused"),
        ("POST schedules/new/run", "reason", KEY, ""),
    ]:
        responses = concurrently(lambda number: api(line, {field: str(number)}, None, headers))  # noqa: B023
        assert sorted(response.get("code", "") for response in responses) == ["", code, code]
    assert Run.objects.count() == 1


@pytest.mark.databases("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("schedule", "code", "runs"), [("close", "", 1), ("gone", "not_found", 0)])
def test_requests_that_wait_for_a_key_get_the_outcome_of_the_first(api, schedule, code, runs):
    make_schedule("close")
    stored, both_are_waiting = threading.Event(), threading.Event()

    def hold(**_):
        stored.set()
        assert both_are_waiting.wait(30)

    def send(number):
        headers = {"Idempotency-Key": f"deploy-{number:04}"}
        try:
            return api(f"POST schedules/{schedule}/run", {"reason": "deploy"}, None, headers)
        finally:
            connection.close()

    post_save.connect(hold, IdempotencyKey)
    try:
        # InnoDB's locks depend on the order of a request's two rows, which differs between keys.
        for number in range(8):
            stored.clear()
            both_are_waiting.clear()
            IdempotencyKey.objects.all().delete()
            Run.objects.all().delete()
            with ThreadPoolExecutor(3) as pool:
                requests = [pool.submit(send, number)]
                assert stored.wait(30)
                requests += [pool.submit(send, number), pool.submit(send, number)]
                wait_for(lambda: count_running("^INSERT INTO .distcron_idempotencykey") == 2)
                both_are_waiting.set()
            assert [request.result().get("code", "") for request in requests] == [code] * 3
            assert Run.objects.count() == runs
    finally:
        post_save.disconnect(hold, IdempotencyKey)


def test_a_schedule_in_code_is_protected(api):
    make_schedule("close", defined_in="billing/jobs.py")
    assert api("PATCH schedules/close", {"cron": "@daily"}, 409)["code"] == "defined_in_code"
    assert api("DELETE schedules/close?reason=old", status=409)["code"] == "defined_in_code"


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("line", "body", "expected"),
    [
        ("POST schedules", {}, {"key": "required"}),
        ("POST schedules", NEW | {"key": "a/b"}, {"key": "invalid"}),
        ("POST schedules?dry_run=1", NEW, {"dry_run": "unknown_field"}),
        ("PATCH schedules/close", {"cron": "61 * * * *", "notes": "x"}, {"cron": "invalid"}),
        ("PATCH schedules/close", {"key": "other"}, {"key": "read_only"}),
        ("PATCH schedules/close", {"paused": True}, {"paused": "read_only"}),
        ("PATCH schedules/close", {"retries": 3}, {"retries": "unknown_field"}),
        ("PATCH schedules/close", {"notes": "a\0"}, {"notes": "invalid"}),
        ("PATCH schedules/close", '{"priority": NaN}', {"priority": "invalid"}),
        ("POST schedules/close/run", {"reason": "\ud83d"}, {"reason": "invalid"}),
        ("POST schedules/close/run", {"\ud83d": 1}, {"?": "invalid"}),
        ("POST schedules/close/run", {"reason": "x" * 100_000}, {"reason": "invalid"}),
        ("POST schedules/close/resume", {"missed": ["x"] * 10_000}, {"missed": "invalid"}),
        (
            "POST schedules/close/backfill",
            PERIOD | {"last_at": "2025-01-01"},
            {"last_at": "invalid"},
        ),
        ("GET runs?limit=501&q=%00", None, {"limit": "invalid", "q": "invalid"}),
    ],
)
def test_invalid_input_names_the_field_and_changes_nothing(api, line, body, expected):
    version = make_schedule("close").version
    response = api(line, body, 400, KEY)
    assert (response["code"], problems(response)) == ("invalid_input", expected)
    assert len(json.dumps(response)) < 5000
    assert not any(f"{name}: {name}:" in response["error"] for name in expected)
    assert Schedule.objects.get().version == version
    assert not Run.objects.exists()
    assert not IdempotencyKey.objects.exists()


def test_a_key_ignores_the_formatting_of_the_body(api):
    make_schedule("close")
    first = api("POST schedules/close/run", '{"reason":"a","behind":true}', headers=KEY)
    assert api("POST schedules/close/run", {"behind": True, "reason": "a"}, headers=KEY) == first
    Run.objects.all().delete()
    api("POST schedules/close/run", {"behind": True, "reason": "a"}, 404, KEY)
    assert not Run.objects.exists()


@pytest.mark.parametrize("first", [{}, {"reason": " deploy 10:00 "}])
def test_a_key_ignores_the_reason_and_nothing_else(api, first):
    make_schedule("close")
    line = "POST schedules/close/run"
    response = api(line, first, headers=KEY)

    for body in (first, {"reason": "deploy 10:01"}, {}):
        assert api(line, body, headers=KEY) == response
    assert api(line, first | {"behind": True}, 422, KEY)["code"] == "idempotency_key_reused"
    assert AuditEntry.objects.get(verb="run_now").reason == first.get("reason", "").strip()


@pytest.mark.parametrize("has_second_row", [False, True])
def test_a_stored_key_with_a_digest_of_the_whole_body_replays(api, admin_user, has_second_row):
    make_schedule("close")
    line = "POST schedules/close/run"
    response = api(line, {"reason": "deploy"}, headers=KEY)
    secret = uuid.uuid5(uuid.NAMESPACE_OID, f"{admin_user.pk}:deploy-1234").hex.encode()

    def digest(value):
        return hmac.new(secret, json.dumps(value).encode(), "sha256").hexdigest()

    scope = ["POST", "api_run_schedule", {"key": "close"}]
    main_row = IdempotencyKey.objects.filter(key=digest(scope))
    assert main_row.update(body_digest=digest({"reason": "deploy"})) == 1
    if has_second_row:
        # The second row is enough, even if the first reason cannot be found in the audit log.
        main_row.update(created_at=datetime(2020, 1, 1, tzinfo=UTC))
        key = digest([*scope, "without reason"])
        IdempotencyKey.objects.create(key=key, body_digest=digest({}))

    for body in ({"reason": "deploy"}, {"reason": "again"}, {}):
        assert api(line, body, headers=KEY) == response
    api(line, {"reason": "deploy", "behind": True}, 422, KEY)


@pytest.mark.parametrize("save", OTHER_ENCODINGS.values(), ids=OTHER_ENCODINGS)
def test_a_body_must_be_utf8(api, save):
    body = json.dumps(NEW | {"name": "Отчёт"}, ensure_ascii=False)

    refusal = api("POST schedules", save(body), 400)

    assert refusal["code"] == "invalid_json"
    assert "save it as UTF-8" in refusal["error"]
    assert api("POST schedules", body.encode("utf-8-sig"), 201)["schedule"]["name"] == "Отчёт"


def test_a_key_that_is_stored_only_in_the_audit_log_replays(api, admin_user):
    key = uuid.uuid5(uuid.NAMESPACE_OID, f"{admin_user.pk}:deploy-1234").hex
    queued = run_now(make_schedule("close"), actor="admin", via="api", idempotency_key=key)
    assert api("POST schedules/close/run", headers=KEY)["run"]["id"] == queued.pk


def test_retry(api):
    line = f"POST runs/{make_past_run(make_schedule('close'), 'failed').pk}/retry"
    for _attempt in range(2):
        assert api(line, headers=KEY)["run"]["state"] == "queued"
    assert api(line, status=409)["code"] == "conflict"


def test_backfill(api):
    make_schedule("close")
    line = "POST schedules/close/backfill"
    assert api(line, PERIOD | {"dry_run": True})["plan"]["runs"] == 3
    api(line, PERIOD | {"expected": 2}, 409)
    assert not Run.objects.exists()
    (pk,) = {api(line, PERIOD, headers=KEY)["backfill"]["id"] for _attempt in range(2)}
    assert api(f"GET backfills/{pk}")["backfill"]["runs"] == 3
    assert api(f"POST backfills/{pk}/cancel", {"reason": "mistake"})["cancelled"] == 3


@pytest.mark.parametrize("name", ["runs", "schedules"])
def test_page_size(api, name):
    for key in "abc":
        make_past_run(make_schedule(key))
    first = api(f"GET {name}?limit=2")
    second = api("GET " + first["next"].partition("/api/")[2])
    assert (len(first[name]), len(second[name]), second["next"]) == (2, 1, None)


def test_a_read_only_token_cannot_write():
    api = client_for(make_user(*VIEWS, username="siti", is_staff=False))
    for line, permission in {
        "POST schedules": "add_schedule",
        "PUT schedules/close": "change_schedule",
        "PATCH schedules/close": "change_schedule",
        "DELETE schedules/close": "delete_schedule",
        "POST schedules/close/backfill": "backfill_schedule",
        "POST runs/1/retry": "run_schedule",
        "POST backfills/1/cancel": "cancel_run",
    }.items():
        assert api(line, status=403)["permission"] == f"distcron.{permission}"


def test_a_restricted_job_needs_its_permission(api):
    verbs = ("view", "add", "change", "run", "backfill")
    editor = client_for(
        make_user(*(f"{verb}_schedule" for verb in verbs), username="editor", is_staff=False)
    )
    failed = make_past_run(make_schedule("call", **RESTRICTED), "failed")
    for line, body in [
        ("POST schedules", NEW | RESTRICTED),
        ("POST schedules", NEW | {"starts": [{"event": "succeeded", "key": "call"}]}),
        ("PATCH schedules/call", {"cron": "@hourly"}),
        ("POST schedules/call/backfill", PERIOD | {"dry_run": True}),
        (f"POST runs/{failed.pk}/retry", {}),
    ]:
        assert editor(line, body, 403)["permission"] == "auth.view_group"
    assert editor("GET jobs?q=tests.call_api")["jobs"] == []
    assert api("GET jobs?q=tests.call_api")["jobs"][0]["parameters"][0]["name"] == "api_key"


def test_adding_does_not_allow_running_or_viewing():
    make_schedule("close")
    api = client_for(make_user("add_schedule", username="author", is_staff=False))
    chained = NEW | {"starts": [{"event": "succeeded", "key": "close"}]}
    assert api("POST schedules", chained, 403)["permission"] == "distcron.run_schedule"
    assert set(api("POST schedules", NEW, 201)) == {"version", "verb", "key", "etag"}


@pytest.mark.parametrize("prefix", ["/cron", "/admin/distcron/dashboard"])
def test_unknown_paths_are_json(prefix):
    for rest in ("", "schedules/", "runs/abc", "schedules/%00", "a%0Ab", "runs/" + "9" * 30):
        response = Client(enforce_csrf_checks=True).post(f"{prefix}/api/{rest}")
        assert (response.status_code, response.json()["code"]) == (404, "unknown_endpoint")


@pytest.mark.urls(__name__)
def test_the_projects_own_api_is_not_shadowed(client):
    assert client.get("/api/orders", follow=True).text == "orders"
    assert client.get("/api/other").json()["code"] == "unknown_endpoint"


def test_rejected_requests_are_json(api):
    assert api("POST schedules", " " * 3_000_000, 413)["code"] == "body_too_large"
    assert api("POST schedules", "[" * 100_000, 400)["code"] == "invalid_json"
    assert api("GET runs?" + "a=1&" * 2000, status=400)["code"] == "bad_request"
    assert api("DELETE schedules", status=405)["allowed"] == ["GET", "POST"]


def chunked(body, *, is_decoded=True):
    """Return the WSGI environment of a request without a Content-Length."""
    return {
        "CONTENT_LENGTH": "",
        "HTTP_TRANSFER_ENCODING": "chunked",
        "wsgi.input": io.BytesIO(json.dumps(body).encode()),
        "wsgi.input_terminated": is_decoded,
    }


def test_a_chunked_body_is_read_or_refused(api):
    api("POST schedules", NEW, 201)
    response = api("PATCH schedules/new", environ=chunked({"max_attempts": 7}))
    assert (response["changed"], Schedule.objects.get().max_attempts) == (["max_attempts"], 7)
    response = api("PATCH schedules/new", status=413, environ=chunked({"notes": "x" * 3_000_000}))
    assert response["code"] == "body_too_large"
    response = api("POST schedules/new/run", status=400, environ=chunked({}, is_decoded=False))
    assert response["code"] == "bad_request"
    assert not Run.objects.exists()


def test_a_bug_is_logged_and_rolled_back(api, monkeypatch, caplog):
    monkeypatch.setattr(
        "distcron_app.queries.documents.schedules.SCHEDULE.serialize", lambda _row: 1 / 0
    )
    response = api("POST schedules", NEW, 500)
    assert response["code"] == "internal_error"
    assert "division" not in response["error"]
    assert "ZeroDivisionError" in caplog.text
    assert not Schedule.objects.exists()
