"""Find the schedules that do not match this process's code, before a run is missed.

``migrate``, ``doctor``, the node's banner and the schedule's pages all report these problems.
Nothing is written and no alert is sent, because during a rolling deploy this process may have the
older code.
"""

import dataclasses
import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Literal

from django.db.models import Count
from django.utils.translation import gettext as _

from distcron_app.errors import UnknownJob
from distcron_app.jobs import registry
from distcron_app.jobs.defined import defined_keys
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import Calendar, Node, Schedule, ScheduleQuerySet
from distcron_app.operations.link_plans import LinkRequest, plan_links
from distcron_app.queries.cluster.old_code import is_foreign
from distcron_app.transfer.from_code.code_schedules import (
    CodeSchedule,
    after_problems,
    code_schedules,
    compare,
    is_applied,
    sync_errors,
)

logger = logging.getLogger("distcron.sync")

_MAX_KEYS = 3  # The number of schedule keys that are named for each unknown job.


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class DeployProblem:
    """A problem of the schedules that ``subject`` names.

    ``cause`` is "job" for an unknown job, "definition" for a definition that cannot be synced, and
    "sync" if a sync is outstanding. ``is_fatal`` means that the schedules cannot run, whichever
    release is newer.
    """

    cause: Literal["job", "definition", "sync"]
    subject: str
    text: str
    fix: str
    is_fatal: bool = False

    def __str__(self) -> str:
        return f"{self.text} {self.fix}"


def for_warning(find: Callable[[], list[DeployProblem]]) -> list[DeployProblem]:
    """Call ``find``, and only log an error, because a warning must not fail a deploy or a start.

    The search runs the project's validators, which may raise anything.
    """
    try:
        return find()
    except Exception:
        logger.exception("deploy_check_failed")
        return []


def find_problems(queues: Collection[str] = ()) -> list[DeployProblem]:
    """Return all problems. Unknown jobs count only in ``queues``, or in every queue if empty."""
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE)
    served = active.filter(queue__in=queues) if queues else active
    return [*_unknown_jobs(served, _active_nodes()), *code_problems()]


def jobs_missing_after_deploy() -> list[DeployProblem]:
    """Return a problem for each scheduled job that no node will have after this deploy.

    A running node's jobs count as available only if that node runs a different codebase, which this
    deploy does not replace.
    """
    schedules = Schedule.objects.here().filter(
        state__in=[Schedule.State.ACTIVE, Schedule.State.INVALID]
    )
    return list(_unknown_jobs(schedules, [node for node in _active_nodes() if is_foreign(node)]))


def problems_of(schedule: Schedule) -> list[DeployProblem]:
    """Return one schedule's problems.

    This makes no query if a user created the schedule and its job is registered.
    """
    row = Schedule.objects.filter(pk=schedule.pk)
    problems: list[DeployProblem] = []
    # Check the job only if the schedule may run. An invalid schedule already shows its own reason,
    # and a finished one needs no job.
    may_run = schedule.state in (Schedule.State.ACTIVE, Schedule.State.PAUSED)
    if may_run and schedule.runs_here and schedule.job not in registry.names():
        problems += _unknown_jobs(row, _active_nodes())
    if problems and schedule.is_removed:
        # The usual message would suggest that the job's name is misspelled.
        text = _("The schedule is no longer defined in code.")
        fix = _("Restore its definition and sync, or delete the schedule.")
        problems = [dataclasses.replace(each, text=text, fix=fix) for each in problems]
    if schedule.is_in_code or schedule.key in defined_keys():
        problems += code_problems(schedule.key)
    return problems


def code_problems(key: str | None = None) -> list[DeployProblem]:
    """Return the differences between the definitions and the database, for one key or for all."""
    definitions = code_schedules({each.name: each for each in Calendar.objects.all()}, key)
    keys = {each.key for each in definitions}
    stored = Schedule.objects.in_bulk(keys, field_name="key")
    problems = [
        problem for each in definitions for problem in _differences(each, stored.get(each.key))
    ]
    problems += _link_differences(definitions, stored)
    # Only report a schedule as removed if its job is registered here. If not, it may belong to a
    # newer release or to another project.
    in_code = Schedule.objects.from_code().filter(left_code_at=None, job__in=registry.names())
    rows = in_code.order_by("key") if key is None else in_code.filter(key=key)
    text = _("The schedule is no longer defined in code.")
    removed = [each for each in rows.values_list("key", flat=True) if each not in keys]
    return problems + [_needs_sync(each, text) for each in removed]


