"""Lock holders and lock health, as reported by the dashboard and the CLI."""

import io
import re
from collections.abc import Iterator
from typing import Any

import pytest
from django.core.management import call_command
from django.test import override_settings

from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.jobs.context import use_context
from distcron_app.locks import lock as named_lock
from distcron_app.locks.levels import get_backend, get_level
from distcron_app.locks.memory import MemoryLockBackend
from distcron_app.models import Schedule
from distcron_app.queries import locks
from distcron_app.queries.locks.release import release_effects
from distcron_app.queries.locks.report import (
    held_locks,
    lock_by_name,
    lock_for_schedule,
    matching_locks,
)
from distcron_app.queries.locks.types import HeldLock
from distcron_app.testing import make_context
from tests.factories import make_invoice_schedule, make_node, make_past_run
from tests.integration.lock_rows import NO_REDIS, ODD, hold, remove_ttl
from tests.messages import has_terms
from tests.services import wait_for

pytestmark = pytest.mark.django_db

TOKEN = "f" * 32


def locks_by_name() -> dict[str, HeldLock]:
    return {lock.name: lock for lock in held_locks(database_now()).locks}


def held_by(schedule: Schedule, namespace: str, holder: str = "web-1", token: str = TOKEN) -> str:
    name = f"schedule:{schedule.pk}"
    hold(name, token, holder=holder, namespace=namespace)
    return name


@pytest.mark.parametrize("backend", ["redis", "file"])
def test_a_jobs_lock_names_its_node_schedule_and_run(
    backend: str, namespace: str, settings: Any, admin_client: Any
) -> None:
    settings.DISTCRON = {**settings.DISTCRON, "LOCK_BACKEND": backend}
    schedule, node = make_invoice_schedule(), make_node("web-1")
    run = make_past_run(schedule, "running", owner_token=TOKEN, node=node, fencing_token=7)

    def inspect_own_lock() -> tuple[HeldLock, str, str]:
        with named_lock("export"):
            call_command("schedulerctl", "locks", stdout=(out := io.StringIO()))
            (held,) = lock_by_name("name:export", database_now()).locks
            return held, out.getvalue(), admin_client.get("/cron/locks/").text

    def attempt(fencing_token: int) -> Any:
        with use_context(make_context(run_id=run.pk, fencing_token=fencing_token)):
            return inspect_own_lock()

    held, listed, html = attempt(7)

    assert (held.run, held.node, held.job_schedule, held.verdict) == (
        run,
        node,
        schedule,
        "healthy",
    )
    # A release still means this lock, and not the schedule's.
    assert (held.schedule, held.handle) == (None, "name:export")
    assert re.search(rf"name:export +web-1 · invoice-close +{run.pk} ", listed)
    assert schedule.get_absolute_url() in html and run.get_absolute_url() in html
    assert attempt(6)[0].run is inspect_own_lock()[0].run is None


def test_the_lock_of_a_run_that_may_overlap_names_that_run(namespace: str) -> None:
    run = make_past_run(make_invoice_schedule(), "running", owner_token=TOKEN, node=make_node())
    name = f"schedule:{run.schedule_id}@1800000000000#{run.pk}"
    hold(name, TOKEN, holder="web-1", namespace=namespace)

    lock = locks_by_name()[name]

    assert (lock.run, lock.verdict) == (run, "healthy")


def test_a_lock_whose_run_is_active_on_a_live_node_is_healthy(namespace: str) -> None:
    schedule = make_invoice_schedule()
    run = make_past_run(
        schedule, "running", owner_token=TOKEN, node=make_node("web-1"), fencing_token=7
    )
    name = held_by(schedule, namespace)

    lock = locks_by_name()[name]

    assert lock.verdict == "healthy"
    assert "run is active" in lock.why
    assert (lock.schedule, lock.run, lock.level) == (schedule, run, "standard")
    assert (lock.info.note if lock.info else "", lock.owner_prefix) == ("web-1", "ffffffff")
    assert (lock.handle, lock.label) == ("invoice-close", "invoice-close")


def test_a_lock_of_a_dead_node_expires_by_itself(namespace: str) -> None:
    schedule = make_invoice_schedule()
    make_past_run(
        schedule,
        "running",
        owner_token=TOKEN,
        node=make_node("web-1", heartbeat_age_seconds=60, lease_seconds=15),
    )
    name = held_by(schedule, namespace)

    lock = locks_by_name()[name]

    assert (lock.verdict, lock.node_state) == ("expires", "dead")
    assert re.search(r"web-1 .* [\d.]+ s\b", lock.why)


def test_a_lock_of_another_owner_than_the_run_says_so(namespace: str) -> None:
    schedule = make_invoice_schedule()
    run = make_past_run(schedule, "running", owner_token=TOKEN, node=make_node("web-1"))
    name = held_by(schedule, namespace, holder="web-9", token="a" * 32)

    lock = locks_by_name()[name]

    assert lock.verdict == "expires"
    assert "not held" in lock.why and f"run {run.pk}" in lock.why
    assert lock.node is None


