"""The locks page, and the release of a lock from it."""

import dataclasses
import re
from typing import Any
from urllib.parse import quote

import pytest
from django.test import Client, override_settings
from django.urls import reverse

from distcron_app.locks.levels import get_backend, get_level
from distcron_app.models import Attempt, AuditEntry, Run, Schedule
from tests.factories import VIEWS, make_node, make_past_run, make_run, make_schedule, make_user
from tests.integration.lock_rows import NO_REDIS, ODD, hold, is_held, remove_ttl
from tests.messages import Terms, has_terms

pytestmark = pytest.mark.django_db

KEY = "0123456789abcdef"
TOKEN = "a" * 32


@pytest.fixture
def running(namespace: str) -> Run:
    """Return an active run whose schedule's lock is held."""
    schedule = make_schedule("close", name="Close invoices")
    Schedule.objects.filter(pk=schedule.pk).update(fencing_token=4712)
    active = make_past_run(schedule, "running", node=make_node("web-2"), fencing_token=4712)
    hold(f"schedule:{schedule.pk}", TOKEN, holder="web-2", namespace=namespace)
    return active


@dataclasses.dataclass(frozen=True)
class Server:
    """The status of one quorum instance, as its backend reports it."""

    alias: str
    state: str
    cause: str


def page(client: Client) -> str:
    return str(client.get("/cron/locks/").text)


def visible_text(html: str) -> str:
    """Return a page's visible text as one line."""
    return " ".join(re.sub(r"<[^>]*>", " ", html).split())


def release_url(name: str, level: str = "standard") -> str:
    return f"{reverse('distcron:release_lock')}?name={quote(name, safe='')}&level={level}"


def post(client: Client, name: str, **given: str) -> Any:
    values = {"lock": name, "reason": "node hangs", "idempotency_key": KEY}
    return client.post(release_url(name), values | given)


def test_a_row_shows_holder_run_and_health(admin_client: Client, running: Run) -> None:
    html = page(admin_client)
    shown = visible_text(html)
    assert "Close invoices" in shown
    assert f"schedule:{running.schedule_id} standard" in shown
    assert "web-2 alive aaaaaaaa…" in shown
    assert TOKEN not in html
    assert f'href="{running.get_absolute_url()}"' in html
    assert "4712" in shown
    assert "healthy The run is active" in shown


def test_a_level_shows_its_response_time(admin_client: Client, running: Run) -> None:
    assert re.search(r"standard redis responds in \d+ ms", visible_text(page(admin_client)))


def test_a_stuck_lock_says_why(admin_client: Client, namespace: str) -> None:
    hold("name:orphan", TOKEN, holder="", namespace=namespace)
    remove_ttl("name:orphan", namespace)
    shown = visible_text(page(admin_client))
    assert "stuck The lock has no TTL" in shown
    assert "no TTL" in shown
    assert "unknown" in shown


def test_empty_page_has_an_explanation(admin_client: Client, namespace: str) -> None:
    assert "No locks are held" in visible_text(page(admin_client))


def test_refused_settings_are_named(admin_client: Client) -> None:
    with override_settings(DISTCRON={"LOCK_BACKEND": "radis"}):
        answer = admin_client.get("/cron/locks/")
    assert answer.status_code == 200
    assert "LOCK_BACKEND" in answer.text


@pytest.mark.tier("ci")
@pytest.mark.parametrize("path", ["nodes/", "runs/", "runs/{}/", "failures/", "audit/"])
def test_history_stays_readable_with_invalid_settings(admin_client, path):
    run = make_run(state="failed")
    with override_settings(DISTCRON={"LOCK_BACKEND": "radis"}):
        assert admin_client.get(f"/cron/{path.format(run.pk)}").status_code == 200


