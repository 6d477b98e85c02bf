"""Run totals for charts."""

from collections.abc import Iterable
from datetime import UTC, date, datetime, timedelta
from typing import Any
from uuid import UUID, uuid4

import pytest
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext

from distcron_app.clock import Clock
from distcron_app.lifecycle.history import totals
from distcron_app.lifecycle.history.totals import NodeTotals
from distcron_app.models import RunTotal

pytestmark = [pytest.mark.django_db, pytest.mark.every_database]

NOON = datetime(2026, 11, 30, 12, 0, 30, tzinfo=UTC)


def ms(*numbers: float) -> list[timedelta]:
    return [timedelta(milliseconds=number) for number in numbers]


def write(
    *ends: tuple[str, datetime], lags: Iterable[timedelta] = (), node_id: UUID | None = None
) -> NodeTotals:
    """Record and write these outcomes and start delays for a node, at noon."""
    node = NodeTotals(Clock())
    node.begin(node_id or uuid4())
    for state, at in ends:
        node.ended(state, at)
    for lag in lags:
        node.started(lag, NOON)
    node.write(force=True)
    return node


def test_every_minute_has_the_totals_of_all_nodes(
    django_assert_num_queries: Any,
) -> None:
    write(("succeeded", NOON), ("succeeded", NOON), ("failed", NOON - timedelta(minutes=2)))
    write(("succeeded", NOON), ("skipped", NOON - timedelta(minutes=3)))

    with django_assert_num_queries(1):
        found = totals.per_minute(NOON, minutes=3)

    assert [(each.start.minute, each.succeeded, each.failed) for each in found] == [
        (58, 0, 1),
        (59, 0, 0),
        (0, 3, 0),
    ]
    assert sum(each.skipped for each in found) == 0
    assert totals.per_minute(NOON, minutes=4)[0].skipped == 1


def test_hours_and_days_have_the_same_runs_by_utc() -> None:
    write(("lost", NOON), ("cancelled", NOON - timedelta(hours=13)), ("failed", NOON))

    yesterday, today = totals.per_day(NOON, days=2)
    assert (yesterday.day, yesterday.cancelled, yesterday.ran) == (date(2026, 11, 29), 1, 1)
    assert (today.day, today.lost, today.failed, today.ran) == (date(2026, 11, 30), 1, 1, 2)
    hours = RunTotal.objects.filter(period=RunTotal.Period.HOUR).order_by("start")
    found = [(each.start.hour, each.cancelled, each.failed + each.lost) for each in hours]
    assert found == [(23, 1, 0), (12, 0, 2)]


def test_start_delay_combines_the_buckets_of_all_nodes() -> None:
    write(lags=ms(*[20] * 97))
    write(lags=ms(3000, 3000, 90_000))

    (minute,) = totals.per_minute(NOON, minutes=1)
    assert minute.lag_p50_ms is not None
    assert minute.lag_p99_ms is not None
    assert 16 <= minute.lag_p50_ms < 32
    assert 2048 <= minute.lag_p99_ms <= 4096
    assert 65_536 <= (minute.lag_ms(1.0) or 0) <= 131_072
    assert totals.per_minute(NOON + timedelta(minutes=1), minutes=1)[0].lag_p50_ms is None


def test_a_start_before_its_time_and_one_after_an_hour_have_a_bucket() -> None:
    write(lags=[timedelta(milliseconds=-5), timedelta(hours=1)])

    (minute,) = totals.per_minute(NOON, minutes=1)
    assert (minute.lags[0], minute.lags[-1], sum(minute.lags)) == (1, 1, 2)
    assert minute.lag_p99_ms == 2**18


def test_a_write_whose_response_was_lost_counts_nothing_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = NodeTotals(Clock())
    node.begin(uuid4())
    node.ended("succeeded", NOON, 3)
    upsert = totals._upsert

    def lose_the_response(rows: Iterable[RunTotal]) -> None:
        upsert(rows)
        raise OperationalError("server closed the connection")

    with monkeypatch.context() as patch:
        patch.setattr(totals, "_upsert", lose_the_response)
        with pytest.raises(OperationalError):
            node.write(force=True)
    node.ended("succeeded", NOON)
    node.write(force=True)

    assert totals.per_minute(NOON, minutes=1)[0].succeeded == 4
    assert totals.per_day(NOON, days=1)[0].succeeded == 4


def test_a_write_costs_the_same_for_one_run_and_for_a_million() -> None:
    node = NodeTotals(Clock())
    node.begin(uuid4())
    counts = []
    for runs in (1, 1_000_000):
        node.ended("succeeded", NOON, runs)
        with CaptureQueriesContext(
            connection,
        ) as queries:
            node.write(force=True)
        counts.append(len(queries))
    with CaptureQueriesContext(connection) as idle:
        node.write(force=True)

    assert counts[0] == counts[1] <= 3
    assert len(idle) == 0


def test_a_process_that_continues_as_another_node_counts_nothing_twice() -> None:
    node = write(("succeeded", NOON))
    node.ended("failed", NOON)
    node.begin(uuid4())
    node.ended("succeeded", NOON)
    node.write(force=True)

    (minute,) = totals.per_minute(NOON, minutes=1)
    assert (minute.succeeded, minute.failed) == (2, 1)


def test_late_report_does_not_overwrite_an_evicted_total() -> None:
    node = write(("succeeded", NOON))
    node.ended("succeeded", NOON + timedelta(hours=3))
    node.write(force=True)
    node.ended("failed", NOON)
    node.write(force=True)

    (today,) = totals.per_day(NOON, days=1)
    assert (today.succeeded, today.failed) == (2, 1)
    assert totals.per_minute(NOON, minutes=1)[0].succeeded == 1


def test_pruning_keeps_every_day_in_one_row_and_no_old_minute() -> None:
    long_ago = NOON - timedelta(days=20)
    for state in ("succeeded", "failed", "succeeded"):
        write((state, long_ago), (state, NOON), lags=ms(4))

    totals.prune(NOON)

    kept = [(row.period, row.start.day) for row in RunTotal.objects.order_by("start", "pk")]
    assert [day for period, day in kept if period == "day"] == [10, 30, 30, 30]
    assert {day for period, day in kept if period != "day"} == {30}
    days = totals.per_day(NOON, days=21)
    assert (days[0].succeeded, days[0].failed, days[-1].succeeded) == (2, 1, 2)


def test_the_last_hour_of_claims_excludes_older_claims() -> None:
    node = NodeTotals(Clock())
    node.claimed(5, NOON - timedelta(minutes=61))
    node.claimed(2, NOON - timedelta(minutes=59))
    node.claimed(1, NOON)
    assert node.claimed_last_hour(NOON) == 3
