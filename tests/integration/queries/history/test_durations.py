"""The duration charts cover the kept history at a bounded cost."""

from datetime import timedelta

import pytest

from benchmarks.rows import analyze
from distcron_app.queries.history.durations import period_medians, timed_runs
from tests.factories import make_past_run, make_schedule
from tests.integration.queries.sample_history import counting_reads, make_slowing_history

pytestmark = pytest.mark.django_db


@pytest.mark.every_database
def test_the_medians_show_a_drift_over_the_whole_history():
    schedule = make_schedule()
    assert period_medians(schedule.pk) == []
    make_slowing_history(schedule, 28 * 24)
    make_past_run(schedule, "failed")

    points = period_medians(schedule.pk)

    assert points[-1].at - points[0].at == timedelta(days=27)
    assert [each.seconds for each in points] == pytest.approx(
        [40 + 80 * (day + 0.5) / 28 for day in range(28)], abs=1.5
    )


@pytest.mark.tier("ci")
@pytest.mark.django_db(transaction=True)
def test_a_long_history_is_only_sampled():
    schedule = make_schedule()
    make_slowing_history(schedule, 28 * 24 * 180)
    analyze()

    with counting_reads() as count:
        before = count()
        assert (len(period_medians(schedule.pk)), len(timed_runs(schedule.pk))) == (28, 200)
        assert count() - before < 10_000