def test_a_backend_that_comes_back_is_seen_by_the_next_poll(
    admin_client: Client, settings: Any
) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "redis"}
    with override_settings(CACHES=NO_REDIS):
        page(admin_client)
        away = admin_client.get("/cron/locks/?fragment=live")
    page(admin_client)  # opening the page refreshes the shared cache
    back = admin_client.get("/cron/locks/?fragment=live", headers={"If-None-Match": away["ETag"]})
    assert (away.status_code, back.status_code) == (200, 200)
    assert "Lock status is unavailable." in away.text
    assert "Lock status is unavailable." not in back.text


def test_unavailable_level_is_listed_with_the_other_levels_locks(
    admin_client: Client, settings: Any
) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "redis", "LOCK_LEVELS": {"local": ["memory"]}}
    with override_settings(CACHES=NO_REDIS):
        get_level("local").backend.acquire({"name:here": TOKEN}, 60_000)
        shown = visible_text(page(admin_client))
    assert "partly unavailable. Lock level standard" in shown
    assert "here name:here local" in shown


def test_the_servers_of_a_quorum_are_shown_with_their_state(
    admin_client: Client, namespace: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    states = (Server("r1", "up", ""), Server("r2", "up", ""), Server("r3", "down", "Timeout"))
    # A patched class would stay in the subclass cache of the protocol that recognizes a quorum.
    backend = get_level("standard").backend.guarded
    monkeypatch.setattr(backend, "members", lambda: states, raising=False)
    shown = visible_text(page(admin_client))
    assert "r1 up r2 up r3 unavailable Timeout quorum 2 of 3" in shown


def test_release_button_requires_permission(client: Client, running: Run) -> None:
    client.force_login(make_user("view_lock", username="siti", is_staff=False))
    assert "Force release" not in page(client)
    client.force_login(
        make_user("view_lock", "force_release_lock", username="ratna", is_staff=False)
    )
    assert "Force release…" in page(client)


def test_links_of_the_user_stay_within_the_permissions(client: Client, running: Run) -> None:
    client.force_login(make_user("view_lock", username="siti", is_staff=False))
    html = page(client)
    assert "Close invoices" in html
    assert running.get_absolute_url() not in html
    assert f"/schedules/{running.schedule_id}/" not in html


def test_post_without_the_permission_releases_nothing(client: Client, running: Run) -> None:
    client.force_login(make_user(*VIEWS, "view_lock", username="siti", is_staff=False))
    answer = post(client, f"schedule:{running.schedule_id}")
    assert answer.status_code == 403
    assert "distcron.force_release_lock" in answer.text
    assert is_held(f"schedule:{running.schedule_id}")
    assert not AuditEntry.objects.exists()


def test_the_confirmation_previews_the_effects(admin_client: Client, running: Run) -> None:
    html = admin_client.get(release_url(f"schedule:{running.schedule_id}")).text
    shown = visible_text(html)
    assert "web-2 is alive" in shown
    assert "fencing token below 4713" in shown
    assert f"Run {running.pk} will" in shown and "as lost" in shown and "not be restarted" in shown
    assert "Type “close”" in shown
    assert "csrfmiddlewaretoken" in html


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        ({"lock": "clsoe"}, ("“clsoe”", "not match", "close")),
        ({"lock": ""}, "is required"),
        ({"reason": "  "}, "Enter a reason."),
    ],
)
def test_a_wrong_name_or_no_reason_releases_nothing(
    admin_client: Client, running: Run, given: dict[str, str], problem: Terms
) -> None:
    typed = {"lock": "close", "reason": "node hangs"} | given
    answer = post(admin_client, f"schedule:{running.schedule_id}", **typed)
    assert answer.status_code == 400
    assert list(answer.context["form"].errors) == list(given)
    assert has_terms(answer.text, problem)
    for value in filter(str.strip, typed.values()):
        assert f'value="{value}"' in answer.text
    assert is_held(f"schedule:{running.schedule_id}")
    assert not AuditEntry.objects.exists()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("typed", ["close", "Close invoices", "schedule:{id}"])
