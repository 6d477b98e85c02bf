"""Run state transitions. This package is the only writer of ``Run.state``.

    (new) ──► queued ──► claimed ──► running ──► succeeded, failed, cancelled
      │        │  ▲         │         │   │
      │        │  └─────────┴─────────┘   └────► lost ──► succeeded, failed, cancelled
      │        │   requeued, recovered, retried    (late outcome from its node)
      │        └──► skipped     overlap or pause at the end of the start jitter
      ├──► claimed
      └──► skipped

    queued, claimed ──► cancelled, failed     before the job has started
    failed, cancelled, lost ──► queued        by a manual retry
    lost ──► queued                           if its node reports a retry, or that it never began

Runs dispatched to Celery (``celery_dispatch``) stay claimed, without a node, until a worker starts
them. Chained runs (``chains``) are inserted in the transaction that finishes their parent. An open
run whose next transition the database rejects is failed (``rejected``).

Each transition is one conditional write. It checks the current state and, if a node owns the run,
the owner and fencing tokens. Losing a race is reported in the return value, not raised. On
PostgreSQL, an ordinary claim, a start and a finish take one statement per batch, and a slot's
finish shares that of its next start. Everything else uses the portable path, which locks rows in
key order, decides in Python and writes.

Two independent guards ensure one claim per occurrence: the schedule's ``next_run_at`` advances by
compare-and-set in the transaction that inserts the run, and (schedule, scheduled_at) is unique. The
first still holds after history is pruned, the second after an edit moves ``next_run_at`` back.
"""

from distcron_app.lifecycle.arrays import pk_in
from distcron_app.lifecycle.attempts.outcome import (
    FinishResult,
    finish,
    finish_and_start,
    finish_in_transaction,
    has_succeeded,
    prepare_connection,
)
from distcron_app.lifecycle.attempts.output import (
    record_lease_lost,
    record_timeout_exceeded,
    report_progress,
    store_checkpoints,
    store_live_output,
)
from distcron_app.lifecycle.attempts.starting import start
from distcron_app.lifecycle.backfills import (
    cancel_backfill,
    finish_backfills,
    prune_backfills,
    queue_backfill,
)
from distcron_app.lifecycle.cancel import request_cancel, stop_requests
from distcron_app.lifecycle.claims.claim import claim, first_per_scope
from distcron_app.lifecycle.claims.claim_loading import committed_claims
from distcron_app.lifecycle.claims.queued_claims import claim_queued
from distcron_app.lifecycle.history.partitions import (
    PARTITIONS_AHEAD,
    PERIODS,
    Partition,
    extend_partitions,
    join_partitions,
    partition_runs,
    partitions,
)
from distcron_app.lifecycle.history.pruning import PRUNE_BATCH, prune
from distcron_app.lifecycle.history.retention import PruneOptions, schedules_kept_forever
from distcron_app.lifecycle.manual_runs import queue_manual
from distcron_app.lifecycle.pauses import last_consecutive_failure
from distcron_app.lifecycle.repairs.recovery import (
    Recovered,
    adopt,
    can_recover,
    expire,
    recover,
    recover_owned,
    recover_untracked,
    release,
    release_scope,
    requeue_unstarted,
)
from distcron_app.lifecycle.types import (
    Claimed,
    ClaimedRun,
    Decision,
    Failure,
    Finished,
    ScheduleSnapshot,
    Skip,
    SkippedRun,
)
