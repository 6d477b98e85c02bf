"""The target of a built-in job: the management command, program or Celery task that it runs.

Users think of each target as a separate job, so failures are grouped by job and target.
"""

from typing import Any

from django.db.models import Case, F, Q, TextField, Value, When
from django.db.models.fields.json import KT
from django.db.models.functions import Cast, Coalesce, Concat, Left
from django.db.models.lookups import Exact, Regex

from distcron_app.database.text_matching import ExactText
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.commands.command_names import PREFIX, command_label
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK
from distcron_app.jobs.task_calls import JOB_PREFIX

TARGET_LENGTH = 255
# Shells, interpreters and wrappers run whatever their arguments name. The arguments may be secret,
# so the target includes the schedule's name instead, to tell their uses apart.
_LAUNCHERS = "/((ba|da|k|z)?sh|python|perl|php|ruby|node|java|env|flock|nice|timeout|sudo)[0-9.]*$"


def job_target(schedule_name: str = "schedule_name") -> Left:
    """Return an expression for the command, program or Celery task that a built-in job runs.

    The target of any other job is "". ``schedule_name`` is the field with the schedule's name: use
    the default in a query of runs, and ``"name"`` in a query of schedules.
    """
    text: Any = TextField()
    command, task, program = (
        Cast(KT(f"arguments__{path}"), text) for path in ("command", "task", "argv__0")
    )
    named = Concat(program, Value(" ("), F(schedule_name), Value(")"), output_field=text)
    target = Case(
        When(job=MANAGEMENT_COMMAND, then=command),
        When(job=CELERY_TASK, then=task),
        When(Q(job=SHELL_COMMAND) & Q(Regex(program, _LAUNCHERS)), then=named),
        When(job=SHELL_COMMAND, then=program),
        output_field=text,
    )
    return Left(Coalesce(target, Value(""), output_field=text), TARGET_LENGTH)


def job_name() -> Case:
    """Return an expression for the job's name, which is ``manage.py NAME`` for a command."""
    text: Any = TextField()
    command = Left(Cast(KT("arguments__command"), text), TARGET_LENGTH)
    return Case(
        When(
            job=MANAGEMENT_COMMAND,
            arguments__has_key="command",
            then=Concat(Value(PREFIX), command, output_field=text),
        ),
        default=Cast("job", text),
        output_field=text,
    )


def has_target(target: str) -> Exact:
    """Return the condition for the runs with exactly this target."""
    return Exact(ExactText(job_target()), ExactText(Value(target)))


def without_prefix(label: str) -> str:
    """Return the label of a job for display: for a task, its dotted path."""
    return label.removeprefix(JOB_PREFIX)


def job_label(job: str, target: str) -> str:
    """Return the name under which users know a job with this target.

    >>> job_label("distcron.management_command", "clearsessions"), job_label("shop.send", "")
    ('manage.py clearsessions', 'shop.send')
    """
    return command_label(target) if target and job == MANAGEMENT_COMMAND else target or job
