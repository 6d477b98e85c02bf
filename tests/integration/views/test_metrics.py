"""Prometheus metrics: accuracy, cost, monotonic counters and access control."""

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from django.db import OperationalError, connection
from django.test import Client

from distcron_app.clock import Clock
from distcron_app.database.instants import database_now
from distcron_app.lifecycle.history import totals
from distcron_app.lifecycle.history.totals import NodeTotals
from distcron_app.locks.base import new_owner_token
from distcron_app.locks.levels import get_backend
from distcron_app.models import FailureSilence, Node, Run, RunTotal, Schedule, ScheduleCounts
from distcron_app.queries.monitoring.run_counts import OUTCOMES
from distcron_app.views.cache import clear_caches
from tests import sample_tasks
from tests.factories import make_node, make_past_run, make_schedule
from tests.prometheus import PROMTOOL, Samples, promtool, samples_of
from tests.services import free_port

pytestmark = pytest.mark.django_db

TOKEN = "a-token-for-prometheus"
DAY = timedelta(days=1)
MINUTE = timedelta(minutes=1)


@pytest.fixture(autouse=True)
def _token(settings: Any) -> None:
    settings.DISTCRON = {"LOCK_BACKEND": "memory", "METRICS_TOKEN": TOKEN}


def scrape(client: Client, token: str = TOKEN, **extra: Any) -> Any:
    clear_caches()
    return client.get("/metrics", headers={"Authorization": f"Bearer {token}"}, **extra)


def read(client: Client) -> Samples:
    answer = scrape(client)
    assert answer.status_code == 200
    return samples_of(answer.text)


def count(*ends: tuple[str, datetime], lags: tuple[float, ...] = ()) -> None:
    """Record and write these outcomes and start delays (ms) for a new node."""
    counting = NodeTotals(Clock())
    counting.begin(uuid4())
    for state, at in ends:
        counting.ended(state, at)
    for lag in lags:
        counting.started(timedelta(milliseconds=lag), database_now())
    counting.write(force=True)


def ended(key: str, outcome: str) -> str:
    """Return the name of the series."""
    return f'distcron_runs_total{{schedule="{key}",outcome="{outcome}"}}'


def read_later(client: Client) -> Samples:
    """Read the stored values a minute later."""
    for row in ScheduleCounts.objects.all():
        ScheduleCounts.objects.update(until=row.until - MINUTE)
    for own in Run.objects.exclude(finished_at=None):
        earlier = own.started_at and own.started_at - MINUTE
        Run.objects.filter(pk=own.pk).update(
            started_at=earlier, finished_at=own.finished_at - MINUTE
        )
    return read(client)


def fill() -> Schedule:
    """Insert data for every metric, with a name that needs escaping."""
    make_node('web "1"\\')
    schedule = make_schedule("close")
    make_past_run(schedule, "failed")
    make_past_run(make_schedule("export"))
    get_backend().acquire({"name:export": new_owner_token()}, 60_000)
    count(("succeeded", database_now()), ("failed", database_now()), lags=(0.2, 3, 700_000))
    return schedule


@pytest.mark.tier("ci")
@pytest.mark.skipif(PROMTOOL is None, reason="promtool is not installed")
def test_promtool_finds_nothing_to_complain_about(client: Client) -> None:
    fill()
    assert promtool("check", "metrics", text=scrape(client).text) == ""


@pytest.mark.usefixtures("frozen_clock")
def test_each_family_has_samples_if_there_is_data(client: Client) -> None:
    fill()
    found = read(client)
    assert found["distcron_database_up"] == 1
    assert found['distcron_nodes{state="alive"}'] == 1
    assert found['distcron_nodes{state="dead"}'] == 0
    assert found['distcron_node_tick_lag_seconds{node="web \\"1\\"\\\\"}'] == 0
    assert found['distcron_locks{verdict="healthy"}'] == 1
    assert found['distcron_lock_level_up{level="standard"}'] == 1
    assert found['distcron_schedules{state="active"}'] == 2


def test_the_document_lists_the_exported_metrics(
    client: Client, settings: Any, use_tasks: Any
) -> None:
    fill()
    sample_tasks.add.enqueue(1)
    settings.DISTCRON = {"LOCK_BACKEND": "redis", "METRICS_TOKEN": TOKEN}
    text = scrape(client).text
    page = (Path(settings.BASE_DIR) / "docs/reference/metrics.md").read_text()
    documented = re.findall(r"^\| `(distcron_\w+)` \| (\w+) \|([^|]*)\|", page, re.MULTILINE)
    exported = re.findall(r"^# TYPE (\w+) (\w+)$", text, re.MULTILINE)
    assert [(name, kind) for name, kind, _labels in documented] == exported
    for name, _kind, labels in documented:
        found = re.search(rf"^{name}(?:_bucket)?(?:{{(.*)}})? ", text, re.MULTILINE)
        assert found, name
        assert re.findall(r"(\w+)=\"", found[1] or "") == re.findall(r"`(\w+)`", labels), name


