"""The nodes, health and audit log pages."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.test import Client, override_settings
from django.urls import reverse

from distcron_app import __version__
from distcron_app.checks.doctor.runner import diagnose
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import audit
from distcron_app.models import AuditEntry, Maintenance, Node, Schedule
from distcron_app.operations.pauses import pause
from distcron_app.operations.runs import cancel_run, retry_run
from distcron_app.templatetags.distcron import unbroken
from distcron_app.views.cache import QueryCache
from tests.factories import VIEWS, make_node, make_past_run, make_schedule, make_user
from tests.integration.lock_rows import NO_REDIS, hold, redis_locks
from tests.messages import has_terms

pytestmark = pytest.mark.django_db

KEY = "0123456789abcdef"


def visible_text(client: Client, path: str) -> str:
    """Return a page's visible text as one line."""
    answer = client.get(path)
    assert answer.status_code == 200, path
    return " ".join(re.sub(r"<[^>]*>", " ", answer.text).split())


@pytest.mark.usefixtures("frozen_clock")
def test_a_node_is_shown_with_its_problems_and_remaining_runs(admin_client: Client) -> None:
    now = database_now()
    make_node("web-1", claimed_last_hour=812, memory_mb=88, clock_offset_ms=-11)
    make_node("web-2", version="0.0.9")
    make_node("web-3", heartbeat_at=now - timedelta(seconds=12))
    make_node("web-4", state="draining", running=3, drain_until=now + timedelta(seconds=55))
    make_node("web-5", lease_seconds=-5)
    shown = visible_text(admin_client, "/cron/nodes/")
    rows = dict(zip(*[iter(re.split(r"(web-\d) \w{8} host", shown)[1:])] * 2, strict=True))
    assert f"alive Pause… Drain… {__version__}" in rows["web-1"]
    assert "812 −11 ms 88 MB" in rows["web-1"]
    assert f"0.0.9 ≠ {__version__}" in rows["web-2"]
    assert "suspect Heartbeat overdue." in rows["web-3"]
    assert has_terms(rows["web-4"], ("draining 3 runs", "deadline", " 50 s"))
    assert "dead Lease expired." in rows["web-5"]
    assert "Drain…" not in rows["web-4"] + rows["web-5"]


@pytest.mark.tier("ci")
def test_maintenance_is_started_and_ended_once_and_requires_permission(client: Client) -> None:
    make_node("web-1")
    begin, end = reverse("distcron:begin_maintenance"), reverse("distcron:end_maintenance")
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    assert "Start maintenance…" not in visible_text(client, "/cron/nodes/")
    assert "Start maintenance…" not in visible_text(client, "/cron/schedules/")
    client.force_login(make_user(*VIEWS, "change_maintenance", username="ratna", is_staff=False))
    assert "Start maintenance…" in visible_text(client, "/cron/nodes/")
    assert "Start maintenance…" in visible_text(client, "/cron/schedules/")
    sent = {"reason": "database move", "until": "2090-01-01T09:00", "idempotency_key": KEY}
    assert client.post(begin, sent | {"reason": ""}).status_code == 400
    for _click in range(2):
        assert client.post(begin, sent)["Location"] == "/cron/nodes/"
    shown = visible_text(client, "/cron/schedules/")
    assert "“ database move ” · ratna" in shown
    assert "End now…" in shown
    assert "Start maintenance…" in shown
    for _click in range(2):
        client.post(end, {"idempotency_key": KEY})
    client.post(begin, sent)  # resubmitted with the Back button
    assert not Maintenance.objects.on().exists()
    verbs = AuditEntry.objects.order_by("pk").values_list("verb", flat=True)
    assert list(verbs) == ["maintenance_on", "maintenance_off"]


def test_drain_says_how_to_keep_a_host_out_of_service(admin_client: Client) -> None:
    path = reverse("distcron:drain_node", args=[make_node("web-1").pk])
    assert "pause the node instead" in admin_client.get(path).text


