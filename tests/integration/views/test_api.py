"""The API returns the same data as the CLI, subject to the token user's permissions."""

import json
import os
import re
import subprocess
from datetime import UTC, datetime, timedelta
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection
from django.test import Client
from django.test.utils import CaptureQueriesContext

from distcron_app.clock import utc_now
from distcron_app.database.instants import database_now
from distcron_app.locks.base import new_owner_token
from distcron_app.locks.levels import get_backend
from distcron_app.models import ApiToken, AuditEntry, Run, RunOutput
from distcron_app.operations.tokens import create_token, revoke_token
from distcron_app.queries.history.run_search import PAGE_SIZE
from tests.factories import VIEWS, make_node, make_past_run, make_schedule, make_user
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

ACTS = ("view_schedule", "view_run", "run_schedule", "pause_schedule", "cancel_run")
MINUTE = timedelta(minutes=1)


@pytest.fixture(autouse=True)
def _locks_in_memory(settings: Any) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}


class Program:
    """A client with a token, below ``/cron/api/``."""

    def __init__(self, *codenames: str, name: str = "siti") -> None:
        self.user = make_user(*(codenames or VIEWS), username=name, is_staff=False)
        self.token, self.text = create_token(self.user, "deploy script", actor="ops", via="cli")
        # Enforce CSRF checks, which API requests must not be subject to.
        self._client = Client(enforce_csrf_checks=True)

    def get(self, path: str, status: int = 200, **headers: str) -> Any:
        return self._read(
            self._client.get(self._address(path), headers=self._with(headers)), status
        )

    def post(self, path: str, body: Any = None, status: int = 200, **headers: str) -> Any:
        text = body if isinstance(body, str) else json.dumps(body or {})
        answer = self._client.post(
            self._address(path), text, "application/json", headers=self._with(headers)
        )
        return self._read(answer, status)

    def _address(self, path: str) -> str:
        return path if path.startswith("http") else f"/cron/api/{path}"

    def _with(self, headers: dict[str, str]) -> dict[str, str]:
        given = {name.replace("_", "-"): value for name, value in headers.items()}
        return {"Authorization": f"Bearer {self.text}"} | given

    def _read(self, answer: Any, status: int) -> Any:
        assert answer["Content-Type"] == "application/json"
        assert answer["Cache-Control"] == "no-store"
        assert answer.status_code == status, answer.text
        return answer.json()


def cli_json(*arguments: str) -> Any:
    """Return the CLI's JSON output."""
    out = StringIO()
    call_command("schedulerctl", *arguments, "--json", stdout=out, stderr=StringIO())
    return json.loads(out.getvalue())


# --- reading ------------------------------------------------------------------------------------


@pytest.mark.tier("ci")
def test_schedules_and_runs_match_the_cli() -> None:
    schedule = make_schedule("close", arguments={})
    failed = make_past_run(schedule, "failed", error="Boom", reason="error")
    program = Program(*VIEWS, "view_auditentry", "view_output")

    listed = program.get("schedules")
    assert listed.pop("next") is None
    assert listed == cli_json("list")
    shown = program.get("schedules/close")
    assert len(shown.pop("occurrences")) == 10
    del shown["key"], shown["etag"]
    assert shown == cli_json("show", "close")
    assert program.get(f"runs/{failed.pk}") == cli_json("show", f"#{failed.pk}")


def test_output_requires_its_permission() -> None:
    done = make_past_run(make_schedule("close"))
    RunOutput.objects.create(run=done, output="25 closed\n")
    program = Program("view_run", "view_output")
    assert program.get(f"runs/{done.pk}/output") == cli_json("output", str(done.pk))
    assert Program("view_run", name="budi").get(f"runs/{done.pk}/output", 403)["permission"]
    assert Program("view_output", name="ani").get(f"runs/{done.pk}/output", 403)["permission"]


