"""``nodes``, ``doctor`` and the HTTP API report a fleet with mixed versions."""

import io
import json
from datetime import UTC, datetime, timedelta

import jsonschema
import pytest
from django.core.management import call_command
from django.urls import reverse

from distcron_app.checks.doctor.nodes import check_nodes
from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.operations.tokens import create_token
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.documents.nodes import NODE_LIST
from distcron_app.queries.findings import OK, WARNING
from tests.factories import make_node, make_user
from tests.integration.schedulerctl import ctl

pytestmark = pytest.mark.django_db

OLD, NEW = {"version": "0.9.0"}, {"version": "0.10.0"}


def nodes(*flags):
    """Return stdout and stderr. Raise CommandError unless the command exits with 0."""
    output = io.StringIO()
    call_command("schedulerctl", "nodes", *flags, stdout=output, stderr=output)
    return output.getvalue()


def doctor_findings():
    findings = check_nodes(get_config(), read_membership(), vendor="postgresql")
    return [finding for finding in findings if finding.code == "nodes.versions"]


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("a", "b", "listed", "level"),
    [
        (NEW, OLD, "0.9.0 (b), 0.10.0 (a)", WARNING),
        (NEW, OLD | {"state": "draining"}, "0.9.0 (b), 0.10.0 (a)", WARNING),
        (NEW, OLD | {"is_celery": True}, "0.9.0 (b), 0.10.0 (a)", OK),
    ],
)
def test_mixed_versions_are_reported_with_their_nodes(a, b, listed, level):
    make_node(name="a", **a)
    make_node(name="b", **b)

    (finding,) = doctor_findings()

    assert finding.level == level
    assert finding.text.endswith(listed)
    assert finding.text in nodes()
    assert json.loads(nodes("--json"))["mixed_versions"] is True


@pytest.mark.tier("ci")
def test_stopped_and_expired_nodes_do_not_count():
    make_node(name="a", **NEW)
    make_node(name="b", **NEW)
    past = database_now() - timedelta(minutes=1)
    make_node(name="stopped", version="0.0.1", state="left")
    make_node(name="expired", version="0.0.2", expires_at=past)
    make_node(name="worker", version="0.0.3", expires_at=past, is_celery=True)

    document = json.loads(nodes("--all", "--json"))

    assert document["mixed_versions"] is False
    assert [group["nodes"] for group in document["versions"]] == [["a", "b"]]
    assert "different versions" not in nodes("--all")
    assert doctor_findings() == []


def test_command_and_api_return_the_same_groups(client):
    make_node(name="a", **NEW)
    make_node(name="b", **OLD, is_celery=True)
    make_node(name="c", **OLD)
    make_node(name="d", version="0.0.3", expires_at=database_now(), is_celery=True)
    _, token = create_token(make_user("distcron.view_node"), "test", actor="test", via="cli")
    response = client.get(reverse("distcron:api_nodes"), HTTP_AUTHORIZATION=f"Bearer {token}")

    for document in (json.loads(nodes("--json")), response.json()):
        jsonschema.validate(document, NODE_LIST)
        assert (document["mixed_versions"], document["warnings"]) == (True, [])
        assert document["versions"] == [
            {"version": "0.9.0", "first_release": False, "nodes": ["b", "c"]},
            {"version": "0.10.0", "first_release": False, "nodes": ["a"]},
        ]


def test_long_lists_of_names_are_shortened_in_text_only():
    make_node(name="old", **OLD)
    for name in "abcde":
        make_node(name=name, **NEW)

    assert "0.10.0 (a, b, c, +2)" in nodes()
    assert json.loads(nodes("--json"))["versions"][1]["nodes"] == list("abcde")


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "stale",
    [
        {"state": "left"},
        {"heartbeat_age_seconds": 600},
        {"state": "left", "wakes_at": datetime(2090, 1, 1, tzinfo=UTC)},
    ],
    ids=["stopped", "killed", "asleep"],
)
def test_a_stored_row_of_an_early_release_breaks_no_page_or_command(admin_client, stale):
    unset = dict.fromkeys(("jobs", "drain_seconds", "environment", "unsynced", "settings_digests"))
    node = make_node(name="a", version="0.1.0", **unset, **stale)
    make_node(name="b")

    for command in ("status", "nodes --all", "doctor"):
        assert ctl(*command.split(), "--json").data
    assert "0.1.0" in nodes("--all")
    assert admin_client.get(reverse("distcron:nodes")).status_code == 200
    for page in ("distcron:drain_node", "distcron:pause_node", "admin:distcron_node_change"):
        assert admin_client.get(reverse(page, args=[node.pk])).status_code == 200