@pytest.mark.tier("ci")
def test_drain_acts_once_and_requires_permission_and_a_reason(client: Client) -> None:
    member = make_node("web-1", running=2)
    path = reverse("distcron:drain_node", args=[member.pk])
    client.force_login(make_user(*VIEWS, username="siti", is_staff=False))
    assert "Drain…" not in visible_text(client, "/cron/nodes/")
    sent = {"reason": "new kernel", "idempotency_key": KEY}
    assert client.post(path, sent).status_code == 403
    client.force_login(make_user(*VIEWS, "drain_node", username="ratna", is_staff=False))
    assert "No other node" in visible_text(client, path)
    assert client.post(path, sent | {"reason": ""}).status_code == 400
    assert Node.objects.get().state == "active"
    for _click in range(2):
        assert "web-1 is draining" in client.post(path, sent, follow=True).text
    assert Node.objects.get().state == "draining"
    assert AuditEntry.objects.get().reason == "new kernel"


@pytest.mark.tier("ci")
def test_health_matches_the_doctor(admin_client: Client) -> None:
    make_schedule("export", job="shop.export")
    shown = visible_text(admin_client, "/cron/health/")
    # Two measurements of a latency can fall on different sides of its limit.
    measured = ("redis.latency", "database.answers")
    findings = [
        finding
        for finding in diagnose(latency_seconds=0.01)
        if finding.level != "ok" and finding.code not in measured
    ]
    assert findings
    for finding in findings:
        assert " ".join(finding.consequence.split()) in shown.replace("&#x27;", "'")
        assert finding.level in shown


@pytest.mark.tier("ci")
def test_health_prints_commands_as_code_and_breaks_no_name_at_its_hyphen(
    admin_client: Client,
) -> None:
    make_past_run(make_schedule("export"), "lost", finished_at=database_now())
    html = admin_client.get("/cron/health/").text
    assert "<code>python manage.py schedulerctl run KEY</code>" in html
    shown = unbroken("Run: python manage.py schedulerctl test-notify ops")
    whole = '<span class="dc-whole">test-notify</span>'
    assert shown == f"Run: <code>python manage.py schedulerctl {whole} ops</code>"
    assert unbroken("<b> app-1") == '&lt;b&gt; <span class="dc-whole">app-1</span>'


def test_users_share_one_cached_query() -> None:
    looks: list[int] = []
    is_looking, may_end = threading.Event(), threading.Event()

    def look() -> int:
        looks.append(1)
        is_looking.set()
        assert may_end.wait(60)
        return len(looks)

    shared = QueryCache(look, 60)
    seen: list[int] = []
    readers = [threading.Thread(target=lambda: seen.append(shared.get().value)) for _ in range(8)]
    for reader in readers:
        reader.start()
    assert is_looking.wait(60)
    may_end.set()
    for reader in readers:
        reader.join(60)
    assert (seen, len(looks)) == ([1] * 8, 1)


def test_a_user_sees_their_own_change_on_cached_pages(
    admin_client: Client,
) -> None:
    waiting = make_past_run(make_schedule("close"), "queued")
    link = f'href="{waiting.get_absolute_url()}"'
    assert link in admin_client.get("/cron/queue/").text
    cancel = reverse("distcron:cancel_run", args=[waiting.pk])
    admin_client.post(cancel, {"reason": "wrong day", "idempotency_key": KEY})
    assert link not in admin_client.get("/cron/queue/").text


@pytest.mark.tier("ci")
def test_changes_by_another_process_are_seen_immediately(admin_client: Client) -> None:
    """Simulates a command or another web server, whose change this process cannot observe."""
    make_node("web-1")
    schedule = make_schedule("close")
    waiting, failed = (
        make_past_run(schedule, "queued"),
        make_past_run(schedule, "failed", fingerprint="OSError in shop.send"),
    )
    pages = {path: admin_client.get(path).text for path in ("/cron/", "/cron/queue/")}
    pages["/cron/failures/"] = admin_client.get("/cron/failures/").text
    assert waiting.get_absolute_url() in pages["/cron/queue/"]
    assert "shop.send" in pages["/cron/failures/"]
    cancel_run(waiting, reason="wrong day", actor="siti", via="cli")
    retry_run(failed, actor="siti", via="cli")
    pause([schedule], reason="vendor outage", actor="siti", via="cli")
    assert "vendor outage" in admin_client.get("/cron/").text
    assert waiting.get_absolute_url() not in admin_client.get("/cron/queue/").text
    assert "shop.send" not in admin_client.get("/cron/failures/").text


