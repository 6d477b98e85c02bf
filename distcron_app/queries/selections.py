"""Summarize selected runs and schedules for a confirmation."""

from collections import Counter
from collections.abc import Collection

from distcron_app.database.bulk import inline_ids
from distcron_app.models import Run, Schedule
from distcron_app.models.job_targets import job_name
from distcron_app.queries.json_schema import COUNT, STRING, array, record

REASON_COUNTS = array(record(reason=STRING, count=COUNT))
# The JSON schema of the result of a batch action.
BATCH = record(
    total=COUNT,
    remaining=COUNT,
    changed=COUNT,
    unchanged=COUNT,
    deferred=COUNT,
    skipped=REASON_COUNTS,
)

# The functions below count in Python, because GROUP BY ignores case on MySQL.
type Counts = list[tuple[str, int]]


def count_pause_reasons(ids: Collection[int]) -> Counts:
    """Count the paused schedules among these by reason, most frequent first."""
    paused = Schedule.objects.filter(pk__in=inline_ids(ids), state=Schedule.State.PAUSED)
    return Counter(paused.order_by("pk").values_list("state_reason", flat=True)).most_common()


def count_jobs(ids: Collection[int], model: type[Schedule | Run] = Schedule) -> Counts:
    """Count these schedules or runs by job, most frequent first."""
    rows = model.objects.filter(pk__in=inline_ids(ids))
    return Counter(rows.order_by("pk").values_list(job_name(), flat=True)).most_common()


def count_runs(ids: Collection[int]) -> list[tuple[str, str, int]]:
    """Count these runs by job and state, most frequent first."""
    runs = Run.objects.filter(pk__in=inline_ids(ids))
    rows = runs.order_by("pk").values_list(job_name(), "state")
    return [(job, state, count) for (job, state), count in Counter(rows).most_common()]
