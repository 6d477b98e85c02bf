"""The demo's sample history is consistent and is labelled as sample data."""

from collections import Counter
from datetime import datetime, timedelta

import pytest
from django.db.models import Sum

from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.lifecycle import nodes
from distcron_app.lifecycle.history import totals
from distcron_app.models import Run, RunDay, RunOutput, RunTotal, Schedule
from distcron_app.queries.cluster.nodes import deployments_since, read_membership
from distcron_app.workers.attempts.runner import Assignment, execute
from project.demo.history import DAYS, OUTPUT, create_sample_history
from project.demo.schedules import HEARTBEAT, seed
from project.demo.tally import Tally
from tests.factories import make_run

pytestmark = pytest.mark.django_db

STATES = ("succeeded", "failed", "skipped")


@pytest.mark.tier("ci")
def test_sample_history() -> None:
    """The checks share one history, which takes seconds to generate."""
    seed("standard")
    now = database_now()
    assert create_sample_history(now)
    check_charts_are_full_and_add_up(now)
    check_the_demo_counts_none_of_it(now)
    check_the_first_real_node_ends_its_releases(now)
    check_a_real_failure_joins_its_group(now)


def check_charts_are_full_and_add_up(now: datetime) -> None:
    rows = Counter(Run.objects.values_list("state", flat=True))
    pruned = RunDay.objects.aggregate(**{f"{state}_sum": Sum(state) for state in STATES})
    days = totals.sum_totals(totals.per_day(now, DAYS + 2))
    for state in STATES:
        assert getattr(days, state) == rows[state] + pruned[f"{state}_sum"] > 0
    assert all(day.ran for day in totals.per_day(now, DAYS - 1)[:-1])
    hours = RunTotal.objects.filter(period=RunTotal.Period.HOUR, succeeded__gt=0)
    assert hours.values("start").distinct().count() >= 13 * 24
    minutes = totals.per_minute(now, 47 * 60)[:-3]
    assert all(10 < minute.ran < 40 and minute.lag_p99_ms for minute in minutes)


def check_the_demo_counts_none_of_it(now: datetime) -> None:
    heartbeat = Schedule.objects.get(key=HEARTBEAT)
    tally = Tally(heartbeat, now)
    assert tally.check(now + timedelta(seconds=4)) == []
    assert not Run.objects.filter(scheduled_at__gte=now - timedelta(minutes=1)).exists()
    assert set(Run.objects.values_list("node__name", flat=True)) == {"sample"}
    assert RunOutput.objects.filter(output=OUTPUT).count() == Run.objects.count()


def check_the_first_real_node_ends_its_releases(now: datetime) -> None:
    nodes.register(get_config())
    found = deployments_since(read_membership(), now - timedelta(days=DAYS))
    assert [each.release[:6] for each in found] == ["sample"] * 3 + ["distcr"]


def check_a_real_failure_joins_its_group(now: datetime) -> None:
    failed = Run.objects.filter(schedule__key="flaky-mail", state="failed")
    (group,) = failed.order_by().values_list("fingerprint", flat=True).distinct()
    given = Assignment(
        run_id=7,
        schedule_id=3,
        schedule_key="flaky-mail",
        job="project.demo.flaky_mail",
        arguments={"fail_rate": 1.0},
        attempt=1,
        scheduled_at=now,
        fencing_token=1,
    )
    assert execute(given, context=given.context(), output_limit_bytes=1000).fingerprint == group


def test_nothing_is_generated_if_runs_exist() -> None:
    seed("standard")
    make_run()
    assert not create_sample_history(database_now())
    assert not RunTotal.objects.exists()