def test_a_user_who_knows_of_a_change_waits_for_fresh_data() -> None:
    """Other threads get the cached value while one thread refreshes it."""
    is_looking, may_end = threading.Event(), threading.Event()
    state = ["before"]

    def look() -> str:
        is_looking.set()
        assert may_end.wait(60)
        return state[0]

    shared = QueryCache(look, 0)
    may_end.set()
    assert shared.get(changed=1).value == "before"
    may_end.clear()
    is_looking.clear()
    state[0] = "after"
    with ThreadPoolExecutor(2) as readers:
        first = readers.submit(shared.get, changed=2)
        assert is_looking.wait(60)
        second = readers.submit(shared.get, changed=2)
        assert shared.get(changed=1).value == "before"
        assert not second.done()
        may_end.set()
        assert (first.result(60).value, second.result(60).value) == ("after", "after")


def test_unavailable_level_shows_its_last_known_locks(admin_client: Client) -> None:
    with redis_locks() as namespace:
        hold("name:export", "a" * 32, holder="web-7", namespace=namespace)
        visible_text(admin_client, "/cron/locks/")
        with override_settings(CACHES=NO_REDIS):
            shown = visible_text(admin_client, "/cron/locks/")
    assert "Lock status is unavailable." in shown
    assert re.search(r"Last known [^.]*standard .* export held by web-7", shown)


def entries(client: Client, query: str) -> list[str]:
    """Return the objects of the entries that are shown."""
    html = client.get(f"/cron/audit/{query}").text
    return re.findall(r'<span class="dc-sub">(?:<a [^>]*>)?<bdi>([^<]+)</bdi>', html)


@pytest.mark.tier("ci")
def test_the_audit_is_filtered_and_paged_without_a_gap(admin_client: Client) -> None:
    for number in range(60):
        audit.record(actor="siti", via="cli", verb="pause", target=f"lock {number}")
    audit.record(actor="ratna", via="dashboard", verb="cancel", target="other", reason="wrong")
    first = admin_client.get("/cron/audit/?actor=SITI&verb=pause").text
    older = re.search(r'rel="next" href="([^"]+)"', first)
    assert older
    names = entries(admin_client, "?actor=SITI&verb=pause")
    names += entries(admin_client, older[1].replace("&amp;", "&"))
    assert names == [f"lock {number}" for number in reversed(range(60))]
    assert entries(admin_client, "?via=dashboard") == ["other"]
    assert entries(admin_client, "?object=OTHE") == ["other"]
    assert entries(admin_client, "?until=2020-01-01") == []
    assert admin_client.get("/cron/audit/?verb=shout").status_code == 400


def test_the_audit_links_to_the_object_and_shows_the_changes(admin_client: Client) -> None:
    schedule = make_schedule("close")
    audit.record(
        actor="ratna",
        via="admin",
        verb="change",
        target=schedule,
        reason="<b>bank</b>",
        before={"cron": "0 2 * * *", "arguments": {"api_token": "old-secret"}},
        after={"cron": "0 3 * * *", "arguments": {"api_token": "new-secret"}},
    )
    html = admin_client.get(f"/cron/audit/?object=schedule:{schedule.pk}").text
    assert f'href="{schedule.get_absolute_url()}"' in html
    assert "At 02:00 every day</bdi></del> → <ins><bdi>At 03:00 every day" in html
    assert "&lt;b&gt;bank&lt;/b&gt;" in html
    assert "secret" not in html


def test_health_links_to_what_it_found_if_the_user_may_view_it(client: Client) -> None:
    make_past_run(make_schedule("close"), "failed")
    make_past_run(make_schedule("gone"), "lost", delivery="at_most_once")
    for key in ("a&b", "other"):
        Schedule.objects.filter(pk=make_schedule(key).pk).mark_invalid(f"Broken {key[0]}.")

    def links(*perms: str) -> dict[str, str]:
        client.force_login(make_user(*perms))
        found = re.findall(r'<strong><a href="(.*?)">(.*?)</a>', client.get("/cron/health/").text)
        return {text: url.replace("&amp;", "&") for url, text in found}

    def listed(text: str) -> set[str]:
        return {row.schedule.key for row in client.get(found[text]).context["rows"]}

    assert links("view_dashboard") == {}
    found = links(*VIEWS)
    assert listed("failing schedules: 2") == {"close", "gone"}
    assert listed("Broken a.") == {"a&b"}
    assert {"/cron/nodes/", "/cron/runs/?state=lost"} < set(found.values())
    assert {client.get(url).status_code for url in found.values()} == {200}