def test_a_release_frees_the_lock_and_reports_the_effect_on_the_run(
    admin_client: Client, running: Run, typed: str
) -> None:
    name = f"schedule:{running.schedule_id}"
    answer = post(admin_client, name, lock=typed.format(id=running.schedule_id))
    assert answer["Location"] == "/cron/locks/"
    html = page(admin_client)
    assert f"“{name}”" in html and f"Run {running.pk} is marked" in html
    assert "token is 4713" in html
    assert not is_held(name)
    running.refresh_from_db()
    assert (running.state, running.reason) == ("lost", "released")
    entry = AuditEntry.objects.get()
    assert (entry.via, entry.verb, entry.actor, entry.reason) == (
        "dashboard",
        "release_lock",
        "admin",
        "node hangs",
    )


def test_a_double_click_releases_once(admin_client: Client, running: Run, namespace: str) -> None:
    name = f"schedule:{running.schedule_id}"
    post(admin_client, name, lock="close")
    # Between the clicks another node has taken the lock.
    hold(name, "b" * 32, holder="web-3", namespace=namespace)
    second = post(admin_client, name, lock="close")
    assert second["Location"] == "/cron/locks/"
    assert is_held(name)
    assert AuditEntry.objects.count() == 1
    assert Schedule.objects.get().fencing_token == 4713


@pytest.mark.tier("ci")
@pytest.mark.parametrize("text", [ODD, "<script>alert(1)</script>", "a b", "\u202egnp", "x" * 500])
def test_a_public_lock_of_any_text_is_released(
    admin_client: Client, namespace: str, text: str
) -> None:
    hold(f"name:{text}", TOKEN, holder="app-7", namespace=namespace)
    html = page(admin_client)
    (link,) = re.findall(r'href="(/cron/locks/release/[^"]+)"', html)
    link = link.replace("&amp;", "&")
    confirmation = admin_client.get(link)
    assert confirmation.status_code == 200
    assert "<script>alert" not in html + confirmation.text
    typed = text.replace("\u202e", "\\x202e")
    values = {"lock": typed, "reason": "test", "idempotency_key": KEY}
    assert admin_client.post(link, values).status_code == 302
    assert not is_held(f"name:{text}")
    assert AuditEntry.objects.get().object_type == "lock"


@pytest.mark.tier("ci")
@pytest.mark.parametrize("name", ["", "name:gone", "schedule:1", "schedule:9" * 30, "a\x00b"])
def test_a_lock_that_is_not_held_has_no_page(
    admin_client: Client, namespace: str, name: str
) -> None:
    assert admin_client.get(release_url(name)).status_code == 404
    assert post(admin_client, name).status_code == 404
    assert not AuditEntry.objects.exists()


def test_while_redis_is_down_a_lock_is_unknown_and_not_gone(
    admin_client: Client, settings: Any
) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "redis"}
    with override_settings(CACHES=NO_REDIS):
        answer = admin_client.get(release_url("name:export"))
    assert answer.status_code == 404
    assert "“name:export” is unavailable" in answer.text


def test_while_redis_is_down_a_run_can_be_taken_from_its_node(
    admin_client: Client, settings: Any
) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "redis"}
    active = make_past_run(make_schedule("close"), "running", node=make_node("web-2"))
    with override_settings(CACHES=NO_REDIS):
        answer = post(admin_client, f"schedule:{active.schedule_id}", lock="close")
        shown = page(admin_client)
    assert answer.status_code == 302
    assert "expire with its TTL" in shown
    assert "dc-banner--warn" in shown
    active.refresh_from_db()
    assert active.state == "lost"


def test_the_schedule_page_shows_level_and_holder(admin_client: Client, running: Run) -> None:
    shown = visible_text(admin_client.get(f"/cron/schedules/{running.schedule_id}/").text)
    leading, folded = shown.split("More settings")
    assert "Lock held by web-2 aaaaaaaa… healthy" in leading
    assert "Lock level standard" in folded