def test_nodes_match_the_cli() -> None:
    make_node("web-1", heartbeat_age_seconds=1, release="2.4.1")
    ours, theirs = Program(*VIEWS).get("nodes"), cli_json("nodes")
    for answer in (ours, theirs):
        assert answer["nodes"][0].pop("heartbeat_age_seconds") >= 1
    assert ours == theirs
    assert ours["nodes"][0]["release"] == "2.4.1"


def test_locks_are_listed_without_their_owner_tokens() -> None:
    token = new_owner_token()
    get_backend().acquire({"name:export": token}, 60_000)
    (lock,) = Program("view_lock").get("locks")["locks"]
    assert lock["name"] == "name:export"
    assert lock["owner_token"] == f"{token[:8]}…"


@pytest.mark.tier("ci")
def test_health_matches_the_doctor() -> None:
    found = Program("view_dashboard").get("health")
    codes = {finding["code"] for finding in found["findings"]}
    assert "nodes.alive" in codes
    assert found["healthy"] is False
    assert set(found) == {"checks", "scheduler_healthy", *json.loads(_doctor())}


def _doctor() -> str:
    out = StringIO()
    with pytest.raises(Exception, match="problem"):
        call_command("schedulerctl", "doctor", "--json", stdout=out, stderr=StringIO())
    return out.getvalue()


def test_the_next_scheduled_times_report_dst_changes() -> None:
    make_schedule("early", cron="30 2 * * *", timezone="UTC")
    first = Program("view_schedule").get("schedules/early")["occurrences"][0]
    assert first["scheduled_at"].endswith("T02:30:00Z")
    assert first["local"].endswith("T02:30:00+00:00")


def test_secrets_stay_masked() -> None:
    schedule = make_schedule(key="call", job="tests.call_api", arguments={"api_key": "hunter2"})
    done = make_past_run(schedule)
    program = Program(*VIEWS, "view_auditentry")
    for path in ("schedules/call", "schedules", "runs", f"runs/{done.pk}"):
        assert "hunter2" not in json.dumps(program.get(path))


def test_data_that_the_user_may_not_view_is_omitted() -> None:
    failed = make_past_run(make_schedule("close"), "failed")
    RunOutput.objects.create(run=failed, traceback="Traceback of billing")
    assert "runs" not in Program("view_schedule").get("schedules/close")
    assert Program("view_run", name="budi").get(f"runs/{failed.pk}")["traceback"] is None


def test_runs_are_read_page_by_page_with_the_filters_of_the_page() -> None:
    schedule = make_schedule("close")
    wanted = [make_past_run(schedule, "failed").pk for _number in range(PAGE_SIZE + 3)]
    make_past_run(schedule)
    program = Program("view_run")
    first = program.get("runs?state=failed&schedule=close")
    second = program.get(first["next"])
    found = [each["id"] for page in (first, second) for each in page["runs"]]
    assert found == wanted[::-1]
    assert second["next"] is None


def test_runs_can_be_read_from_the_oldest_on() -> None:
    schedule = make_schedule("close")
    wanted = [make_past_run(schedule).pk for _number in range(PAGE_SIZE + 3)]
    program = Program("view_run")
    first = program.get("runs?sort=oldest")
    second = program.get(first["next"])
    assert [each["id"] for page in (first, second) for each in page["runs"]] == wanted
    assert second["next"] is None


def test_a_search_through_a_long_history_comes_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("distcron_app.queries.history.run_search.MAX_SCANNED_RUNS", 4)
    schedule = make_schedule("close")
    rare = [
        make_past_run(schedule, job="shop.rare") if number == 1 else make_past_run(schedule)
        for number in range(11)
    ][1]
    program = Program("view_run")
    answers = [program.get("runs?job=shop.rare")]
    while answers[-1]["next"]:
        answers.append(program.get(answers[-1]["next"]))
    assert [[each["id"] for each in one["runs"]] for one in answers] == [[], [], [rare.pk]]


