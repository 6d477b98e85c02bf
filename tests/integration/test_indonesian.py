"""Pages and commands show no English text in Indonesian."""

import io
import re
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.apps import apps
from django.contrib import admin
from django.contrib.auth.models import User
from django.test import Client, override_settings
from django.urls import reverse
from django.utils.translation import override

from distcron_app.database.instants import database_now
from distcron_app.models import AuditEntry, Schedule
from distcron_app.scheduler.logging.console import TextConsole
from tests.browser.seed import seed
from tests.factories import make_node, make_schedule, make_user
from tests.integration.lock_rows import NO_REDIS, hold, redis_locks, remove_ttl
from tests.integration.schedulerctl import ctl
from tests.integration.visible_text import DASHBOARD, Visible, english_in, english_words

pytestmark = pytest.mark.django_db


def english_on(page: Any) -> set[str]:
    return english_in(page.text)


@pytest.fixture
def rows() -> dict[str, Any]:
    # Use a second at which no two seeded rows have the same scheduled time.
    return seed((database_now() - timedelta(minutes=1)).replace(second=30))


@pytest.fixture
def reader(client: Client) -> Client:
    """Return a client of a superuser who reads Indonesian."""
    client.force_login(User.objects.create_superuser("ratna"))
    client.cookies["django_language"] = "id"
    return client


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", DASHBOARD)
def test_page_of_the_dashboard_is_indonesian(
    name: str, reader: Client, rows: dict[str, Any]
) -> None:
    assert english_on(reader.get(reverse(f"distcron:{name}"))) == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", DASHBOARD)
def test_page_without_rows_is_indonesian(name: str, reader: Client) -> None:
    assert english_on(reader.get(reverse(f"distcron:{name}"))) == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "name",
    ["failed", "lost", "recovered", "late", "running", "skipped", "coalesced", "queued"],
)
def test_page_of_a_run_is_indonesian(name: str, reader: Client, rows: dict[str, Any]) -> None:
    assert english_on(reader.get(rows[name].get_absolute_url())) == set()


@pytest.mark.tier("ci")
def test_page_of_every_schedule_is_indonesian(reader: Client, rows: dict[str, Any]) -> None:
    pages = [reader.get(schedule.get_absolute_url()) for schedule in Schedule.objects.all()]
    assert [english_on(page) for page in pages] == [set()] * 7


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "path",
    [
        "explain/",
        "explain/?schedule=zzz",
        "explain/?schedule=greet-team&at=2027-03-12T06:00",
        "schedules/chosen/run/",
        "schedules/chosen/run/?all=yes",
        "schedules/chosen/pause/?all=yes",
        "schedules/chosen/resume/?all=yes",
    ],
)
def test_question_about_schedules_is_indonesian(
    path: str, reader: Client, rows: dict[str, Any]
) -> None:
    assert english_on(reader.get(f"/cron/{path}")) == set()


@pytest.mark.tier("ci")
def test_pages_write_every_time_with_a_colon(reader: Client, rows: dict[str, Any]) -> None:
    addresses = [reverse(f"distcron:{name}") for name in DASHBOARD]
    addresses += [rows[name].get_absolute_url() for name in ("schedule", "failed")]
    for model in apps.get_app_config("distcron").get_models():
        if admin.site.is_registered(model) and (
            row := model._meta.managed and model.objects.first()
        ):
            prefix = f"admin:distcron_{model._meta.model_name}"
            addresses.append(reverse(f"{prefix}_changelist"))
            addresses += [
                reverse(f"{prefix}_{page}", args=[row.pk]) for page in ("change", "history")
            ]
    for address in addresses:
        visible = Visible()
        visible.feed(reader.get(address).text)
        dotted = re.findall(r"(?<![\w.])[0-2]?\d\.[0-5]\d(?![\w.])", " ".join(visible.texts))
        assert dotted == [], address