def test_the_schedule_page_hides_the_holder_without_permission(
    client: Client, running: Run
) -> None:
    client.force_login(make_user("view_schedule", username="siti", is_staff=False))
    shown = visible_text(client.get(f"/cron/schedules/{running.schedule_id}/").text)
    assert "Lock level standard" in shown
    assert "held by" not in shown


@pytest.mark.tier("ci")
def test_the_schedule_page_stays_while_redis_is_down(admin_client: Client, settings: Any) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "redis"}
    schedule = make_schedule("close")
    with override_settings(CACHES=NO_REDIS):
        answers = [admin_client.get(schedule.get_absolute_url()) for _ in range(4)]
    for answer in answers:
        assert answer.status_code == 200
        assert "Lock unknown" in visible_text(answer.text)
        # Also after the circuit breaker has opened.
        assert "Connection refused" in answer.text
    assert "circuit breaker open" in answers[-1].text


def test_a_released_run_shows_actor_reason_and_rejected_report(
    admin_client: Client, running: Run
) -> None:
    post(admin_client, f"schedule:{running.schedule_id}", lock="close")
    Attempt.objects.update(late_state="succeeded", late_at=running.due_at)
    shown = visible_text(admin_client.get(running.get_absolute_url()).text)
    assert "released manually while" in shown and "on node web-2" in shown
    assert "Lock released by admin" in shown
    assert "“ node hangs ”" in shown
    assert "is rejected" in shown
    assert "will update" not in shown
    assert re.search(r"late “succeeded”[^.]* ignored", shown)


def test_a_released_run_that_waits_again_says_so(admin_client: Client, running: Run) -> None:
    Run.objects.filter(pk=running.pk).update(delivery="at_least_once")
    post(admin_client, f"schedule:{running.schedule_id}", lock="close")
    shown = visible_text(admin_client.get(running.get_absolute_url()).text)
    assert "lock was released" in shown
    assert "died" not in shown


@pytest.mark.parametrize(
    ("state", "text"),
    [
        ("running", "checks for cancellation"),
        ("succeeded", "as reported"),
    ],
)
def test_a_lock_that_was_lost_is_a_warning_beside_the_state(
    admin_client: Client, namespace: str, state: str, text: str
) -> None:
    details = {"lease_lost": "lock 'schedule:7' is held by another owner"}
    run = make_past_run(make_schedule("close"), state, node=make_node("web-1"), details=details)
    shown = visible_text(admin_client.get(run.get_absolute_url()).text)
    assert "lock was lost" in shown
    assert "held by another owner" in shown
    assert text in shown


def test_a_job_that_stopped_for_its_lock_shows_advice(admin_client: Client, namespace: str) -> None:
    run = make_past_run(
        make_schedule("close"), "cancelled", node=make_node("web-1"), reason="lease_lost"
    )
    shown = visible_text(admin_client.get(run.get_absolute_url()).text)
    assert "its lease was lost." in shown
    assert "Run the schedule manually" in shown


def test_queries_of_the_page_do_not_grow_with_the_locks(
    admin_client: Client, namespace: str, django_assert_max_num_queries: Any
) -> None:
    for number in range(12):
        schedule = make_schedule(f"s-{number}")
        make_past_run(schedule, "running", node=make_node(f"web-{number}"))
        hold(f"schedule:{schedule.pk}", TOKEN, holder=f"web-{number}", namespace=namespace)
        hold(f"name:{number}", TOKEN, holder="app", namespace=namespace)
    with django_assert_max_num_queries(7):
        page(admin_client)


@pytest.mark.tier("ci")
def test_many_locks_are_cut_and_counted(admin_client: Client, settings: Any) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "memory"}
    get_backend().acquire({f"name:{number}": TOKEN for number in range(302)}, 60_000)
    assert "2 more locks" in visible_text(page(admin_client))
