"""The two kinds of work, schedules and tasks, and everything in which they differ.

A task is stored as a manual schedule and its calls as runs, so both kinds share the claim, retries
and recovery. Other code asks the workload what it allows and how it is worded. A query chooses one
with ``Schedule.objects.of()`` or ``Run.objects.of()``. On a node, each workload has its own
slots, so that no number of tasks can delay a schedule.
"""

import dataclasses
from collections.abc import Mapping
from typing import Literal

from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from distcron_app.conf import Config
from distcron_app.jobs import registry
from distcron_app.jobs.task_calls import is_task_job
from distcron_app.text.language import StrOrPromise

# What a user can do besides pausing, resuming, deleting, cancelling and retrying. "edit" includes
# whatever writes or copies the definition: duplicating, reverting, linking, import and export.
type Action = Literal["run", "backfill", "edit", "explain"]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True, eq=False, repr=False)
class Workload:
    # Also the name of the route of its list.
    name: Literal["schedules", "tasks"]
    actions: frozenset[Action]
    # Whether it can have a timetable, and so a time zone, a next run and missed runs.
    has_times: bool
    # Whether its runs are separate calls, each with its own arguments, instead of repeats of the
    # same work. One call's success then says nothing about another's failure.
    has_calls: bool
    # Whether RESERVED_SLOTS applies to its slots.
    reserves_slots: bool

    title: StrOrPromise
    time_label: StrOrPromise
    # When it runs, unless each row has its own timing.
    timing: StrOrPromise = ""
    # Why an action that is not in ``actions`` is refused.
    refusal: StrOrPromise = ""
    without_timetable: StrOrPromise
    already_paused: StrOrPromise
    not_paused: StrOrPromise
    while_paused: StrOrPromise
    retry_while_paused: StrOrPromise
    retry_effects: StrOrPromise
    defined_in_code: StrOrPromise
    # Takes "key" and "place".
    delete_in_code: StrOrPromise
    deletion_note: StrOrPromise = ""
    # Takes a number.
    changed: StrOrPromise
    # Replacements for an action's description and its message of success, which takes the name.
    wording: Mapping[str, tuple[StrOrPromise, StrOrPromise]] = dataclasses.field(
        default_factory=dict
    )

    def __repr__(self) -> str:
        return self.name.upper()

    @property
    def jobs(self) -> list[registry.Job]:
        """Return the jobs that this process has for the workload, sorted by name."""
        return [registry.get(name) for name in registry.names() if workload_of(name) is self]

    @property
    def is_used(self) -> bool:
        return self is SCHEDULES or registry.has_job(is_task_job)

    def workers(self, config: Config) -> int:
        """Return the most worker processes that a node starts for it."""
        return config.task_workers if self.has_calls else config.schedule_workers

    def allows(self, action: Action) -> bool:
        return action in self.actions


SCHEDULES = Workload(
    name="schedules",
    actions=frozenset({"run", "backfill", "edit", "explain"}),
    has_times=True,
    has_calls=False,
    reserves_slots=True,
    title=_("Schedules"),
    time_label=_("Scheduled time"),
    without_timetable=_("the schedule only runs manually or when triggered by another schedule"),
    already_paused=_("The schedule is already paused."),
    not_paused=_("The schedule is not paused, so there is nothing to resume."),
    while_paused=_("No scheduled runs start until the schedule is resumed."),
    retry_while_paused=_("The schedule is paused, but this run will still start."),
    retry_effects=_(
        "Each run gets one more attempt with its original arguments, even if its schedule is "
        "paused. The schedule's concurrency limit applies. Until the retries finish, new scheduled "
        "runs follow its overlap policy."
    ),
    defined_in_code=_("This schedule is defined in code. Remove it there, or pause it."),
    delete_in_code=_("schedule %(key)r: defined in code (%(place)s). Remove it there first."),
    changed=ngettext_lazy("%d schedule changed.", "%d schedules changed."),
)
TASKS = Workload(
    name="tasks",
    actions=frozenset(),
    has_times=False,
    has_calls=True,
    reserves_slots=False,
    title=_("Tasks"),
    time_label=_("Enqueued"),
    timing=_("When enqueued"),
    refusal=_("This is a task. Only enqueue() can start it, and its options are set in code."),
    without_timetable=_("a task only runs when it is enqueued"),
    already_paused=_("The task is already paused."),
    not_paused=_("The task is not paused."),
    while_paused=_("Waiting runs are held until the task is resumed."),
    retry_while_paused=_("The task is paused, but this call will still start."),
    retry_effects=_(
        "Each call gets one more attempt with its original arguments, even if its task is paused. "
        "The task's concurrency limit applies."
    ),
    defined_in_code=_("This task is defined in code. Remove it there, or pause it."),
    delete_in_code=_("task %(key)r: defined in code (%(place)s). Remove it there first."),
    deletion_note=_("Deleting a task cancels its waiting runs."),
    changed=ngettext_lazy("%d task changed.", "%d tasks changed."),
    wording={
        "pause": (
            _(
                "Waiting and new runs of the task are held, also between attempts. Running ones "
                "finish, and manual retries still start."
            ),
            _("Task %s was paused."),
        ),
        "resume": (_("The task’s waiting runs start again."), _("Task %s was resumed.")),
        "delete": (
            _("Waiting runs are cancelled and running ones finish. The run history is kept."),
            _("Task %s was deleted."),
        ),
    },
)
WORKLOADS = (SCHEDULES, TASKS)


def in_use() -> list[Workload]:
    """Return the workloads of this project, so that one without tasks makes no query for them."""
    return [workload for workload in WORKLOADS if workload.is_used]


def workload_of(job: str) -> Workload:
    """Return the workload of the job with this name."""
    return TASKS if is_task_job(job) else SCHEDULES


def has_left_code(job: str) -> bool:
    """Return whether the job is that of a task that the code no longer has."""
    return is_task_job(job) and not registry.task_source(job)


def workload_of_trigger(trigger: str) -> Workload:
    return TASKS if trigger == "task" else SCHEDULES