@pytest.mark.tier("ci")
def test_revert_is_shown_in_indonesian(reader: Client, rows: dict[str, Any]) -> None:
    entry = AuditEntry.objects.get(verb="change")
    address = reverse("distcron:revert", args=[rows["schedule"].pk, entry.pk])
    assert english_on(reader.get(address)) == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("verb", "row"), [("run_now", "schedule"), ("pause", "schedule"), ("resume", "paused")]
)
def test_confirmation_is_indonesian(
    verb: str, row: str, reader: Client, rows: dict[str, Any]
) -> None:
    address = reverse(f"distcron:{verb}", args=[rows[row].pk])
    assert english_on(reader.get(address)) == set()
    assert english_on(reader.post(address, {"reason": "", "idempotency_key": "x"})) == set()


@pytest.mark.tier("ci")
def test_done_actions_are_shown_in_indonesian(reader: Client, rows: dict[str, Any]) -> None:
    address = reverse("distcron:pause", args=[rows["schedule"].pk])
    sent = {"reason": "Libur", "idempotency_key": "k" * 32}
    page = reader.post(address, sent, follow=True)
    assert "dijeda" in page.text
    assert english_on(page) == set()


def test_refused_run_is_shown_in_indonesian(reader: Client, rows: dict[str, Any]) -> None:
    address = reverse("distcron:run_now", args=[rows["schedule"].pk])
    page = reader.post(address, {"reason": "", "idempotency_key": "k" * 32})
    assert page.status_code == 409
    assert english_on(page) == set()


