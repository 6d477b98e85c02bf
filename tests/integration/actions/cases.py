"""Each action, and how to request it in each interface that offers it.

The requests concern the schedule "close", whose job has a permission of its own. Those with a
selection also concern "open", whose job has none.
"""

import dataclasses
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial

from distcron_app import schedules
from distcron_app.lifecycle import node_controls
from distcron_app.models import AuditEntry, FailureKey, Schedule
from distcron_app.operations import actions, silences
from distcron_app.operations.backfills import BackfillRequest, backfill
from distcron_app.operations.maintenance import begin_maintenance
from distcron_app.operations.pauses import pause
from distcron_app.operations.silences import silence_failure
from tests.factories import make_node, make_past_run

SETUP = {"actor": "setup", "via": "cli", "reason": "setup"}
LATER = "2090-01-01T00:00:00Z"
ERROR = "OSError in shop.send"
JOB_ERROR = {"job": "tests.call_api", "failure": ERROR}
JOB_QUERY = f"job=tests.call_api&failure={ERROR}"
PERIOD = {"first_at": "2025-06-01", "last_at": "2025-06-02"}
BACKFILL = PERIOD | {"overlap": "one_by_one", "repeat": "none"}

# As in docs/reference/permissions.md. Reading them from the actions would let a wrong one pass.
_ALLOWED_BY = {
    "run_schedule": (actions.RUN_NOW, actions.RETRY_RUN),
    "pause_schedule": (actions.PAUSE, actions.RESUME),
    "backfill_schedule": (actions.BACKFILL,),
    "cancel_run": (actions.CANCEL_RUN, actions.FORCE_STOP, actions.CANCEL_BACKFILL),
    "silence_failure": (
        *(actions.SILENCE, actions.END_SILENCE),
        *(actions.SILENCE_JOB, actions.END_JOB_SILENCE),
    ),
    "drain_node": (
        actions.DRAIN_NODE,
        actions.RESTART_NODE,
        actions.PAUSE_NODE,
        actions.RESUME_NODE,
    ),
    "add_schedule": (actions.DUPLICATE,),
    "change_schedule": (
        *(actions.MOVE_TO_ZONE, actions.REVERT, actions.REPLAN),
        *(actions.ADD_JITTER, actions.SEND_TEST_ALERT),
    ),
    "delete_schedule": (actions.DELETE,),
    "change_maintenance": (
        actions.BEGIN_MAINTENANCE,
        actions.END_MAINTENANCE,
        actions.CONFIRM_DATABASE,
    ),
    "force_release_lock": (actions.RELEASE_LOCK,),
    "delete_run": (actions.PRUNE, actions.PRUNE_ONE_OFFS, actions.CHANGE_PARTITIONS),
}
PERMISSIONS = {action: name for name, allowed in _ALLOWED_BY.items() for action in allowed}
# A selection for these actions needs view_run. For the others, it needs view_schedule.
ON_RUNS = {actions.RETRY_RUN, actions.CANCEL_RUN, actions.FORCE_STOP}
# Actions that take a schedule or its runs, but only stop or quieten a job.
WITHOUT_JOB_PERMISSION = {
    *(actions.PAUSE, actions.DELETE, actions.CANCEL_RUN, actions.CANCEL_BACKFILL),
    *(actions.SILENCE, actions.END_SILENCE, actions.SILENCE_JOB, actions.END_JOB_SILENCE),
    actions.FORCE_STOP,
    # These concern no job.
    *(actions.DRAIN_NODE, actions.BEGIN_MAINTENANCE, actions.END_MAINTENANCE),
    *(actions.PRUNE, actions.PRUNE_ONE_OFFS, actions.CHANGE_PARTITIONS),
    *(actions.SEND_TEST_ALERT, actions.RELEASE_LOCK, actions.RESTART_NODE),
    *(actions.PAUSE_NODE, actions.RESUME_NODE, actions.CONFIRM_DATABASE),
}
# Actions without a case, and the tests that cover them instead.
EXEMPT = {
    actions.CONFIRM_DATABASE: "scheduler/test_copies.py",
    actions.RESTART_NODE: "management/test_schedulerctl_restart.py",
    actions.PRUNE: "management/test_schedulerctl_prune.py",
    actions.PRUNE_ONE_OFFS: "management/test_schedulerctl_prune.py",
    actions.CHANGE_PARTITIONS: "management/test_schedulerctl_partitions.py",
    actions.SEND_TEST_ALERT: "operations/test_actions.py",
    actions.RELEASE_LOCK: "views/test_pages_locks.py",
}


@dataclasses.dataclass(frozen=True)
class Case:
    """``prepare`` gets each schedule and may return an object. The requests are format strings,
    with ``s`` for "close" and ``o`` for its object.

    ``differs`` has the released differences: by interface, the role that it treats as another.
    """

    name: str
    action: actions.Action
    verb: str
    requests: dict
    fields: dict = dataclasses.field(default_factory=dict)
    prepare: Callable = lambda schedule: None
    is_selection: bool = False
    differs: dict = dataclasses.field(default_factory=dict)