def test_lags_are_counted_up_to_each_bound(client: Client) -> None:
    count(lags=(0.2, 3, 3, 700_000))
    found = read(client)
    assert found['distcron_start_lag_seconds_bucket{le="0.001"}'] == 1
    assert found['distcron_start_lag_seconds_bucket{le="0.002"}'] == 1
    assert found['distcron_start_lag_seconds_bucket{le="0.004"}'] == 3
    assert found['distcron_start_lag_seconds_bucket{le="262.144"}'] == 3
    assert found['distcron_start_lag_seconds_bucket{le="+Inf"}'] == 4
    assert found["distcron_start_lag_seconds_count"] == 4


def test_a_counter_keeps_its_value_when_old_totals_are_put_together(client: Client) -> None:
    old = datetime(2026, 3, 1, 12, tzinfo=UTC)
    for _node in range(3):
        count(("succeeded", old), ("lost", old))
    count(("succeeded", database_now()))
    before = read(client)
    assert before[ended("(rest)", "succeeded")] == 4

    totals.prune(database_now())

    assert RunTotal.objects.filter(start__lt=database_now() - 3 * DAY).count() == 1
    after = read(client)
    counters = {name for name in before if name.startswith(("distcron_runs", "distcron_start"))}
    assert {name: after[name] for name in counters} == {name: before[name] for name in counters}


def test_counters_are_refreshed_while_other_metrics_are_cached(client: Client) -> None:
    """Otherwise it would decrease if another process served the next request."""
    first = read(client)
    count(lags=(3,))
    make_schedule("close")
    again = samples_of(client.get("/metrics", headers={"Authorization": f"Bearer {TOKEN}"}).text)
    assert again["distcron_start_lag_seconds_count"] == 1
    state = 'distcron_schedules{state="active"}'
    assert again[state] == first[state] == 0


def end(schedule: Schedule, state: str = "succeeded") -> Run:
    """Insert a run that ends now, and let its node count it."""
    now = database_now()
    count((state, now))
    return make_past_run(schedule, state, finished_at=now)


@pytest.mark.tier("ci")
def test_runs_are_counted_by_schedule_from_when_it_has_a_series(client: Client) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule)
    count(("succeeded", database_now()))
    assert read(client)[ended("close", "succeeded")] == 0
    for state in ("failed", "failed", "skipped"):
        end(schedule, state)
    make_past_run(schedule, "running")
    for _again in range(3):
        found = read_later(client)
        assert [found[ended("close", each)] for each in OUTCOMES] == [0, 2, 0, 0, 1]
        assert [found[ended("(rest)", each)] for each in OUTCOMES] == [1, 0, 0, 0, 0]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("before", ["running", "lost", None])
def test_an_outcome_that_is_stored_late_is_counted_once(client: Client, before: str | None) -> None:
    schedule = make_schedule("close")
    read(client)
    pending = make_past_run(schedule, before) if before else None
    read_later(client)
    Run.objects.filter(pk=(pending or make_past_run(schedule)).pk).update(
        state="succeeded", finished_at=database_now() - 5 * MINUTE, late=before == "lost"
    )
    for _again in range(2):
        assert read_later(client)[ended("close", "succeeded")] == 1


@pytest.mark.tier("ci")
def test_counting_continues_after_the_clock_was_set_back(client: Client) -> None:
    schedule = make_schedule("close")
    read(client)
    ScheduleCounts.objects.update(until=database_now() + DAY)
    read(client)
    end(schedule)
    assert read_later(client)[ended("close", "succeeded")] == 1


@pytest.mark.tier("ci")
def test_a_counter_stays_when_its_runs_are_pruned_or_start_again(client: Client) -> None:
    schedule = make_schedule("close")
    read(client)
    gone, again = end(schedule, "failed"), end(schedule, "failed")
    assert read_later(client)[ended("close", "failed")] == 2
    gone.delete()
    Run.objects.filter(pk=again.pk).update(state="queued", finished_at=None)
    assert read_later(client)[ended("close", "failed")] == 2