def _differences(definition: CodeSchedule, stored: Schedule | None) -> Iterator[DeployProblem]:
    outcome, changed = compare(definition, stored)
    for error in sync_errors(definition, stored, outcome):
        text = _("The definition in %(place)s cannot be synced: %(problem)s")
        yield _cannot_sync(definition, text, error, is_fatal=stored is None)
    if outcome in ("created", "returned"):
        yield _needs_sync(definition.key, _("The definition in code has not been synced."))
    elif outcome == "changed" and changed:
        yield _differs(definition.key, changed)


def _link_differences(
    definitions: Sequence[CodeSchedule], stored: Mapping[str, Schedule]
) -> Iterator[DeployProblem]:
    """Yield the problems of ``after()`` for the schedules that have been synced."""
    synced = [each for each in definitions if each.key in stored and stored[each.key].is_in_code]
    valid = [each for each in synced if is_applied(compare(each, stored[each.key])[0])]
    wanted = {each.key: each.after for each in valid}
    plan = plan_links(LinkRequest(in_code=wanted, new_keys=defined_keys()))
    relinked = {link.follower for link in plan.changed if link not in plan.superseded}
    problems = after_problems(plan)
    for each in valid:
        if each.key in problems:
            text = _("The chain in %(place)s is not linked: %(problem)s")
            yield _cannot_sync(each, text, problems[each.key], is_fatal=False)
        elif each.key in relinked:
            yield _differs(each.key, ["after"])


def _cannot_sync(
    definition: CodeSchedule, text: str, error: str, *, is_fatal: bool
) -> DeployProblem:
    return DeployProblem(
        cause="definition",
        subject=definition.key,
        text=text % {"place": definition.job.source, "problem": error},
        fix=_("Fix this, then run: python manage.py schedulerctl sync"),
        is_fatal=is_fatal,
    )


def _differs(key: str, fields: Sequence[str]) -> DeployProblem:
    text = _("These fields differ from the definition in code: %s.") % ", ".join(fields)
    return _needs_sync(key, text)


def _needs_sync(key: str, text: str) -> DeployProblem:
    return DeployProblem(cause="sync", subject=key, text=text, fix=sync_advice())


def sync_advice() -> str:
    return _(
        "After a deploy or a rollback, run this with the deployed code: "
        "python manage.py schedulerctl sync"
    )


def _active_nodes() -> list[Node]:
    return list(Node.objects.alive().accepting())


def _unknown_jobs(schedules: ScheduleQuerySet, nodes: Sequence[Node]) -> Iterator[DeployProblem]:
    """Yield a problem for each job of these schedules that is registered nowhere.

    A job counts as registered if this process has it, or one of ``nodes`` that serves its queue.
    """
    # A task that has left the code matters only while runs wait for it, which is a stall.
    unknown = schedules.of(SCHEDULES).exclude(job__in=registry.names()).order_by("job", "queue")
    for job, queue, count in unknown.values_list("job", "queue").annotate(Count("pk")):
        if any(node.may_run(job, queue) for node in nodes):
            continue
        rows = list(unknown.filter(job=job, queue=queue).order_by("defined_in", "key")[:_MAX_KEYS])
        more = [_("%d more") % (count - len(rows))] if count > len(rows) else []
        # If the schedules are all defined in code, the problem is not fatal. Either they are out of
        # date and a sync fixes them, or a newer release has just synced them to use a job that only
        # it has.
        in_code = all(row.is_in_code for row in rows)
        rename = _("Change the schedule's job, or restore the name with @job(name=...).")
        try:
            registry.get(job)
        except UnknownJob as error:
            yield DeployProblem(
                cause="job",
                subject=", ".join([*(row.key for row in rows), *more]),
                text=str(error),
                fix=sync_advice() if in_code else rename,
                is_fatal=not in_code,
            )
