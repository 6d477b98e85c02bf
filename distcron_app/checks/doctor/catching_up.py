"""Health checks for chained runs and tasks that a catch-up or backfill makes overlap."""

from __future__ import annotations

from django.db.models import Q
from django.utils.translation import gettext as _

from distcron_app.checks.doctor.trigger import more_frequent_than_trigger
from distcron_app.conf import Config
from distcron_app.lifecycle.policies.catching_up import task_jobs
from distcron_app.lifecycle.policies.overlap import OVERLAP_FIELDS
from distcron_app.models import Backfill, ChainLink, Schedule, ScheduleQuerySet
from distcron_app.queries.findings import OK, WARNING, Finding
from distcron_app.queries.scheduling.dropped_work import (
    followers_that_may_skip,
    list_keys,
    may_skip,
)

_CODE = "schedules.catching_up"
# The number of runs that are assumed to arrive back to back, since the real length of a catch-up is
# unknown. A schedule is reported if its overlap policy could skip any of this many.
_BURST = 10
_WITHOUT_PERIODS = (Schedule.Kind.ONCE, Schedule.Kind.MANUAL)


def check_catching_up(config: Config) -> list[Finding]:
    """Warn about schedules that would skip runs when several arrive back to back.

    Chains that only a future backfill would affect are reported as passing, with advice.
    """
    live = Schedule.objects.here().exclude(state=Schedule.State.EXHAUSTED)
    parents = live.filter(pk__in=ChainLink.objects.values("schedule")).exclude(
        kind__in=_WITHOUT_PERIODS
    )
    all_parent_ids = _ids(parents)
    tasks = live.filter(Q(job__in=task_jobs()) | Q(queue__in=config.celery_queues))
    backfilled = Backfill.objects.active().values("schedule")
    bursting = parents.filter(Q(misfire=Schedule.Misfire.RUN_ALL) | Q(pk__in=backfilled))
    parent_ids = (
        {*_ids(bursting), *more_frequent_than_trigger(parents, config)} if all_parent_ids else ()
    )
    frequent = more_frequent_than_trigger(tasks, config)
    own = [
        each.key
        for each in (tasks.only("key", *OVERLAP_FIELDS).iterator() if frequent else ())
        if each.pk in frequent and may_skip(each, _BURST)
    ]
    if keys := sorted({*followers_that_may_skip(parent_ids, _BURST), *own}):
        return [
            Finding(
                code=_CODE,
                level=WARNING,
                text=_("runs are skipped in a catch-up or backfill: %s") % list_keys(keys),
                consequence=_(
                    "Several periods run back to back, so these chained runs or tasks overlap."
                ),
                fix=_('To run every one, give these schedules overlap="queue_all".'),
            )
        ]
    keys = followers_that_may_skip(all_parent_ids, _BURST)
    text = _('before a backfill, give these chained schedules overlap="queue_all": %s')
    return [Finding(code=_CODE, level=OK, text=text % list_keys(keys))] if keys else []


def _ids(schedules: ScheduleQuerySet) -> list[int]:
    return list(schedules.order_by().values_list("pk", flat=True))