@pytest.fixture
def locked(rows: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the rows, with a lock of a live node, one of a dead node, and one without a TTL."""
    with redis_locks() as namespace:
        running, paused = rows["running"].schedule_id, rows["paused"].pk
        hold(f"schedule:{running}", "a" * 32, holder="web-1", namespace=namespace)
        hold(f"schedule:{paused}", "b" * 32, holder="web-4", namespace=namespace)
        hold("name:orphan", "d" * 32, holder="", namespace=namespace)
        remove_ttl("name:orphan", namespace)
        yield rows


@pytest.mark.tier("ci")
def test_held_locks_are_shown_in_indonesian(reader: Client, locked: dict[str, Any]) -> None:
    page = reader.get(reverse("distcron:locks"))
    assert "web-1" in page.text
    assert english_on(page) == set()
    assert english_on(reader.get(locked["paused"].get_absolute_url())) == set()


def test_unavailable_locks_are_shown_in_indonesian(reader: Client, locked: dict[str, Any]) -> None:
    reader.get(reverse("distcron:locks"))  # The next page shows these locks as the last seen.
    with override_settings(CACHES=NO_REDIS):
        page = reader.get(reverse("distcron:locks"))
    assert "tidak diketahui" in page.text
    # The cause is a message from the operating system or the Redis client.
    assert english_on(page) <= {"to", "error"}


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", ["running", "orphan"])
def test_release_of_a_lock_is_asked_and_refused_in_indonesian(
    name: str, reader: Client, locked: dict[str, Any]
) -> None:
    lock = f"schedule:{locked['running'].schedule_id}" if name == "running" else f"name:{name}"
    address = f"{reverse('distcron:release_lock')}?name={lock}&level=standard"
    asked = reader.get(address)
    refused = reader.post(address, {"lock": "nope", "reason": "", "idempotency_key": "k" * 32})
    assert "Lepas paksa" in asked.text
    assert "nope" in refused.text
    assert [english_on(page) for page in (asked, refused)] == [set(), set()]


@pytest.mark.tier("ci")
def test_released_lock_is_shown_in_indonesian(reader: Client, locked: dict[str, Any]) -> None:
    lock = f"schedule:{locked['running'].schedule_id}"
    address = f"{reverse('distcron:release_lock')}?name={lock}&level=standard"
    sent = {"lock": "nightly-report", "reason": "Libur", "idempotency_key": "k" * 32}
    page = reader.post(address, sent, follow=True)
    assert "dilepas" in page.text
    assert english_on(page) == set()
    lost = reader.get(locked["running"].get_absolute_url())
    assert "lepas" in lost.text
    assert english_on(lost) == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("address", "status"),
    [
        ("/cron/runs/?state=bogus&node=web-99&schedule=nope", 400),
        ("/cron/runs/?job=nope", 200),
        ("/cron/schedules/?state=bogus", 400),
        ("/cron/schedules/?q=nope", 200),
        ("/cron/runs/123456789/", 404),
        ("/cron/schedules/123456789/", 404),
        ("/no/such/page", 404),
    ],
)
def test_page_that_finds_nothing_is_indonesian(
    address: str, status: int, reader: Client, rows: dict[str, Any]
) -> None:
    page = reader.get(address)
    assert page.status_code == status
    assert english_on(page) == set()


def test_refusal_and_sign_in_are_indonesian(client: Client) -> None:
    client.cookies["django_language"] = "id"
    assert english_on(client.get(reverse("login"))) == set()
    client.force_login(make_user("view_node", username="budi", is_staff=False))
    refused = client.get(reverse("distcron:runs"))
    assert refused.status_code == 403
    assert english_on(refused) == set()


def test_silent_node_and_alert_are_indonesian(reader: Client) -> None:
    make_node("web-1", lease_seconds=-5)
    with override("id"):
        assert "web-1" in reader.get(reverse("distcron:nodes")).text
    assert english_on(reader.get(reverse("distcron:nodes"))) == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("model", ["schedule", "run", "node", "auditentry"])
def test_admin_list_and_detail_are_indonesian(
    model: str, reader: Client, rows: dict[str, Any]
) -> None:
    _leave_audit_entries(reader, rows)
    page = reader.get(reverse(f"admin:distcron_{model}_changelist"))
    assert english_on(page) == set()
    details = _details(reader, model)
    assert [english_on(page) for page in details] == [set()] * len(details)


def _leave_audit_entries(reader: Client, rows: dict[str, Any]) -> None:
    for number, (verb, row) in enumerate([("pause", "schedule"), ("resume", "paused")]):
        address = reverse(f"distcron:{verb}", args=[rows[row].pk])
        reader.post(address, {"reason": "Libur", "idempotency_key": f"{number}" * 32})


def _details(reader: Client, model: str) -> list[Any]:
    keys = apps.get_model("distcron", model).objects.values_list("pk", flat=True)[:12]
    return [reader.get(reverse(f"admin:distcron_{model}_change", args=[key])) for key in keys]


@pytest.mark.tier("ci")
def test_admin_form_is_indonesian_and_refuses_so(reader: Client, rows: dict[str, Any]) -> None:
    address = reverse("admin:distcron_schedule_add")
    assert english_on(reader.get(address)) == set()
    sent = {"kind": "cron", "cron": "0 9 * * *", "arguments": "[1]", "timezone": "Asia/Jakart"}
    refused = reader.post(address, sent)
    assert "Maksud Anda Asia/Jakarta?" in refused.text
    assert english_on(refused) == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", ["index", "distcron_schedule_history", "distcron_schedule_delete"])
def test_other_pages_of_the_admin_are_indonesian(
    name: str, reader: Client, rows: dict[str, Any]
) -> None:
    _leave_audit_entries(reader, rows)
    row = [] if name == "index" else [rows["schedule"].pk]
    assert english_on(reader.get(reverse(f"admin:{name}", args=row))) == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(("verb", "done"), [("run", "masuk antrean"), ("pause", "1 jadwal dijeda")])
def test_admin_action_confirms_and_reports_in_indonesian(
    verb: str, done: str, reader: Client
) -> None:
    schedule = make_schedule("sync-orders", name="Sync orders")
    address = reverse("admin:distcron_schedule_act", args=[verb])
    assert english_on(reader.get(address, {"ids": schedule.pk})) == set()
    sent = {"ids": schedule.pk, "idempotency_key": "k" * 32, "reason": "Libur", "confirm": "yes"}
    page = reader.post(address, sent, follow=True)
    assert done in page.text
    assert english_on(page) == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "words",
    [
        ["list"],
        ["next", "30 2 * * *", "--from", "2027-03-12", "-n", "4"],
        ["next", "30 2 * * *", "--from", "2027-03-12", "--tz", "America/New_York"],
        ["status"],
        ["nodes", "--all", "--wide"],
        ["locks"],
        ["pause", "invoice-close", "--reason", "Libur", "--dry-run"],
        ["resume", "--all"],
        ["run", "nope"],
    ],
    ids=lambda words: words[0],
)
def test_command_output_is_indonesian(words: list[str], rows: dict[str, Any]) -> None:
    answer = ctl(*words, "--lang", "id")
    assert english_words(f"{answer.out}\n{answer.error}") == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    "words",
    [
        ["locks", "--wide"],
        ["locks", "ttl", "nightly-report"],
        ["locks", "ttl", "orphan"],
        ["locks", "ttl", "nope"],
        ["locks", "release", "nightly-report", "--reason", "Libur"],
        ["locks", "release", "nightly-report", "--reason", "Libur", "--yes"],
        ["locks", "release", "orphan", "--reason", "", "--yes"],
    ],
    ids=" ".join,
)
def test_command_of_the_locks_output_is_indonesian(
    words: list[str], locked: dict[str, Any]
) -> None:
    answer = ctl(*words, "--lang", "id")
    assert answer.out + answer.error
    assert english_words(f"{answer.out}\n{answer.error}") == set()


@pytest.mark.tier("ci")
def test_doctor_output_is_indonesian(locked: dict[str, Any]) -> None:
    answer = ctl("doctor", "--lang", "id")
    assert "name:orphan" in answer.out
    assert english_words(f"{answer.out}\n{answer.error}") == set()


def test_list_of_the_command_has_indonesian_titles(rows: dict[str, Any]) -> None:
    titles = ctl("list", "--lang", "id").lines[0].split()
    assert titles == [
        "STATUS",
        "KUNCI",
        "KAPAN",
        "TERAKHIR",
        "BERIKUTNYA",
        "DALAM",
        "P50",
        "BERUNTUN",
    ]


def test_json_of_the_command_stays_as_it_is(rows: dict[str, Any]) -> None:
    schedule = ctl("list", "--json", "--lang", "id").data["schedules"][0]
    assert (schedule["key"], schedule["state"]) == ("greet-team", "active")
    assert schedule["words"] == "Pukul 09:00, Senin s.d. Jumat"


def test_node_logs_its_events_in_indonesian() -> None:
    stream = io.StringIO()
    console = TextConsole(stream, time_zone="Asia/Jakarta", colour=False)
    with override("id"):
        console("node_dead", node="0b1c2d3e4f")
        console("draining", running=2, seconds=30.0)
        console("recovered", requeued=[4], lost=[5, 6])
        console("locks_away", level="quorum", waits=True, cause="ECONNREFUSED")
        console("locks_back", level="quorum")
    words = [
        "dinyatakan mati",
        "menunggu 2 eksekusi",
        "hilang: eksekusi 5, 6",
        "quorum tidak tersedia",
        "quorum tersedia kembali",
    ]
    for line, expected in zip(stream.getvalue().splitlines(), words, strict=True):
        assert expected in line


@pytest.mark.tier("ci")
def test_english_page_is_recognised_as_such(client: Client, rows: dict[str, Any]) -> None:
    client.force_login(User.objects.create_superuser("ratna"))
    found = english_on(client.get(reverse("distcron:overview")))
    assert {"schedules", "running", "ago", "next"} <= found