def case(name, action, verb, *, admin=None, dashboard=None, api=None, cli=None, python=None, **kw):
    requests = {"admin": admin, "dashboard": dashboard, "api": api, "cli": cli, "python": python}
    return Case(name, action, verb, {key: value for key, value in requests.items() if value}, **kw)


def selection(*args, differs=None, **kwargs):
    # A shell user can list everything, so the CLI needs no view permission.
    differs = {"cli": ("blind", "owner")} | (differs or {})
    return case(*args, is_selection=True, differs=differs, **kwargs)


def paused(schedule):
    pause([schedule], **SETUP)


def failed(schedule):
    return make_past_run(schedule, "failed", fingerprint=ERROR)


def queued(schedule):
    return make_past_run(schedule, "queued")


def hung(schedule):
    long_ago = datetime(2025, 1, 1, tzinfo=UTC)
    return make_past_run(schedule, "running", node=make_node(), cancel_requested_at=long_ago)


def backfilled(schedule):
    first, last = (datetime(2025, 6, day, tzinfo=UTC) for day in (1, 3))
    request = BackfillRequest(first_at=first, last_at=last)
    return backfill(schedule, request, **SETUP)


def silenced(schedule):
    silence_failure(schedule, ERROR, until=datetime.fromisoformat(LATER), **SETUP)
    return failed(schedule)


def job_silenced(schedule):
    error = FailureKey(schedule.job, "", ERROR)
    silences.silence_job_error(error, until=datetime.fromisoformat(LATER), **SETUP)
    return failed(schedule)


def edited(schedule):
    schedules.update(schedule.key, max_attempts=3)
    return AuditEntry.objects.filter(**audit_of(schedule)).latest("pk")


def audit_of(schedule):
    return {"object_type": "schedule", "object_id": str(schedule.pk)}


def planned_ahead(schedule):
    ahead = datetime.fromisoformat(LATER)
    Schedule.objects.filter(pk=schedule.pk).update(next_run_at=ahead, planned_from=ahead)


def next_start(schedule):
    return int(schedule.next_run_at.timestamp())


def pausable_node(schedule):
    return make_node(schedule.key, environment="")


def paused_node(schedule):
    return node_controls.begin(pausable_node(schedule), until=None, reason="setup", by="setup")


def in_maintenance(schedule):
    if schedule.key == "close":
        begin_maintenance(**SETUP)


