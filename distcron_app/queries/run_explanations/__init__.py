"""User-facing descriptions of runs, shared by the dashboard, CLI and API."""

from distcron_app.queries.run_explanations.backfills import (
    describe_backfill_exclusions,
    describe_backfill_pace,
)
from distcron_app.queries.run_explanations.maintenance import MaintenancePeriod
from distcron_app.queries.run_explanations.output import app_frames, escape_control_characters
from distcron_app.queries.run_explanations.states import (
    CoalescedRange,
    Explanation,
    describe_cancellation,
    describe_chain_parent,
    describe_trigger,
    explain_run,
    node_label,
    node_name,
    node_name_among,
)
from distcron_app.queries.run_explanations.tasks import task_call
from distcron_app.queries.run_explanations.upcoming import (
    UpcomingRun,
    describe_pause,
    describe_pause_policy,
    describe_unserved_queue,
    upcoming_runs,
)

__all__ = [
    "CoalescedRange",
    "Explanation",
    "MaintenancePeriod",
    "UpcomingRun",
    "app_frames",
    "describe_backfill_exclusions",
    "describe_backfill_pace",
    "describe_cancellation",
    "describe_chain_parent",
    "describe_pause",
    "describe_pause_policy",
    "describe_trigger",
    "describe_unserved_queue",
    "escape_control_characters",
    "explain_run",
    "node_label",
    "node_name",
    "node_name_among",
    "task_call",
    "upcoming_runs",
]