def test_schedules_are_read_page_by_page() -> None:
    for number in range(PAGE_SIZE + 1):
        make_schedule(f"s-{number:02}", name=f"{number:02}")
    program = Program("view_schedule")
    first = program.get("schedules?q=s-")
    assert [each["key"] for each in first["schedules"]] == [f"s-{n:02}" for n in range(50)]
    assert [each["key"] for each in program.get(first["next"])["schedules"]] == ["s-50"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("path", ["schedules", "runs", "nodes"])
def test_more_rows_cost_no_more_queries(path: str) -> None:
    program = Program(*VIEWS)
    counts = []
    for number in range(1, 9):
        make_past_run(
            make_schedule(f"schedule-{number}"), "failed", node=make_node(f"web-{number}")
        )
        if number in (2, 8):
            with CaptureQueriesContext(connection) as queries:
                program.get(path)
            counts.append(len(queries))
    # The first request has recorded when the token was used.
    assert counts[1] <= counts[0] <= 15


def test_an_invalid_filter_is_refused_with_the_allowed_values() -> None:
    answer = Program("view_run").get("runs?state=broken&shcedule=close", 400)
    unknown, wrong = answer["problems"]
    assert (unknown["field"], "schedule" in unknown["allowed"]) == ("shcedule", True)
    assert (wrong["field"], wrong["value"]) == ("state", "broken")
    assert wrong["allowed"] == Run.State.values
    assert "broken" in answer["error"]


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
def test_the_examples_of_the_document_work(live_server: Any, settings: Any) -> None:
    for key in ("invoice-close", "greet-team"):
        make_schedule(key)
    make_node("web-1")
    page = (Path(settings.BASE_DIR) / "docs/reference/http-api.md").read_text().replace("\\\n", " ")
    page = page.replace("billing.close_invoices", "project.demo.heartbeat")
    commands = re.findall(r"^curl (.*)$", page, re.MULTILINE)
    assert len(commands) == 9
    edits = ("add_schedule", "change_schedule", "delete_schedule", "backfill_schedule")
    text = Program(*ACTS, *VIEWS, *edits).text
    environment = {**os.environ, "CRON": f"{live_server.url}/cron", "TOKEN": text}
    for command in commands:
        done = subprocess.run(
            ["sh", "-c", f"curl --silent --fail-with-body {command}"],
            env=environment,
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        assert json.loads(done.stdout)["version"] == 1


# --- actions ------------------------------------------------------------------------------------


def test_a_run_is_queued_once_for_each_idempotency_key() -> None:
    schedule = make_schedule("close")
    program = Program(*ACTS)
    key = {"Idempotency_Key": "deploy-2026-11-30"}
    first = program.post("schedules/close/run", {"reason": "deployed"}, **key)
    again = program.post("schedules/close/run", {"reason": "deployed"}, **key)
    assert first["run"]["id"] == again["run"]["id"]
    assert Run.objects.filter(schedule=schedule).count() == 1
    entry = AuditEntry.objects.get(verb="run_now")
    assert (entry.actor, entry.via, entry.reason) == ("siti", "api", "deployed")


def test_the_same_key_of_another_user_is_another_order() -> None:
    make_schedule("close")
    key = {"Idempotency_Key": "deploy-2026-11-30"}
    first = Program(*ACTS).post("schedules/close/run", **key)
    other = Program(*ACTS, name="budi").post("schedules/close/run", status=409, **key)
    assert other["blocked_by"] == first["run"]["id"]


def test_a_busy_schedule_names_the_blocking_run() -> None:
    active = make_past_run(make_schedule("close"), "running")
    program = Program(*ACTS)
    answer = program.post("schedules/close/run", status=409)
    assert answer["blocked_by"] == active.pk
    assert program.post("schedules/close/run", {"behind": True})["run"]["state"] == "queued"


def test_arguments_are_checked_by_the_job() -> None:
    make_schedule("report", job="project.demo.slow_report", arguments={})
    program = Program(*ACTS)
    answer = program.post("schedules/report/run", {"arguments": {"seconds": "soon"}}, 400)
    (problem,) = answer["problems"]
    assert problem["field"] == "arguments"
    assert "seconds" in problem["message"]
    queued = program.post("schedules/report/run", {"arguments": {"seconds": 3}})
    assert queued["run"]["arguments"] == {"seconds": 3}


def test_a_schedule_is_paused_until_a_time_and_resumed() -> None:
    schedule = make_schedule("close")
    program = Program(*ACTS)
    until = (database_now() + timedelta(hours=2)).replace(microsecond=0)
    body = {"reason": "vendor outage", "until": until.isoformat()}
    (paused,) = program.post("schedules/close/pause", body)["schedules"]
    assert (paused["state"], paused["changed"], paused["state_by"]) == ("paused", True, "siti")
    assert datetime.fromisoformat(paused["paused_until"]) == until
    (again,) = program.post("schedules/close/pause", body)["schedules"]
    assert again["changed"] is False
    (resumed,) = program.post("schedules/close/resume")["schedules"]
    assert resumed["state"] == "active"
    schedule.refresh_from_db()
    assert schedule.state == "active"


def test_running_missed_times_requires_the_backfill_permission() -> None:
    make_schedule("close", state="paused")
    answer = Program(*ACTS).post("schedules/close/resume", {"missed": "latest"}, 400)
    assert "latest" not in answer["problems"][0]["allowed"]
    program = Program(*ACTS, "backfill_schedule", name="budi")
    program.post("schedules/close/resume", {"missed": "latest"})


def test_a_run_is_cancelled_with_a_reason() -> None:
    schedule = make_schedule("close")
    program = Program(*ACTS)
    queued = program.post("schedules/close/run")["run"]["id"]
    missing = program.post(f"runs/{queued}/cancel", status=400)
    assert missing["problems"][0]["field"] == "reason"
    answer = program.post(f"runs/{queued}/cancel", {"reason": "wrong month"})
    assert (answer["outcome"], answer["run"]["state"]) == ("cancelled", "cancelled")
    assert program.post(f"runs/{queued}/cancel", {"reason": "twice"}, 409)["error"]
    assert Run.objects.get(schedule=schedule).state == "cancelled"


@pytest.mark.parametrize(
    ("body", "code", "problems", "term"),
    [
        ("{", "invalid_json", [], "not valid JSON"),
        ("[1]", "invalid_json", [], "JSON object"),
        ('{"reson": "x"}', "invalid_input", [("reson", "unknown_field")], "reson:"),
        ('{"behind": "no"}', "invalid_input", [("behind", "invalid")], "behind: Must be"),
        ('{"reason": true}', "invalid_input", [("reason", "invalid")], "reason: Must not"),
        ('{"nominal_at": "soon"}', "invalid_input", [("nominal_at", "invalid")], "nominal_at:"),
    ],
)
def test_a_wrong_body_is_refused(
    body: str, code: str, problems: list[tuple[str, str]], term: str
) -> None:
    make_schedule("close")
    response = Program(*ACTS).post("schedules/close/run", body, 400)
    assert response["code"] == code
    assert [(each["field"], each["code"]) for each in response.get("problems", [])] == problems
    assert term in response["error"]
    assert not Run.objects.exists()


def test_an_idempotency_key_that_is_too_short_is_refused() -> None:
    make_schedule("close")
    answer = Program(*ACTS).post("schedules/close/run", status=400, Idempotency_Key="1")
    assert "8 to 64" in answer["error"]


# --- permissions --------------------------------------------------------------------------------


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("path", "permission"),
    [
        ("schedules", "view_schedule"),
        ("schedules/close", "view_schedule"),
        ("runs", "view_run"),
        ("nodes", "view_node"),
        ("locks", "view_lock"),
        ("health", "view_dashboard"),
    ],
)
def test_each_endpoint_needs_its_permission(path: str, permission: str) -> None:
    make_schedule("close")
    answer = Program("view_calendar").get(path, 403)
    assert answer["permission"] == f"distcron.{permission}"
    Program(permission, name="budi").get(path)


@pytest.mark.parametrize(
    ("path", "permission"),
    [
        ("schedules/close/run", "run_schedule"),
        ("schedules/close/pause", "pause_schedule"),
        ("schedules/close/resume", "pause_schedule"),
        ("runs/1/cancel", "cancel_run"),
    ],
)
def test_each_action_needs_its_permission(path: str, permission: str) -> None:
    make_schedule("close")
    answer = Program(*VIEWS).post(path, {"reason": "why"}, 403)
    assert answer["permission"] == f"distcron.{permission}"


def test_a_job_may_ask_for_one_more_permission() -> None:
    make_schedule(key="call", job="tests.call_api", arguments={"api_key": "x"})
    answer = Program(*ACTS).post("schedules/call/run", status=403)
    assert answer["permission"] == "auth.view_group"


def test_a_session_is_not_a_token() -> None:
    client = Client()
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    answer = client.get("/cron/api/schedules")
    assert answer.status_code == 401
    assert answer["WWW-Authenticate"].startswith("Bearer")


def test_a_revoked_token_ends_at_once() -> None:
    program = Program(*VIEWS)
    program.get("schedules")
    assert revoke_token(program.token, actor="ops", via="cli") is True
    assert "revoked" in program.get("schedules", 401)["error"]
    assert revoke_token(program.token, actor="ops", via="cli") is False
    entry = AuditEntry.objects.get(object_type="apitoken", verb="delete")
    assert entry.before == {"user": "siti", "name": "deploy script", "expires_at": None}


def test_a_token_ends_with_its_time_and_with_its_user() -> None:
    program = Program(*VIEWS)
    ApiToken.objects.update(expires_at=utc_now() - MINUTE)
    program.get("schedules", 401)
    ApiToken.objects.update(expires_at=utc_now() + MINUTE)
    program.get("schedules")
    program.user.is_active = False
    program.user.save()
    program.get("schedules", 401)


def test_only_the_token_hash_is_stored() -> None:
    program = Program(*VIEWS)
    stored = json.dumps([*ApiToken.objects.values(), *AuditEntry.objects.values()], default=str)
    assert program.text not in stored
    assert program.text.startswith(program.token.hint)


def test_the_last_use_is_noted_once_a_minute() -> None:
    program = Program(*VIEWS)
    program.get("schedules")
    program.token.refresh_from_db()
    first = program.token.last_used_at
    assert first is not None
    program.get("schedules")
    program.token.refresh_from_db()
    assert program.token.last_used_at == first
    ApiToken.objects.update(last_used_at=datetime(2026, 1, 1, tzinfo=UTC))
    program.get("schedules")
    program.token.refresh_from_db()
    assert program.token.last_used_at >= first


# --- errors -------------------------------------------------------------------------------------


def test_errors_are_json_too(monkeypatch: pytest.MonkeyPatch) -> None:
    program = Program(*ACTS, "view_node")
    assert "“close”" in program.get("schedules/close", 404)["error"]
    assert "pruned" in program.get("runs/7", 404)["error"]
    assert program.post("runs", status=405)["allowed"] == ["GET"]

    def away() -> None:
        raise OperationalError("gone")

    monkeypatch.setattr("distcron_app.views.api.cluster.read_membership", away)
    assert "database" in program.get("nodes", 503)["error"]


def test_a_dry_run_makes_and_revokes_no_token() -> None:
    kept = Program().token
    made = ctl("token", "create", "siti", "--name", "deploy", "--dry-run", "--json").data
    gone = ctl("token", "revoke", str(kept.pk), "--dry-run", "--json").data
    assert (made["dry_run"], made["token"]["id"], made["text"]) == (True, None, None)
    assert (gone["dry_run"], gone["revoked"]["id"]) == (True, kept.pk)
    assert ctl("token", "create", "siti", "--name", "deploy", "--dry-run").out == ""
    assert [token.pk for token in ApiToken.objects.all()] == [kept.pk]