def test_the_holder_of_a_lock_without_a_run_is_found_by_its_name(namespace: str) -> None:
    make_node("web-3", heartbeat_age_seconds=900, lease_seconds=15)
    name = held_by(make_invoice_schedule(), namespace, holder="web-3")

    lock = locks_by_name()[name]

    assert (lock.node.name if lock.node else "", lock.node_state) == ("web-3", "dead")
    assert lock.verdict == "expires"
    assert "web-3 is dead" in lock.why and "renewed" in lock.why


def test_a_name_that_a_dead_and_a_live_node_had_is_the_live_one(namespace: str) -> None:
    make_node("web-3")
    make_node("web-3", heartbeat_age_seconds=900, lease_seconds=15)
    name = held_by(make_invoice_schedule(), namespace, holder="web-3")

    assert locks_by_name()[name].node_state == "alive"


def test_a_lock_without_a_ttl_is_stuck_and_comes_first(namespace: str) -> None:
    hold("name:abc", TOKEN, holder="web-1", namespace=namespace)
    hold("name:orphan", TOKEN, holder="", namespace=namespace)
    remove_ttl("name:orphan", namespace)

    locks = held_locks(database_now()).locks

    assert [(lock.name, lock.verdict) for lock in locks] == [
        ("name:orphan", "stuck"),
        ("name:abc", "healthy"),
    ]
    assert locks[0].info is not None
    assert locks[0].info.ttl_ms is None


def test_the_text_of_a_public_lock_is_kept_whatever_it_is(namespace: str) -> None:
    hold(f"name:{ODD}", TOKEN, holder="app-7 pid 12", namespace=namespace)

    lock = locks_by_name()[f"name:{ODD}"]

    assert (lock.label, lock.handle, lock.verdict) == (ODD, f"name:{ODD}", "healthy")


def test_a_lock_that_expired_is_not_held(namespace: str) -> None:
    hold("name:brief", TOKEN, holder="web-1", namespace=namespace, ttl_ms=50)
    wait_for(lambda: "name:brief" not in locks_by_name(), what="the end of the TTL")


def test_a_lock_of_a_deleted_schedule_has_no_schedule(namespace: str) -> None:
    hold("schedule:424242", TOKEN, holder="web-1", namespace=namespace)

    lock = locks_by_name()["schedule:424242"]

    assert (lock.schedule, lock.verdict) == (None, "expires")
    assert "known schedule" in lock.why


def test_queries_do_not_grow_with_the_locks(namespace: str, django_assert_num_queries: Any) -> None:
    def grow(prefix: str) -> None:
        for number in range(5):
            schedule = make_invoice_schedule(f"{prefix}-{number}")
            if number % 2:
                make_past_run(
                    schedule, "running", owner_token=TOKEN, node=make_node(f"{prefix}-{number}")
                )
            held_by(schedule, namespace, holder=f"{prefix}-{number}")

    now = database_now()
    for prefix in ("few", "more", "most"):
        grow(prefix)
        with django_assert_num_queries(3):
            held_locks(now)


def test_levels_report_their_backends_and_latency(namespace: str) -> None:
    started = Clock().monotonic()
    standard = held_locks(database_now()).levels[0]

    assert (standard.name, standard.backend, standard.answers) == ("standard", "redis", True)
    assert standard.ping_ms is not None
    assert 0 < standard.ping_ms <= (Clock().monotonic() - started) * 1000 + 1
    assert standard.problem == ""


def test_unavailable_level_does_not_hide_others() -> None:
    settings = {"LOCK_BACKEND": "redis", "LOCK_LEVELS": {"local": ["memory"]}}
    with override_settings(CACHES=NO_REDIS, DISTCRON=settings):
        get_level("local").backend.acquire({"name:here": TOKEN}, 60_000)
        held = held_locks(database_now())

    assert [level.name for level in held.unknown if level.name in ("standard", "local")] == [
        "standard"
    ]
    assert held.unknown[0].problem.startswith("ConnectionError")
    assert [(lock.name, lock.level) for lock in held.locks] == [("name:here", "local")]


def test_unavailable_unused_level_is_omitted() -> None:
    settings = {"LOCK_BACKEND": "memory", "LOCK_LEVELS": {"spare": ["redis"]}}
    with override_settings(CACHES=NO_REDIS, DISTCRON=settings):
        names = [level.name for level in held_locks(database_now()).levels]
        schedule = make_invoice_schedule()
        Schedule.objects.filter(pk=schedule.pk).update(lock_level="spare")
        held = held_locks(database_now())

    assert "spare" not in names
    assert [level.name for level in held.unknown] == ["spare"]


def test_one_backend_of_two_levels_is_asked_once() -> None:
    settings = {"LOCK_BACKEND": "memory", "LOCK_LEVELS": {"twin": ["memory"]}}
    with override_settings(DISTCRON=settings):
        get_backend().acquire({"name:once": TOKEN}, 60_000)
        locks = held_locks(database_now()).locks

    assert [(lock.name, lock.level) for lock in locks] == [("name:once", "standard")]


