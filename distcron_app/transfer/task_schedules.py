"""Store the schedule that holds each task's options, and that a user can pause.

These rows are not marked as defined in code. A sync would pause such a row once its task is
missing, as after a rollback of the project's code, and nodes would then cancel its waiting runs.
"""

import copy
from collections.abc import Iterable

from django.db import IntegrityError
from django.utils.translation import gettext as _

from distcron_app.database.connection import atomic
from distcron_app.jobs import registry
from distcron_app.jobs.workloads import TASKS
from distcron_app.lifecycle import audit
from distcron_app.models import DEFINED_FIELDS, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.operations.saving import prepare_write, save_with_audit
from distcron_app.transfer.from_code.code_schedules import CodeSchedule, build_schedule

_FIELDS = tuple(name for name in DEFINED_FIELDS if name != "calendar")


def task_schedule(job: registry.Job) -> CodeSchedule:
    """Validate a task's options, and build its unsaved schedule, without querying the database."""
    (definition,) = job.schedules
    return build_schedule(definition.columns["key"], job, definition, None)


def store_task_schedules(actor: str, jobs: Iterable[registry.Job] | None = None) -> None:
    """Create or update the schedules of these tasks' jobs, by default those of all tasks.

    A task with invalid options keeps its stored ones. Without tasks, there is no query.
    """
    built = map(task_schedule, TASKS.jobs if jobs is None else jobs)
    wanted = {each.key: each.row for each in built if each.row}
    stored = Schedule.objects.in_bulk(wanted, field_name="key") if wanted else {}
    for key, row in wanted.items():
        if key not in stored or _is_outdated(stored[key], row):
            try:
                with atomic():
                    _store(row, actor)
            except IntegrityError:
                continue  # Another process has just created the row.


def _is_outdated(stored: Schedule, row: Schedule) -> bool:
    differs = any(getattr(stored, name) != getattr(row, name) for name in _FIELDS)
    return differs and stored.workload is TASKS


def _store(defined: Schedule, actor: str) -> None:
    stored = Schedule.objects.select_for_update().filter(key=defined.key).first()
    if stored is not None and not _is_outdated(stored, defined):
        return
    row = copy.copy(stored or defined)
    for name in _FIELDS:
        setattr(row, name, getattr(defined, name))
    row.defined_in = ""
    write = prepare_write(
        row,
        None if stored is None else audit.snapshot(stored),
        Actor(actor, None, "code", _("Defined in %s") % defined.defined_in),
        stored=stored,
        fields=_FIELDS,
        exclude=DEFINED_FIELDS,
    )
    save_with_audit([write])
