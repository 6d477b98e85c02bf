"""Check the OpenAPI document and the documentation against a running server."""

import re
import subprocess
import sys
from datetime import UTC, datetime
from functools import partial

import jsonschema
import pytest
from django.apps import apps

from distcron_app import job, urls
from distcron_app.jobs import registry
from distcron_app.models import ApiToken
from distcron_app.operations import backfills
from distcron_app.operations.tokens import create_token
from distcron_app.views.api.responses import STATUS_BY_CODE
from tests.docs import ROOT
from tests.factories import make_node, make_past_run, make_schedule

# Not the checks of which input is accepted: a schema cannot express a valid cron expression, and
# the API also reads "10m" as a number of seconds.
CHECKS = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "unsupported_method",
    "ignored_auth",
)


@pytest.fixture
def token(admin_user, settings, monkeypatch):
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    monkeypatch.setattr(registry, "_jobs", dict(registry._jobs))

    @job(name="billing.close_invoices")
    def close_invoices(batch: int = 100):
        pass

    return create_token(admin_user, "test", actor="ops", via="cli")[1]


def stored_rows():
    """Return all of distcron's rows, except the tokens, which record their last use."""
    models = set(apps.get_app_config("distcron").get_models()) - {ApiToken}
    return {model: list(model._base_manager.order_by("pk").values()) for model in models}


def test_the_document_has_every_route(client):
    routed = {
        re.sub(r"<\w+:(\w+)>", r"{\1}", str(route.pattern).removeprefix("api")): {
            method.lower() for method in route.callback.view_class.methods()
        }
        for route in urls.urlpatterns
        if route.name.startswith("api_") and route.name not in ("api_openapi", "api_unknown")
    }
    document = client.get("/cron/api/openapi.json").json()
    assert {path: set(item) for path, item in document["paths"].items()} == routed
    assert document["servers"] == [{"url": "http://testserver/cron/api"}]


def test_the_document_itself_refuses_an_unknown_query(client):
    assert client.get("/cron/api/openapi.json?format=yaml").status_code == 400


def test_the_reference_has_every_error_code():
    page = (ROOT / "docs/reference/http-api.md").read_text()
    rows = re.findall(r"^\| (\d+) \|(.*?)\|", page, re.MULTILINE)
    documented = {code: int(status) for status, cell in rows for code in re.findall(r"\w+", cell)}
    assert documented == STATUS_BY_CODE


@pytest.mark.tier("ci")
def test_every_operation_refuses_an_unknown_query_and_succeeds_with_its_example(client, token):
    """Generated requests rarely reach the successful responses."""
    node = make_node("web-1", environment="")
    stuck = {"node": node, "cancel_requested_at": datetime(2025, 1, 1, tzinfo=UTC)}
    hung = make_past_run(make_schedule("hung"), "running", **stuck)
    ids = {"key": "invoice-close", "run_id": make_past_run(make_schedule("close"), "failed").pk}
    ids["name"] = node.name
    make_schedule("invoice-close")
    document = client.get("/cron/api/openapi.json").json()
    calls = [(path, *pair) for path, item in document["paths"].items() for pair in item.items()]
    for path, method, operation in sorted(calls, key=lambda call: call[1] == "delete"):
        headers = {"Authorization": f"Bearer {token}", "If-Match": "*"}
        body = {"reason": "example"} if method == "delete" else None
        if "requestBody" in operation:
            body = operation["requestBody"]["content"]["application/json"]["example"]
        url = path.format(**{"run_id": hung.pk} if path.endswith("force-stop") else ids)
        send = partial(getattr(client, method), content_type="application/json", headers=headers)
        before = stored_rows()
        for query in ("dry_run=1", "dry_run"):
            refused = send(f"/cron/api{url}?{query}", body)
            assert refused.status_code == 400, (method, path)
            (problem,) = refused.json()["problems"]
            assert (problem["field"], problem["code"]) == ("dry_run", "unknown_field")
            assert "400" in operation["responses"]
        assert stored_rows() == before, (method, path)
        response = send(f"/cron/api{url}", body)
        assert response.status_code < 300, response.text
        content = operation["responses"][str(response.status_code)]["content"]
        schema = content["application/json"]["schema"] | {"components": document["components"]}
        jsonschema.Draft202012Validator(schema).validate(response.json())
        if backfill := response.json().get("backfill"):
            ids["backfill_id"] = backfill["id"]


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(
            "--phases=fuzzing --max-examples=5 --include-tag=runs",
            id="quick",
            marks=pytest.mark.tier("ci"),
        ),
        pytest.param(
            "--phases=examples,coverage,fuzzing --max-examples=25",
            id="full",
            marks=pytest.mark.tier("scale"),
        ),
    ],
)
@pytest.mark.every_database
def test_schemathesis(live_server, token, tmp_path, options):
    make_node("web-1", environment="")
    failed = make_past_run(make_schedule("invoice-close"), "failed")
    period = backfills.BackfillRequest(
        first_at=datetime(2025, 6, 1, tzinfo=UTC), last_at=datetime(2025, 6, 3, tzinfo=UTC)
    )
    backfill = backfills.backfill(make_schedule("obsolete"), period, actor="ops", via="cli")
    (tmp_path / "schemathesis.toml").write_text(f"""
        headers = {{ Authorization = "Bearer {token}", If-Match = "*" }}

        [parameters]
        "path.key" = "invoice-close"
        "path.name" = "web-1"
        "path.run_id" = {failed.pk}
        "path.backfill_id" = {backfill.pk}

        [[operations]]
        include-method = "DELETE"
        parameters = {{ "path.key" = "obsolete" }}
    """)
    # In a subprocess, because importing schemathesis reconfigures Hypothesis.
    subprocess.run(
        [
            *(sys.executable, "-m", "schemathesis.cli", "run"),
            f"{live_server.url}/cron/api/openapi.json",
            "--seed=24",
            *options.split(),
            f"--checks={','.join(CHECKS)}",
            "--generation-database=none",
            "--suppress-health-check=all",
            "--request-timeout=120",
            "--no-shrink",
        ],
        cwd=tmp_path,
        check=True,
    )
