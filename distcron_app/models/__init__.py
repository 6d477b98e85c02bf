"""The models of distcron, and who writes which of them.

* Users (admin, dashboard, CLI) write a schedule's EDITABLE_FIELDS, guarded by ``version`` so
  that two editors cannot overwrite each other. For a schedule defined in code, ``sync`` writes
  them, and users change only its state and its OVERRIDABLE_FIELDS.
* The scheduler writes a schedule's ``next_run_at``, ``fencing_token`` and ``runs_planned``, and
  its ``state`` and ``state_reason`` if it can no longer run. It pauses and resumes schedules
  like a user, under the name "distcron".
* Only ``lifecycle`` writes ``Run.state``, ``ChainStart``, ``Node``, ``NodeRestart``, ``Origin``,
  ``Deployment`` and ``RunTotal``. Only ``notifications`` writes ``Notification`` and ``Incident``.

Foreign keys of history rows have no database constraint, so deleting a schedule with a million runs
takes no longer than any other, and its history keeps the names it had.
"""

from distcron_app.models.audit import AuditEntry
from distcron_app.models.backfills import Backfill, BackfillProgress, BackfillQuerySet
from distcron_app.models.calendars import Calendar, CalendarEntry, default_timezone
from distcron_app.models.chains import ChainGraph, ChainLink, ChainStart
from distcron_app.models.dashboard import Dashboard
from distcron_app.models.deletions import DeletedSchedule
from distcron_app.models.incidents import Incident, ParallelIncident
from distcron_app.models.isolation import IsolatedSchedule
from distcron_app.models.maintenance import Maintenance
from distcron_app.models.node_controls import NodePause, NodeRestart
from distcron_app.models.nodes import Deployment, Node
from distcron_app.models.notifications import Notification, NotificationLook
from distcron_app.models.origins import Origin
from distcron_app.models.policies import POLICY_FIELDS, is_exclusive
from distcron_app.models.runs import Attempt, Run, RunDay, RunOutput, RunQuerySet, ended_attempt
from distcron_app.models.schedule_fields import (
    DEFINED_FIELDS,
    EDITABLE_FIELDS,
    OVERRIDABLE_FIELDS,
    TIMETABLE_FIELDS,
)
from distcron_app.models.schedule_queryset import ScheduleQuerySet
from distcron_app.models.schedules import Schedule
from distcron_app.models.scopes import ScopeLock, scope_bucket
from distcron_app.models.silences import FailureKey, FailureSilence, JobSilence
from distcron_app.models.timetables import timetable_of
from distcron_app.models.tokens import ApiToken, IdempotencyKey
from distcron_app.models.totals import LAG_BUCKETS, RunTotal, ScheduleCounts

__all__ = [
    "DEFINED_FIELDS",
    "EDITABLE_FIELDS",
    "LAG_BUCKETS",
    "OVERRIDABLE_FIELDS",
    "POLICY_FIELDS",
    "TIMETABLE_FIELDS",
    "ApiToken",
    "Attempt",
    "AuditEntry",
    "Backfill",
    "BackfillProgress",
    "BackfillQuerySet",
    "Calendar",
    "CalendarEntry",
    "ChainGraph",
    "ChainLink",
    "ChainStart",
    "Dashboard",
    "DeletedSchedule",
    "Deployment",
    "FailureKey",
    "FailureSilence",
    "IdempotencyKey",
    "Incident",
    "IsolatedSchedule",
    "JobSilence",
    "Maintenance",
    "Node",
    "NodePause",
    "NodeRestart",
    "Notification",
    "NotificationLook",
    "Origin",
    "ParallelIncident",
    "Run",
    "RunDay",
    "RunOutput",
    "RunQuerySet",
    "RunTotal",
    "Schedule",
    "ScheduleCounts",
    "ScheduleQuerySet",
    "ScopeLock",
    "default_timezone",
    "ended_attempt",
    "is_exclusive",
    "scope_bucket",
    "timetable_of",
]
