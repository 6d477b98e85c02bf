"""Every interface gives the same warnings about nodes."""

from datetime import UTC, datetime, timedelta

import pytest

from distcron_app.testing import frozen_clock
from tests.factories import make_node
from tests.integration.api_client import client_for
from tests.integration.schedulerctl import ctl

pytestmark = [pytest.mark.django_db, pytest.mark.tier("ci")]

NOW = datetime(2090, 3, 5, 12, tzinfo=UTC)
PHRASES = {
    "zone_data": "different time zone data",
    "versions": "run different versions",
    "old_code": "old code is still running",
    "wakeup": "cannot be woken",
}
ASLEEP = {"state": "left", "wakes_at": NOW + timedelta(minutes=30), "lease_seconds": 3600}
CELERY = {"is_celery": True}
RETIRED = {"state": "draining", "retired_at": NOW}
EXPIRED = {"heartbeat_age_seconds": 600}
ZONES, VERSION, CODE = {"zone_data": "2020a"}, {"version": "0.3.0"}, {"code_changed_at": NOW}


@pytest.fixture(autouse=True)
def first_node(settings, tmp_path):
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "LOCK_DIRECTORY": str(tmp_path)}
    with frozen_clock(NOW):
        make_node("web-1", zone_data="2026b", environment="")
        yield


def warning_codes(text):
    return {code for code, phrase in PHRASES.items() if phrase in " ".join(text.lower().split())}


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        pytest.param({}, set(), id="alike"),
        pytest.param(ZONES, {"zone_data"}, id="zones"),
        pytest.param(ZONES | ASLEEP, {"zone_data", "wakeup"}, id="zones-asleep"),
        pytest.param(ASLEEP | {"environment": "staging"}, set(), id="asleep-elsewhere"),
        pytest.param(ZONES | CELERY, set(), id="zones-celery"),
        pytest.param(VERSION, {"versions"}, id="version"),
        pytest.param(VERSION | ASLEEP, {"versions", "wakeup"}, id="version-asleep"),
        pytest.param(VERSION | CELERY, {"versions"}, id="version-celery"),
        pytest.param(CODE, {"old_code"}, id="code"),
        pytest.param(CODE | CELERY, set(), id="code-celery"),
        pytest.param(ZONES | VERSION | CODE | RETIRED, set(), id="retired"),
        pytest.param(ZONES | VERSION | CODE | EXPIRED, set(), id="expired"),
        pytest.param(VERSION | CELERY | EXPIRED, set(), id="expired-celery"),
    ],
)
def test_the_interfaces_agree(admin_client, admin_user, other, expected):
    make_node(**{"name": "web-2", "zone_data": "2026b", "environment": ""} | other)
    status, nodes = ctl("status"), ctl("nodes")
    findings = ctl("doctor", "--json").data["findings"]
    seen = {
        "status": warning_codes(status.out + status.error),
        "nodes": warning_codes(nodes.out + nodes.error),
        "page": warning_codes(admin_client.get("/cron/nodes/").text),
        "doctor": warning_codes(" ".join(each["text"] for each in findings)),
    }
    assert seen == dict.fromkeys(seen, expected)

    # The JSON documents have keys of their own for versions and old code, and none for wake-ups.
    for document in (client_for(admin_user)("GET nodes"), ctl("nodes", "--json").data):
        assert warning_codes(" ".join(document["warnings"])) == expected & {"zone_data"}
        assert document["mixed_versions"] == ("versions" in expected)
        assert bool(document["old_code"]) == ("old_code" in expected)
    assert warning_codes(" ".join(ctl("status", "--json").data["warnings"])) == expected & {
        "zone_data"
    }
