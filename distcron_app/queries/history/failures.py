"""Failed and lost runs, grouped by fingerprint and by job or schedule."""

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from django.db.models import Count, Max, Min, Subquery
from django.db.models.functions import Coalesce

from distcron_app.database.instants import DatabaseNow
from distcron_app.database.text_matching import ExactText
from distcron_app.models import Deployment, FailureKey, FailureSilence, JobSilence, Run, RunQuerySet
from distcron_app.models.job_targets import has_target, job_target
from distcron_app.queries.history.run_search import with_schedule_and_node

# failure_groups() reads only this many of the newest failures, which bounds its cost.
MAX_RUNS = 10_000
MAX_GROUPS = 100
# The periods that the failures page offers.
PERIOD_DAYS = (1, 7, 30)
# The run page stops counting similar failures here.
MAX_RECURRENCES = 1000

_BY_SCHEDULE = ("schedule_id", "fingerprint")
_BY_JOB = ("job", "exact", "fingerprint")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class FailureGroup:
    """The failures of one job, or of one schedule, with the same fingerprint.

    ``release`` is the last release deployed before the first failure, if any. ``silence`` is set by
    ``with_silences()``.
    """

    newest: Run
    count: int
    first_at: datetime | None
    nodes: tuple[str, ...]
    schedule_count: int = 1
    target: str = ""
    release: str = ""
    silence: FailureSilence | JobSilence | None = None

    @property
    def error(self) -> FailureKey:
        return FailureKey(self.newest.job, self.target, self.newest.fingerprint or "")

    @property
    def timezone(self) -> str:
        """Return the time zone of the group's only schedule, or ""."""
        schedule = self.newest.schedule
        return schedule.timezone if schedule and self.schedule_count == 1 else ""

    @property
    def error_type(self) -> str:
        """Return the exception name, or the run's reason if there was no exception.

        >>> FailureGroup(newest=Run(fingerprint="OSError in shop.send"), count=1, first_at=None,
        ...              nodes=()).error_type
        'OSError'
        """
        return (self.newest.fingerprint or self.newest.reason).partition(" in ")[0]

    @property
    def location(self) -> str:
        """Return the innermost project function in the traceback, or ""."""
        return (self.newest.fingerprint or "").partition(" in ")[2]


def failure_groups(since: datetime, schedule_id: int | None = None) -> list[FailureGroup]:
    """Group the newest failures since a time by schedule, most recent group first."""
    failed = Run.objects.filter(state__in=Run.BROKEN_STATES)
    oldest = Subquery(failed.order_by("-id").values("id")[MAX_RUNS - 1 : MAX_RUNS])
    runs = _failures(since, schedule_id).filter(id__gte=Coalesce(oldest, 0))
    return _groups(runs, _BY_SCHEDULE, since)


def job_groups(
    since: datetime, schedule_id: int | None = None, *, before: int | None = None
) -> list[FailureGroup]:
    """Group all failures since a time by job, most recent group first.

    To get the next page, pass ``next_cursor()`` of the previous one as ``before``.
    """
    runs = _failures(since, schedule_id).annotate(exact=ExactText(job_target()))
    return _groups(runs, _BY_JOB, since, before)


def schedule_groups(
    error: FailureKey, since: datetime, *, before: int | None = None
) -> list[FailureGroup]:
    """Group the failures with the key ``error``, from ``job_groups()``, by schedule."""
    return _groups(job_failures(error, since), _BY_SCHEDULE, since, before)


def next_cursor(groups: Iterable[FailureGroup]) -> int | None:
    """Return the value of ``before`` for the page after a full page of groups."""
    ids = [group.newest.pk for group in groups]
    return min(ids) if len(ids) >= MAX_GROUPS else None


def job_failures(error: FailureKey, since: datetime) -> RunQuerySet:
    """Return the runs that failed or were lost since a time, with the failure key ``error``."""
    return _failures(since).filter(
        has_target(error.target), job=error.job, fingerprint=error.fingerprint
    )


def error_of(run: Run) -> FailureKey:
    """Return the key of the failure group that a failed or lost run belongs to, in one query."""
    target = Run.objects.filter(pk=run.pk).values_list(job_target(), flat=True).first()
    return FailureKey(run.job, target or "", run.fingerprint or "")