@pytest.mark.tier("ci")
def test_runs_without_a_series_are_counted_in_the_rest(client: Client, settings: Any) -> None:
    settings.DISTCRON = settings.DISTCRON | {"METRICS_SCHEDULES": 1}
    first, second = make_schedule("a"), make_schedule("b", priority=-1)
    read(client)
    for own in (first, second, second):
        end(own)
    read_later(client)
    found = read_later(client)
    assert found[ended("a", "succeeded")] == 1
    assert found[ended("(rest)", "succeeded")] == 2
    assert ended("b", "succeeded") not in found

    # The other schedule gets its own series, which starts from zero. The rest keeps its count.
    Schedule.objects.filter(pk=second.pk).update(priority=5)
    read_later(client)
    end(second)
    read_later(client)
    found = read_later(client)
    assert ended("a", "succeeded") not in found
    assert found[ended("b", "succeeded")] == 1
    assert found[ended("(rest)", "succeeded")] == 2


@pytest.mark.tier("ci")
def test_how_long_the_runs_of_a_schedule_took_is_added_up(client: Client) -> None:
    schedule = make_schedule("close")
    read(client)
    took = sum(end(schedule, state).duration_seconds or 0 for state in ("succeeded", "failed"))
    end(schedule, "skipped")
    name = 'distcron_run_seconds_total{schedule="close"}'
    assert took > 60
    assert read_later(client)[name] == pytest.approx(took)
    assert read_later(client)[name] == pytest.approx(took)


@pytest.mark.tier("ci")
def test_how_long_runs_took_is_counted_up_to_each_bound(client: Client) -> None:
    schedule = make_schedule("close")
    read(client)
    for seconds in (0.05, 0.05, 4, 20_000):
        ended_at = database_now()
        make_past_run(
            schedule, started_at=ended_at - timedelta(seconds=seconds), finished_at=ended_at
        )
    make_past_run(schedule, "skipped", started_at=None, finished_at=database_now())
    name = "distcron_run_duration_seconds"
    for _again in range(2):
        found = read_later(client)
        counts = [found[f'{name}_bucket{{le="{le}"}}'] for le in ("0.1", "1", "5", "14400", "+Inf")]
        assert counts == [2, 2, 3, 3, 4]
        assert (found[f"{name}_count"], found[f"{name}_sum"]) == (4, pytest.approx(20_004.1))


def test_lost_leases_are_reported_by_node(client: Client) -> None:
    Node.objects.filter(pk=make_node("web-1").pk).update(leases_lost=2)
    Node.objects.filter(pk=make_node("web-2").pk).update(leases_lost=5, state="left")
    found = {name: value for name, value in read(client).items() if "lease_lost" in name}
    assert found == {'distcron_lease_lost_total{node="web-1"}': 2}


@pytest.mark.tier("ci")
def test_a_schedule_that_is_paused_keeps_its_series(client: Client) -> None:
    schedule = make_schedule("close")
    read(client)
    end(schedule, "lost")
    Schedule.objects.filter(pk=schedule.pk).update(state="paused")
    assert read_later(client)[ended("close", "lost")] == 1


def test_a_schedule_reports_its_last_success_and_its_failures_since(client: Client) -> None:
    schedule = make_schedule("close")
    ended = datetime(2026, 11, 30, 2, 0, 12, tzinfo=UTC)
    make_past_run(schedule, finished_at=ended - DAY)
    make_past_run(schedule, finished_at=ended)
    for _number in range(3):
        make_past_run(schedule, "failed")
    make_past_run(schedule, "skipped")
    found = read(client)
    name = "distcron_schedule_last_success_timestamp_seconds"
    assert found[f'{name}{{schedule="close"}}'] == ended.timestamp()
    assert found['distcron_schedule_failures_in_a_row{schedule="close"}'] == 3


def test_a_silenced_failure_is_not_counted(client: Client) -> None:
    schedule = make_schedule("close")
    make_past_run(schedule, "failed", fingerprint="ValueError in close")
    FailureSilence.objects.create(
        schedule=schedule,
        fingerprint="ValueError in close",
        until=database_now() + DAY,
        reason="known",
        by="siti",
    )
    assert read(client)['distcron_schedule_failures_in_a_row{schedule="close"}'] == 0


def test_a_schedule_is_silent_from_the_second_scheduled_time_without_a_success(
    client: Client,
) -> None:
    schedule = make_schedule("close", cron="0 9 * * mon-fri", timezone="UTC")
    long_ago = datetime(2026, 1, 1, tzinfo=UTC)
    Schedule.objects.filter(pk=schedule.pk).update(
        created_at=long_ago, planned_from=long_ago, state_at=None, next_run_at=schedule.next_run_at
    )
    # A Friday: no runs are expected at the weekend.
    make_past_run(schedule, finished_at=datetime(2026, 11, 27, 9, 0, 5, tzinfo=UTC))
    name = 'distcron_schedule_silent_timestamp_seconds{schedule="close"}'
    assert read(client)[name] == datetime(2026, 12, 1, 9, tzinfo=UTC).timestamp()


