"""The JSON document of a backfill's plan."""

from typing import Any, NamedTuple

from distcron_app.models import Schedule
from distcron_app.operations.backfills import BackfillPlan
from distcron_app.queries.json_schema import (
    COUNT,
    DATETIME,
    NUMBER,
    STRING,
    Document,
    array,
    iso,
    nullable,
)
from distcron_app.queries.scheduling.dropped_work import followers_that_may_skip


class _PlanOf(NamedTuple):
    schedule: Schedule
    plan: BackfillPlan


BACKFILL_PLAN = Document[_PlanOf](
    key=(STRING, lambda it: it.schedule.key),
    timezone=(STRING, lambda it: it.schedule.timezone),
    runs=(COUNT, lambda it: it.plan.count),
    first_at=(nullable(DATETIME), lambda it: iso(it.plan.first)),
    last_at=(nullable(DATETIME), lambda it: iso(it.plan.last)),
    repeated=(COUNT, lambda it: it.plan.repeated),
    existing=(COUNT, lambda it: it.plan.existing),
    excluded=(COUNT, lambda it: it.plan.excluded),
    upcoming=(COUNT, lambda it: it.plan.upcoming),
    outside=(COUNT, lambda it: it.plan.outside),
    paced_seconds=(NUMBER, lambda it: it.plan.paced_seconds),
    may_skip=(array(STRING), lambda it: followers_that_may_skip([it.schedule.pk], it.plan.count)),
)


def serialize_plan(schedule: Schedule, plan: BackfillPlan) -> dict[str, Any]:
    return BACKFILL_PLAN.serialize(_PlanOf(schedule, plan))