def _failures(since: datetime, schedule_id: int | None = None) -> RunQuerySet:
    runs = Run.objects.broken_since(since)
    return runs if schedule_id is None else runs.filter(schedule=schedule_id)


def _groups(
    runs: Any, columns: tuple[str, ...], since: datetime, before: int | None = None
) -> list[FailureGroup]:
    """Return up to ``MAX_GROUPS`` groups. Four queries, or one if there are none."""
    counted = runs.values(*columns).annotate(
        count=Count("pk"),
        schedules=Count("schedule", distinct=True),
        first=Min("finished_at"),
        newest=Max("pk"),
    )
    if before is not None:
        counted = counted.filter(newest__lt=before)
    rows = list(counted.order_by("-newest")[:MAX_GROUPS])
    if not rows:
        return []
    node_names = defaultdict[tuple[Any, ...], set[str]](set)
    for *key, name in runs.values_list(*columns, "node__name").distinct():
        node_names[tuple(key)].update(filter(None, [name]))
    joined: Any = with_schedule_and_node(_failures(since).defer("result", "arguments"))
    newest = joined.annotate(target=job_target()).in_bulk([row["newest"] for row in rows])
    changes = Deployment.objects.filter(at__gte=since).exclude(before="").order_by("at")
    releases = dict(changes.values_list("at", "release"))
    return [
        FailureGroup(
            newest=run,
            count=row["count"],
            first_at=row["first"],
            nodes=tuple(sorted(node_names[tuple(row[name] for name in columns)])),
            schedule_count=row["schedules"],
            target=run.target,
            release=releases.get(
                max((at for at in releases if at <= row["first"]), default=None), ""
            ),
        )
        for row in rows
        # Skip a group whose newest run has been pruned or retried since it was counted.
        if (run := newest.get(row["newest"])) is not None
    ]


def job_silences() -> dict[FailureKey, JobSilence]:
    """Return the current silences of whole jobs, ordered by their end time."""
    current = JobSilence.objects.filter(until__gt=DatabaseNow()).order_by("until")
    return {silence.error: silence for silence in current}


def with_silences(
    groups: Iterable[FailureGroup], by_job: Mapping[FailureKey, JobSilence] | None = None
) -> list[FailureGroup]:
    """Set each group's ``silence``, and move the silenced groups to the end.

    The silence is the longest one that covers the whole group. Pass the result of
    ``job_silences()`` as ``by_job`` to save a query.
    """
    jobs = job_silences() if by_job is None else by_job
    schedules = {
        (silence.schedule_id, silence.fingerprint): silence
        for silence in FailureSilence.objects.filter(until__gt=DatabaseNow())
    }

    def silence_of(group: FailureGroup) -> Any:
        own = schedules.get((group.newest.schedule_id or 0, group.error.fingerprint))
        covering: list[Any] = [jobs.get(group.error), own if group.schedule_count == 1 else None]
        return max(filter(None, covering), key=lambda each: each.until, default=None)

    annotated = [dataclasses.replace(group, silence=silence_of(group)) for group in groups]
    return sorted(annotated, key=lambda group: group.silence is not None)


def matching_failures(
    schedule_id: int, fingerprint: str, since: datetime | None = None
) -> RunQuerySet:
    """Return the failed and lost runs of one group, the newest first."""
    runs = Run.objects.failures().filter(schedule=schedule_id, fingerprint=fingerprint)
    if since is not None:
        runs = runs.filter(finished_at__gte=since)
    return runs.order_by("-id")


def failure_recurrence(run: Run) -> tuple[int, datetime] | None:
    """Return the number of failures like this run's and the time of the first, or None.

    None means that the failure has occurred only once. Only the newest ``MAX_RECURRENCES`` are
    counted.
    """
    if run.state not in Run.BROKEN_STATES or not run.fingerprint or run.schedule_id is None:
        return None
    similar = matching_failures(run.schedule_id, run.fingerprint)
    ended = list(similar.values_list("finished_at", flat=True)[:MAX_RECURRENCES])
    return (len(ended), min(ended)) if len(ended) > 1 else None