def test_a_lock_in_all_parts_of_a_level_is_that_levels(tmp_path: Any) -> None:
    settings = {
        "LOCK_BACKEND": "memory",
        "LOCK_DIRECTORY": str(tmp_path / "locks"),
        "LOCK_LEVELS": {"both": ["memory", "file"], "files": ["file"]},
    }
    with override_settings(DISTCRON=settings):
        get_level("both").backend.acquire({"name:x": TOKEN}, 60_000)
        get_level("files").backend.acquire({"name:y": TOKEN}, 60_000)
        get_backend().acquire({"name:z": TOKEN, "name:y": TOKEN}, 60_000)
        locks = sorted((lock.name, lock.level) for lock in held_locks(database_now()).locks)
        for level in ("both", "files"):
            get_level(level).backend.force_release("name:x")
        get_level("files").backend.force_release("name:y")

    assert locks == [("name:x", "both"), ("name:y", "both"), ("name:z", "standard")]


def test_an_active_run_whose_lock_is_not_seen_is_found_by_the_name_of_its_lock(
    namespace: str,
) -> None:
    schedule = make_invoice_schedule()
    run = make_past_run(schedule, "running", owner_token=TOKEN, node=make_node("web-1"))

    (lock,) = lock_by_name(f"schedule:{schedule.pk}", database_now()).locks

    assert (lock.info, lock.run, lock.verdict) == (None, run, "")
    assert held_locks(database_now()).locks == ()


def test_the_lock_of_an_idle_schedule_is_free(namespace: str) -> None:
    assert lock_for_schedule(make_invoice_schedule(), database_now()).locks == ()


@pytest.mark.parametrize(
    ("state", "fields", "next_state"),
    [
        ("claimed", {}, "queued"),
        ("running", {"delivery": "at_least_once"}, "queued"),
        ("running", {"delivery": "at_least_once", "recoveries": 1}, "lost"),
        ("running", {"delivery": "at_most_once"}, "lost"),
    ],
)
def test_release_effects_are_previewed(
    namespace: str, state: str, fields: dict[str, Any], next_state: str
) -> None:
    schedule = make_invoice_schedule()
    Schedule.objects.filter(pk=schedule.pk).update(fencing_token=4712)
    run = make_past_run(schedule, state, owner_token=TOKEN, node=make_node("web-1"), **fields)
    name = held_by(schedule, namespace)

    holder, outcome, fencing = release_effects(locks_by_name()[name])

    assert has_terms(outcome, (f"Run {run.pk} ", next_state))
    assert "4713" in fencing
    assert "web-1 is alive" in holder


def test_lock_is_found_by_any_of_its_names(namespace: str) -> None:
    schedule = make_invoice_schedule("export")
    name = held_by(schedule, namespace)
    hold("name:backup", TOKEN, holder="web-1", namespace=namespace)
    held = held_locks(database_now())

    def names(wanted: str, level: str = "") -> list[str]:
        return [lock.name for lock in matching_locks(held, wanted, level)]

    assert names("export") == names(name) == [name]
    assert names("backup") == names("name:backup") == ["name:backup"]
    assert names("backup", "critical") == names("nothing") == []


def test_a_name_that_means_two_locks_finds_both(namespace: str) -> None:
    name = held_by(make_invoice_schedule("export"), namespace)
    hold("name:export", TOKEN, holder="web-1", namespace=namespace)

    locks = matching_locks(held_locks(database_now()), "export")

    assert sorted(lock.name for lock in locks) == ["name:export", name]


@pytest.fixture
def in_session(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Treat the memory backend as one with session-level database locks."""
    monkeypatch.setattr(locks.report, "SESSION_BACKENDS", frozenset({"memory"}))
    with override_settings(DISTCRON={"LOCK_BACKEND": "memory", "NODE_NAME": "web-3"}):
        yield


def test_a_lock_that_a_backend_cannot_list_is_asked_for_by_name(
    in_session: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(MemoryLockBackend, "held", lambda backend: [])
    schedule, idle = make_invoice_schedule(), make_invoice_schedule("idle")
    make_past_run(schedule, "running", owner_token=TOKEN, node=make_node("web-3"))
    names = [f"schedule:{each.pk}" for each in (schedule, idle)]
    get_backend().acquire(dict.fromkeys(names, TOKEN), 60_000)

    assert {name: lock.verdict for name, lock in locks_by_name().items()} == {names[0]: "healthy"}


def test_a_session_lock_of_a_dead_node_is_stuck(in_session: None) -> None:
    make_node("web-3", heartbeat_age_seconds=900, lease_seconds=15)
    name = f"schedule:{make_invoice_schedule().pk}"
    get_backend().acquire({name: TOKEN}, 60_000)

    lock = locks_by_name()[name]

    assert (lock.verdict, lock.in_session) == ("stuck", True)
    assert "web-3 is dead" in lock.why and "session" in lock.why
    assert "terminated" in list(release_effects(lock))[-1]