CASES = [
    case(
        "run", actions.RUN_NOW, "run_now",
        admin="run/?ids={s.pk}",
        dashboard="schedules/{s.pk}/run/",
        api="POST schedules/close/run",
        cli="run close",
        python=partial(schedules.run_now, "close"),
    ),
    selection(
        "run all", actions.RUN_NOW, "run_now",
        admin="run/?all=1&tag=both",
        dashboard="schedules/chosen/run/?all=1&tag=both",
    ),
    case(
        "pause", actions.PAUSE, "pause",
        admin="pause/?ids={s.pk}",
        dashboard="schedules/{s.pk}/pause/",
        api="POST schedules/close/pause",
        cli="pause close",
        python=partial(schedules.pause, "close"),
    ),
    selection(
        "pause all", actions.PAUSE, "pause",
        admin="pause/?all=1&tag=both",
        dashboard="schedules/chosen/pause/?all=1&tag=both",
        api="POST bulk/pause?tag=both",
        cli="pause --all --tag both --yes",
    ),
    case(
        "resume", actions.RESUME, "resume", prepare=paused,
        admin="resume/?ids={s.pk}",
        dashboard="schedules/{s.pk}/resume/",
        api="POST schedules/close/resume",
        cli="resume close",
        python=partial(schedules.resume, "close"),
    ),
    selection(
        "resume all", actions.RESUME, "resume", prepare=paused,
        admin="resume/?all=1&tag=both",
        dashboard="schedules/chosen/resume/?all=1&tag=both",
        api="POST bulk/resume?tag=both",
        cli="resume --all --tag both --yes",
    ),
    case(
        "backfill", actions.BACKFILL, "backfill", fields=BACKFILL,
        admin="backfill/?ids={s.pk}",
        dashboard="schedules/{s.pk}/backfill/",
        api="POST schedules/close/backfill",
        cli="backfill close --from 2025-06-01 --to 2025-06-02 --yes",
    ),
    selection(
        "backfill all", actions.BACKFILL, "backfill", fields=BACKFILL,
        admin="backfill/?all=1&tag=both",
    ),
    case("duplicate", actions.DUPLICATE, "add", admin="duplicate/?ids={s.pk}"),
    selection("duplicate all", actions.DUPLICATE, "add", admin="duplicate/?all=1&tag=both"),
    case(
        "zone", actions.MOVE_TO_ZONE, "change", fields={"timezone": "Europe/Riga"},
        admin="zone/?ids={s.pk}",
        api="PATCH schedules/close",
        cli="edit close --timezone Europe/Riga",
        python=partial(schedules.update, "close", timezone="Europe/Riga"),
        # As documented, the edit subcommand does not check a job's permission.
        differs={"cli": ("operator", "owner")},
    ),
    selection(
        "zone all", actions.MOVE_TO_ZONE, "change", fields={"timezone": "Europe/Riga"},
        admin="zone/?all=1&tag=both",
        # As in every admin, the permission to change includes viewing.
        differs={"admin": ("blind", "owner")},
    ),
    selection(
        "jitter", actions.ADD_JITTER, "change", prepare=next_start, fields={"seconds": 300},
        dashboard="forecast/{o}/spread/",
    ),
    case(
        "delete", actions.DELETE, "delete",
        admin="delete/?ids={s.pk}",
        dashboard="schedules/{s.pk}/delete/",
        api="DELETE schedules/close",
        cli="delete close --yes",
        python=partial(schedules.delete, "close"),
    ),
    selection("delete all", actions.DELETE, "delete", admin="delete/?all=1&tag=both"),
    case(
        "revert", actions.REVERT, "change", prepare=edited,
        dashboard="schedules/{s.pk}/changes/{o.pk}/revert/",
    ),
    case("replan", actions.REPLAN, "change", prepare=planned_ahead, cli="replan close"),
    case(
        "retry", actions.RETRY_RUN, "run_again", prepare=failed,
        dashboard="runs/{o.pk}/again/",
        api="POST runs/{o.pk}/retry",
        cli="retry {o.pk}",
    ),
    selection(
        "retry all", actions.RETRY_RUN, "run_again", prepare=failed,
        dashboard="runs/matching/retry/?tag=both",
        api="POST bulk/retry?tag=both",
        cli="retry --all --tag both --yes",
    ),
    case(
        "cancel", actions.CANCEL_RUN, "cancel", prepare=queued,
        dashboard="runs/{o.pk}/cancel/",
        api="POST runs/{o.pk}/cancel",
        cli="cancel {o.pk}",
    ),
    selection(
        "cancel all", actions.CANCEL_RUN, "cancel", prepare=queued,
        dashboard="runs/matching/cancel/?tag=both",
        api="POST bulk/cancel?tag=both",
        cli="cancel --all --tag both --yes",
    ),
    case(
        "force stop", actions.FORCE_STOP, "force_stop", prepare=hung,
        dashboard="runs/{o.pk}/force-stop/",
        api="POST runs/{o.pk}/force-stop",
        cli="cancel {o.pk} --force",
    ),
    case(
        "cancel backfill", actions.CANCEL_BACKFILL, "cancel_backfill", prepare=backfilled,
        dashboard="backfills/{o.pk}/cancel/",
        api="POST backfills/{o.pk}/cancel",
        cli="backfills cancel {o.pk} --yes",
    ),
    case(
        "silence", actions.SILENCE, "silence", prepare=failed, fields={"until": LATER},
        dashboard=f"schedules/{{s.pk}}/failures/silence/?failure={ERROR}",
        cli=f"silence {{o.pk}} --until {LATER}",
    ),
    case(
        "end silence", actions.END_SILENCE, "end_silence", prepare=silenced,
        dashboard=f"schedules/{{s.pk}}/failures/end-silence/?failure={ERROR}",
        cli="end-silence {o.pk}",
    ),
    case(
        "silence job", actions.SILENCE_JOB, "silence", prepare=failed,
        fields={"until": LATER, **JOB_ERROR},
        dashboard=f"failures/silence/?{JOB_QUERY}",
        api="POST failures/silence",
        cli=f"silence {{o.pk}} --by-job --until {LATER}",
    ),
    case(
        "end job silence", actions.END_JOB_SILENCE, "end_silence", prepare=job_silenced,
        fields=JOB_ERROR,
        dashboard=f"failures/end-silence/?{JOB_QUERY}",
        api="POST failures/end-silence",
        cli="end-silence {o.pk} --by-job",
    ),
    case(
        "drain", actions.DRAIN_NODE, "drain_node", prepare=lambda schedule: make_node(schedule.key),
        dashboard="nodes/{o.pk}/drain/",
        cli="drain close --yes",
    ),
    case(
        "pause node", actions.PAUSE_NODE, "pause_node", prepare=pausable_node,
        dashboard="nodes/{o.pk}/pause/",
        api="POST nodes/close/pause",
        cli="pause-node close --yes",
    ),
    case(
        "resume node", actions.RESUME_NODE, "resume_node", prepare=paused_node,
        dashboard="nodes/pauses/{o.pk}/resume/",
        api="POST nodes/close/resume",
        cli="resume-node close",
    ),
    case(
        "begin maintenance", actions.BEGIN_MAINTENANCE, "maintenance_on",
        dashboard="maintenance/begin/",
        cli="maintenance on",
    ),
    case(
        "end maintenance", actions.END_MAINTENANCE, "maintenance_off", prepare=in_maintenance,
        dashboard="maintenance/end/",
        cli="maintenance off --force",
    ),
]  # fmt: skip
