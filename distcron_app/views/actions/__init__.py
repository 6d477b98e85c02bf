"""Confirmation pages for the actions in ``operations.actions``."""

from distcron_app.views.actions.alerts import SendTestAlert
from distcron_app.views.actions.backfills import BackfillSchedule, CancelBackfill
from distcron_app.views.actions.failures import EndSilence, SilenceGroup
from distcron_app.views.actions.jitter import AddJitter
from distcron_app.views.actions.locks import ReleaseLock
from distcron_app.views.actions.nodes import BeginMaintenance, DrainNode, EndMaintenance
from distcron_app.views.actions.reverts import RevertChange
from distcron_app.views.actions.runs import CancelRun, RetryRun
from distcron_app.views.actions.schedules import (
    DeleteSchedule,
    PauseSchedules,
    ResumeSchedules,
    RunSchedules,
)

__all__ = [
    "AddJitter",
    "BackfillSchedule",
    "BeginMaintenance",
    "CancelBackfill",
    "CancelRun",
    "DeleteSchedule",
    "DrainNode",
    "EndMaintenance",
    "EndSilence",
    "PauseSchedules",
    "ReleaseLock",
    "ResumeSchedules",
    "RetryRun",
    "RevertChange",
    "RunSchedules",
    "SendTestAlert",
    "SilenceGroup",
]
