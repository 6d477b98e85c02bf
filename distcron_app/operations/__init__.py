"""Operations on schedules, runs, nodes and locks.

An operation validates its input, writes the change and its audit entry in one transaction, and
wakes the nodes on commit. A repeated idempotency key has no further effect. Operations do not check
permissions; user interfaces call them through ``actions``, which does.
"""

from typing import TYPE_CHECKING

from distcron_app import lazy

if TYPE_CHECKING:
    from distcron_app.operations.actor import REASON_LENGTH
    from distcron_app.operations.backfills import (
        MAX_BACKFILL,
        MAX_CONCURRENT_RUNS,
        MAX_PER_MINUTE,
        BackfillCancellation,
        BackfillPlan,
        BackfillRequest,
        backfill,
        cancel_backfill,
        plan_backfill,
    )
    from distcron_app.operations.edits import (
        ZoneMove,
        delete_schedules,
        duplicate,
        links_text,
        move_to_zone,
        plan_zone_move,
    )
    from distcron_app.operations.jitter import spread, spreadable
    from distcron_app.operations.locks import LockRelease, earlier_release, release_lock
    from distcron_app.operations.maintenance import begin_maintenance, end_maintenance
    from distcron_app.operations.nodes import NodeDrain, drain_node
    from distcron_app.operations.partitions import change_partitions
    from distcron_app.operations.pauses import (
        StateChange,
        missed_while_paused,
        pause,
        plan_catch_up,
        resume,
    )
    from distcron_app.operations.permissions import (
        ADD_SCHEDULES,
        BACKFILL_SCHEDULE,
        CANCEL_RUN,
        DELETE_SCHEDULES,
        DRAIN_NODE,
        FORCE_RELEASE_LOCK,
        MANAGE_MAINTENANCE,
        MANAGE_SCHEDULES,
        PAUSE_SCHEDULE,
        PRUNE_RUNS,
        RUN_SCHEDULE,
        SILENCE_FAILURE,
        VIEW_DASHBOARD,
        VIEW_LOCK,
        VIEW_OUTPUT,
        job_permission,
        may_catch_up,
    )
    from distcron_app.operations.pruning import prune_history
    from distcron_app.operations.reverts import can_revert, plan_revert, revert_change
    from distcron_app.operations.runs import (
        Cancellation,
        RetryResult,
        cancel_run,
        retry_run,
        retry_runs,
        run_now,
    )
    from distcron_app.operations.silences import end_silence, silence_failure
    from distcron_app.operations.tokens import authenticate_token, create_token, revoke_token

__all__ = [
    "ADD_SCHEDULES",
    "BACKFILL_SCHEDULE",
    "CANCEL_RUN",
    "DELETE_SCHEDULES",
    "DRAIN_NODE",
    "FORCE_RELEASE_LOCK",
    "MANAGE_MAINTENANCE",
    "MANAGE_SCHEDULES",
    "MAX_BACKFILL",
    "MAX_CONCURRENT_RUNS",
    "MAX_PER_MINUTE",
    "PAUSE_SCHEDULE",
    "PRUNE_RUNS",
    "REASON_LENGTH",
    "RUN_SCHEDULE",
    "SILENCE_FAILURE",
    "VIEW_DASHBOARD",
    "VIEW_LOCK",
    "VIEW_OUTPUT",
    "BackfillCancellation",
    "BackfillPlan",
    "BackfillRequest",
    "Cancellation",
    "LockRelease",
    "NodeDrain",
    "RetryResult",
    "StateChange",
    "ZoneMove",
    "authenticate_token",
    "backfill",
    "begin_maintenance",
    "can_revert",
    "cancel_backfill",
    "cancel_run",
    "change_partitions",
    "create_token",
    "delete_schedules",
    "drain_node",
    "duplicate",
    "earlier_release",
    "end_maintenance",
    "end_silence",
    "job_permission",
    "links_text",
    "may_catch_up",
    "missed_while_paused",
    "move_to_zone",
    "pause",
    "plan_backfill",
    "plan_catch_up",
    "plan_revert",
    "plan_zone_move",
    "prune_history",
    "release_lock",
    "resume",
    "retry_run",
    "retry_runs",
    "revert_change",
    "revoke_token",
    "run_now",
    "silence_failure",
    "spread",
    "spreadable",
]

lazy.exports(
    __name__,
    {
        "actor": ["REASON_LENGTH"],
        "backfills": [
            "MAX_BACKFILL",
            "MAX_CONCURRENT_RUNS",
            "MAX_PER_MINUTE",
            "BackfillCancellation",
            "BackfillPlan",
            "BackfillRequest",
            "backfill",
            "cancel_backfill",
            "plan_backfill",
        ],
        "edits": [
            "ZoneMove",
            "delete_schedules",
            "duplicate",
            "links_text",
            "move_to_zone",
            "plan_zone_move",
        ],
        "silences": ["end_silence", "silence_failure"],
        "jitter": ["spread", "spreadable"],
        "locks": ["LockRelease", "earlier_release", "release_lock"],
        "maintenance": ["begin_maintenance", "end_maintenance"],
        "nodes": ["NodeDrain", "drain_node"],
        "partitions": ["change_partitions"],
        "pauses": ["StateChange", "missed_while_paused", "pause", "plan_catch_up", "resume"],
        "permissions": [
            "ADD_SCHEDULES",
            "BACKFILL_SCHEDULE",
            "CANCEL_RUN",
            "DELETE_SCHEDULES",
            "DRAIN_NODE",
            "FORCE_RELEASE_LOCK",
            "MANAGE_MAINTENANCE",
            "MANAGE_SCHEDULES",
            "PAUSE_SCHEDULE",
            "PRUNE_RUNS",
            "RUN_SCHEDULE",
            "SILENCE_FAILURE",
            "VIEW_DASHBOARD",
            "VIEW_LOCK",
            "VIEW_OUTPUT",
            "job_permission",
            "may_catch_up",
        ],
        "pruning": ["prune_history"],
        "reverts": ["can_revert", "plan_revert", "revert_change"],
        "runs": ["Cancellation", "RetryResult", "cancel_run", "retry_run", "retry_runs", "run_now"],
        "tokens": ["authenticate_token", "create_token", "revoke_token"],
    },
)