def test_a_schedule_without_scheduled_times_is_never_silent(client: Client) -> None:
    make_schedule("by-hand", kind="manual", cron="")
    assert not [name for name in read(client) if "silent" in name]


def test_schedules_beyond_the_limit_share_a_series_with_the_worst(
    client: Client, settings: Any
) -> None:
    settings.DISTCRON = settings.DISTCRON | {"METRICS_SCHEDULES": 1}
    first, second, third = (make_schedule(key, priority=-n) for n, key in enumerate("abc"))
    newest = datetime(2026, 11, 30, tzinfo=UTC)
    make_past_run(first, finished_at=newest)
    make_past_run(second, finished_at=newest)
    make_past_run(third, finished_at=newest - DAY)
    make_past_run(third, "failed")
    name = "distcron_schedule_last_success_timestamp_seconds"
    found = read(client)
    assert {key: value for key, value in found.items() if key.startswith(name)} == {
        f'{name}{{schedule="a"}}': newest.timestamp(),
        f'{name}{{schedule="(rest)"}}': (newest - DAY).timestamp(),
    }
    assert found['distcron_schedule_failures_in_a_row{schedule="a"}'] == 0
    assert found['distcron_schedule_failures_in_a_row{schedule="(rest)"}'] == 1


def test_more_rows_cost_no_more_queries(client: Client, django_assert_max_num_queries: Any) -> None:
    def queries_after_adding(numbers):
        for number in numbers:
            schedule = make_schedule(f"schedule-{number}")
            for _run in range(3):
                make_past_run(schedule, "failed")
            make_node(f"web-{number}")
        ScheduleCounts.objects.all().delete()
        # On PostgreSQL, one of the statements turns off JIT compilation.
        with django_assert_max_num_queries(31) as queries:
            read(client)
        return len(queries)

    assert queries_after_adding(range(2)) == queries_after_adding(range(2, 12))


def test_overdue_schedules_are_counted(client: Client) -> None:
    now = database_now()
    for key, late in (("now", 1), ("late", 3600)):
        schedule = make_schedule(key)
        Schedule.objects.filter(pk=schedule.pk).update(next_run_at=now - timedelta(seconds=late))
    found = read(client)
    assert (found["distcron_schedules_due"], found["distcron_schedules_overdue"]) == (2, 1)


def test_other_metrics_are_reported_without_redis(client: Client, settings: Any) -> None:
    own = {**settings.CACHES["distcron"], "LOCATION": f"redis://127.0.0.1:{free_port()}/0"}
    settings.CACHES = {**settings.CACHES, "distcron": own}
    settings.DISTCRON = {"LOCK_BACKEND": "redis", "METRICS_TOKEN": TOKEN}
    make_schedule("close")
    found = read(client)
    assert found['distcron_lock_level_up{level="standard"}'] == 0
    assert found['distcron_redis_check_ok{check="answers",redis="distcron"}'] == 0
    assert found['distcron_schedules{state="active"}'] == 1


def test_without_the_database_it_says_so(client: Client) -> None:
    def away(*_given: Any) -> None:
        raise OperationalError("gone")

    with connection.execute_wrapper(away):
        assert read(client) == {"distcron_database_up": 0}


@pytest.mark.parametrize("token", ["", "wrong", TOKEN + "x", "é"])
def test_another_token_is_refused_with_an_authentication_hint(client: Client, token: str) -> None:
    answer = scrape(client, token.encode().decode("latin-1"))
    assert answer.status_code == 401
    assert answer["WWW-Authenticate"].startswith("Bearer")
    assert "METRICS_TOKEN" in answer.text
    assert TOKEN not in answer.text


def test_without_settings_access_is_denied(client: Client, settings: Any) -> None:
    settings.DISTCRON = {}
    answer = scrape(client, "")
    assert answer.status_code == 403
    assert "Set METRICS_TOKEN" in answer.text


@pytest.mark.parametrize(
    ("address", "proxy", "status"),
    [
        ("10.0.0.7", {}, 200),
        ("10.0.1.7", {}, 401),
        ("", {}, 401),
        ("10.0.0.7", {"HTTP_X_FORWARDED_FOR": "10.0.0.7"}, 401),
    ],
)
def test_a_listed_address_needs_no_token_unless_a_proxy_asks(
    client: Client, settings: Any, address: str, proxy: dict[str, str], status: int
) -> None:
    settings.DISTCRON = {"METRICS_CLIENTS": ["10.0.0.0/24"]}
    assert client.get("/metrics", REMOTE_ADDR=address, **proxy).status_code == status


def test_no_session_is_asked_for(client: Client, django_assert_num_queries: Any) -> None:
    with django_assert_num_queries(0):
        answer = client.get("/metrics")
    assert answer.status_code == 401
    assert not answer.cookies
