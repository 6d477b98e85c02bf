"""Claim due work: read it, select a batch, plan it, acquire its locks and write the claims.

Every step handles the whole batch: one read, one lock call per level and one transaction, whether
one schedule is due or a thousand. A node that loses a lock race sends no claim for that schedule.
"""

import dataclasses
import functools
import operator
import random
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from uuid import UUID

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.lifecycle import Claimed, ClaimedRun, Decision
from distcron_app.lifecycle.nodes import SINGLE_SHARD, Shard
from distcron_app.lifecycle.repairs.rejected import fail_queued
from distcron_app.locks.base import is_scope_lock
from distcron_app.models import Schedule
from distcron_app.scheduler.claiming import new_code
from distcron_app.scheduler.claiming.lock_gate import (
    BACKOFF_SECONDS,
    LockGate,
    RunMark,
    backoff_seconds,
)
from distcron_app.scheduler.claiming.planner import Planner
from distcron_app.scheduler.claiming.succession import Succession
from distcron_app.scheduler.claiming.turns import Turns
from distcron_app.scheduler.due.lanes import ALL_WORK, Lane
from distcron_app.scheduler.due.reader import (
    HEAD_START,
    READ_AHEAD,
    READ_AHEAD_BUSY,
    DueReader,
)
from distcron_app.scheduler.due.types import DueSchedule, QueuedRun
from distcron_app.scheduler.housekeeping.replanning import REJECTED, mark_invalid
from distcron_app.scheduler.liveness.leases import FindLevel, Grant, LeaseRegistry

# The wait before the next poll if this one met locked rows, or lost every lock race while many
# schedules were due. It is short, because other work is available right away.
BACKLOG_BACKOFF_SECONDS = 0.02
# If a run was already due when its schedule's active run began, it waits until that run is this old
# before the overlap policy applies. See _waits_for_predecessor().
OVERLAP_GRACE_SECONDS = 0.5
# The most batches of queued runs that one poll reads, since other nodes may take the first ones.
MAX_QUEUED_BATCHES = 3


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Tick:
    """The result of one poll for due schedules."""

    claimed: Claimed = dataclasses.field(default_factory=Claimed)
    # ``lost_races`` and ``invalid`` hold schedule keys.
    lost_races: tuple[str, ...] = ()
    invalid: tuple[str, ...] = ()
    lag_seconds: float = 0.0
    # The time until the next known scheduled time, at most one poll interval.
    wait_seconds: float = 0.0


class Dispatcher:
    """Claims due schedules and queued runs for one node.

    ``gate`` acquires the locks, and is shared by all dispatchers of a node's lanes. ``ended_runs``
    returns the ids of this node's runs whose job has ended and whose outcome is about to be
    written. Without the ``succession`` of the lane's slots, no successors are claimed.

    The methods that claim take ``active_here``, the ids of the runs that this node already has.
    They leave those ids to other nodes, so that this one never executes two attempts with one id at
    once.
    """

    def __init__(
        self,
        *,
        config: Config,
        clock: Clock,
        find_level: FindLevel,
        leases: LeaseRegistry,
        lane: Lane = ALL_WORK,
        gate: LockGate | None = None,
        ended_runs: Callable[[], Collection[int]] = tuple,
        succession: Succession | None = None,
    ) -> None:
        self._succession = succession or Succession(clock, slots=0)
        self._ended_runs = ended_runs
        self._config = config
        self._leases = leases
        self.gate = gate or LockGate(config, clock, find_level)
        self._reader = DueReader(config, clock, lane=lane)
        self._planner = Planner(config, self.gate.level)
        self._refused_calls = new_code.RefusedCalls(config, clock)
        self.turns = Turns()
        self._locked_schedules = self._reader.locked_schedules
        self._locked_runs = self._reader.locked_runs
        self._filled_capacity = False
        # The locks of claims whose COMMIT has not been confirmed, by owner token.
        self._unconfirmed: dict[str, Grant] = {}
        # The database's time at the last read. The placeholder is safe, because nothing is claimed
        # before the first read.
        self._database_time = datetime.min.replace(tzinfo=UTC)
        # Whether the last read found queued runs, even ones that wait for their time or a lock.
        self.has_queued = False
        # Whether the last poll had free slots and found no work, not even upcoming work.
        self.is_idle = False
        # The time until the next queued run is due, at most one poll interval.
        self.queued_wait_seconds = config.poll_seconds

    @property
    def is_due(self) -> bool:
        """Return True if a schedule is known to be due now, without a query."""
        return self._reader.has_preloaded_due

    @property
    def has_backlog_at_limit(self) -> bool:
        """Return True if the last poll found many runs that wait for active ones to end."""
        return self._reader.queue.is_at_limit

    @property
    def seconds_until_due(self) -> float:
        """Return the time until a schedule is known to become due, or infinity. No query."""
        return self._reader.preloaded_wait_seconds

    def may_have_work(self) -> bool:
        """Return False if a poll would find nothing in any lane. One cheap query."""
        return self._reader.may_have_work(without=self.gate.blocked_levels())

    def tick(
        self,
        node_id: UUID,
        capacity: int,
        *,
        reserved: int = 0,
        shard: Shard = SINGLE_SHARD,
        active_here: Collection[int] = (),
        select: Callable[[list[DueSchedule]], list[DueSchedule]] | None = None,
    ) -> Tick:
        """Claim up to ``capacity`` runs of due schedules, highest priority first.

        Up to ``reserved`` more are claimed if they have the reserved priority. A node without
        capacity handles only the schedules that it is running, because no other node decides
        their overlaps. Each node starts with its own shard, so lock races are
        rare. After a DatabaseError, call ``reconcile_claims`` to learn what was committed.
        ``select`` narrows down the due schedules.
        """
        if capacity + reserved <= 0 and self.is_due:
            # No slot is free, and schedules that were read in advance are already due. They only
            # need a slot, so skip the query.
            return Tick(wait_seconds=HEAD_START.total_seconds())
        preloaded = self._reader.take_preloaded() if capacity > 0 else []
        rows = preloaded or self._read_due(capacity, reserved, shard)
        self.is_idle = capacity > 0 and not (rows or self.has_queued)
        if not rows:
            return Tick(
                wait_seconds=min(self._config.poll_seconds, self._locked_schedules.wait_seconds)
            )
        self._database_time = rows[0].now
        due, wait = self._due_and_wait(rows)
        if select:
            due = select(due)
        selected = self._select_due(due, capacity, reserved, shard)
        self._filled_capacity = len(selected) >= capacity
        if preloaded:
            selected_ids = {row.pk for row in selected}
            self._reader.keep_preloaded([row for row in rows if row.pk not in selected_ids])
        if not selected:
            return Tick(wait_seconds=min(wait, BACKOFF_SECONDS) if due else wait)
        # After preloaded rows, poll again at once: other schedules may have become due since.
        return self._dispatch(
            selected, node_id, active_here, due_count=len(due), wait=0.0 if preloaded else wait
        )

    def claim_queued(
        self,
        node_id: UUID,
        capacity: int,
        *,
        reserved: int = 0,
        shard: Shard = SINGLE_SHARD,
        active_here: Collection[int] = (),
    ) -> Claimed:
        """Claim the queued runs (manual, requeued, recovered or backfill) that are due.

        ``capacity`` and ``reserved`` are as in ``tick``. All nodes read the same runs, so a node
        that gets none of the first batch tries the next one. Even without capacity, it decides
        the overlaps of its active runs with those whose start jitter has ended.
        """
        blocked_levels = self.gate.blocked_levels()
        self._succession.plan((), ())
        self._locked_runs.refresh()
        self._reader.refused_calls = self._refused_calls.shapes(node_id)
        batches = min(shard.nodes, MAX_QUEUED_BATCHES)
        wanted = capacity * batches
        rows = self._reader.queued(wanted, reserved, without=blocked_levels)
        backfill_rows = self._reader.backfill_runs(wanted, reserved, without=blocked_levels)
        # Backfill runs come last, so that the regular runs of the same schedule go first.
        rows += backfill_rows
        if capacity <= 0:
            rows += self._reader.queued_when_full(
                self._leases.schedules(), scopes=self._holds_scopes, without=blocked_levels
            )
        self.has_queued = bool(rows) or self.has_backlog_at_limit
        if rows:
            self._database_time = rows[0].now
        waits = [(row.due_at - row.now).total_seconds() for row in rows if row.due_at > row.now]
        waits.append(self._locked_runs.wait_seconds)
        if capacity > 0:
            waits.append(self._reader.queue.wait_seconds)
        self.queued_wait_seconds = min(self._config.poll_seconds, *waits)
        due = [row for row in rows if row.due_at <= row.now and row.pk not in active_here]
        if refused := new_code.refused_runs(due, node_id, self._config):
            self.defer_runs(refused, new_code.RECHECK_SECONDS)
            due = [row for row in due if row.pk not in refused]
        overlapping = dict.fromkeys(self._select_overlapping(due), "")
        claimed = self._write_runs(overlapping, node_id) if overlapping else Claimed()
        if capacity + reserved <= 0:
            return claimed
        backfills = {row.pk for row in backfill_rows}
        held = self._leases.names()
        ordered = self.turns.order(due, backfills=backfills)
        free = [row for row in ordered if row.lock_name not in held]
        for _batch in range(batches):
            if claimed.runs or not (selected := self._select_queued(free, capacity, reserved)):
                break
            # If the batch takes all capacity, slots are scarce rather than places.
            counts = self._succession.wanted(selected if len(selected) < capacity else ())
            selected, successors = self._reader.queue.with_successors(selected, counts, active_here)
            self._succession.plan(selected, successors)
            claimed = _merge([claimed, self._claim_runs([*selected, *successors], node_id)])
            free = _after_trying(free, selected)
        started = {run.run_id for run in claimed.runs} - self._succession.planned.keys()
        self.turns.record(due, started, is_full=len(started) >= capacity)
        # Poll again at once if the batch left runs out, or if a backfill's next run may start
        # concurrently.
        is_cut_off = free or (self._reader.queue.has_backlog and len(started) > 1)
        if started and (is_cut_off or started & backfills):
            self.queued_wait_seconds = 0.0
        return claimed

    def defer_runs(self, run_ids: Iterable[int], seconds: float) -> None:
        """Do not claim these queued runs for ``seconds``."""
        self._locked_runs.writes.defer(run_ids, seconds)

    def reconcile_claims(
        self, node_id: UUID, *, active_here: Collection[int] = ()
    ) -> list[ClaimedRun]:
        """Return the unconfirmed claims that were committed, and release the locks of the rest."""
        if not self._unconfirmed:
            return []
        runs = lifecycle.committed_claims(list(self._unconfirmed), node_id)
        return list(self._confirm([Claimed(runs=tuple(runs))], node_id, active_here).runs)

    @property
    def _holds_scopes(self) -> bool:
        return any(map(is_scope_lock, self._leases.names()))

    def _read_due(self, capacity: int, reserved: int, shard: Shard) -> list[DueSchedule]:
        blocked_levels = self.gate.blocked_levels()
        self._locked_schedules.refresh()
        if capacity > 0:
            return self._reader.schedules(
                capacity,
                reserved,
                ahead=READ_AHEAD_BUSY if self._filled_capacity else READ_AHEAD,
                without=blocked_levels,
                shard=shard,
                at=self._database_time,
            )
        return self._reader.schedules_when_full(
            self._leases.schedules(),
            scopes=self._holds_scopes,
            urgent=reserved > 0,
            without=blocked_levels,
        )

    def _due_and_wait(self, rows: Sequence[DueSchedule]) -> tuple[list[DueSchedule], float]:
        """Return the schedules that are due now, and the seconds until the next poll.

        A schedule is left out if its lock is about to be released by a job that has ended here.
        """
        now = rows[0].now
        due = [row for row in rows if row.next_run_at <= now]
        upcoming = [row.next_run_at for row in rows if row.next_run_at > now]
        wait = self._reader.seconds_until(min(upcoming)) if upcoming else self._config.poll_seconds
        wait = min(wait, self._locked_schedules.wait_seconds)
        if finishing := self._finishing(due):
            return [row for row in due if row.lock_name not in finishing], 0.0
        return due, wait

    def _finishing(self, due: Sequence[DueSchedule | QueuedRun]) -> set[str]:
        """Return the locks of due work that are held by jobs which have already ended.

        Such a lock does not count as an overlap, because it is about to be released.
        """
        held = self._leases.names().keys() & (row.lock_name for row in due)
        return held and held & self._leases.names_of(self._ended_runs())

    def _select_due(
        self, due: Sequence[DueSchedule], capacity: int, reserved: int, shard: Shard
    ) -> list[DueSchedule]:
        held, blocked = self._leases.names(), self._locked_schedules.writes.waiting()
        delays = self._leases.start_delays() if self._config.trigger_interval_seconds else {}
        free: list[DueSchedule] = []
        overlapping: list[DueSchedule] = []
        for row in due:
            if row.pk in blocked:
                continue
            if row.lock_name in held:
                delay = delays.get(row.lock_name, 0.0)
                if not _waits_for_predecessor(
                    row.next_run_at, row.now, held[row.lock_name], delay, self._config
                ):
                    overlapping.append(row)
            elif not self.gate.is_backing_off(row):
                free.append(row)
        if len(free) > min(capacity, self._config.slots):
            free = self._prefer_own_shard(free, shard)
            random.shuffle(free)
        if not reserved:
            return overlapping + _highest_priority(free, capacity)
        urgent = _highest_priority(filter(self._is_urgent, free), capacity + reserved)
        room = min(capacity, capacity + reserved - len(urgent))
        others = _highest_priority((row for row in free if not self._is_urgent(row)), room)
        return overlapping + urgent + others

    def _prefer_own_shard(self, rows: list[DueSchedule], shard: Shard) -> list[DueSchedule]:
        """Return the due schedules in this node's shard, so that nodes rarely race for a lock.

        Schedules above the lowest priority are included from any shard. If that gives none, return
        all rows if they fit the node's slots, or else those that have been due for longer than
        ``HEAD_START``.
        """
        index, lowest = shard.part(self._database_time), min(row.priority for row in rows)
        own = [row for row in rows if row.pk % shard.nodes == index or row.priority > lowest]
        if own or len(rows) <= self._config.slots:
            return own or rows
        return [row for row in rows if row.now - row.next_run_at > HEAD_START]

    def _select_overlapping(self, due: Sequence[QueuedRun]) -> list[QueuedRun]:
        """Return the queued runs whose start jitter ended while this node held their lock.

        The overlap policy has to be applied to them. Only the first run of each lock is returned.
        """
        pending = [row for row in due if row.is_jitter_pending]
        held = self._leases.names() if pending else {}
        pending = [row for row in pending if row.lock_name in held]
        if not pending:
            return []
        finishing, delays = self._finishing(pending), self._leases.start_delays()
        selected = [
            row
            for name, row in {row.lock_name: row for row in reversed(pending)}.items()
            if name not in finishing
            and not _waits_for_predecessor(
                row.due_at, row.now, held[name], delays.get(name, 0.0), self._config
            )
        ]
        if len(selected) < len(pending):
            wait = BACKLOG_BACKOFF_SECONDS if selected or finishing else BACKOFF_SECONDS
            self.queued_wait_seconds = min(self.queued_wait_seconds, wait)
        return selected

    def _select_queued(
        self, free: Sequence[QueuedRun], capacity: int, reserved: int
    ) -> list[QueuedRun]:
        urgent = [row for row in free if self._is_urgent(row)][: capacity + reserved]
        others = [row for row in free if not self._is_urgent(row)]
        return urgent + others[: min(capacity, capacity + reserved - len(urgent))]

    def _is_urgent(self, row: DueSchedule | QueuedRun) -> bool:
        """Return True if the row may use the reserved slots."""
        return row.priority >= self._config.reserved_priority

    def _dispatch(
        self,
        selected: Sequence[DueSchedule],
        node_id: UUID,
        active_here: Collection[int],
        *,
        due_count: int,
        wait: float,
    ) -> Tick:
        unknown = self._planner.for_other_nodes(selected)
        if unknown and self._reader.skip_unknown_jobs():
            wait = 0.0
        if refused := new_code.refused_schedules(selected, node_id, self._config):
            self._locked_schedules.writes.defer(refused, new_code.RECHECK_SECONDS)
            unknown, wait = unknown | refused, 0.0
        rows = {row.pk: row for row in selected if row.pk not in unknown}
        decisions, errors = self._planner.decide(list(rows.values()))
        invalid = self._mark_invalid(rows, errors)
        claimed, lost_races, rejected, met_locks = self._claim_schedules(
            decisions, rows, node_id, active_here
        )
        may_have_more = due_count > len(rows) or any(decision.run_at for decision in decisions)
        if may_have_more and (claimed.runs or claimed.skipped):
            wait = 0.0
        elif met_locks:
            wait = min(wait, BACKLOG_BACKOFF_SECONDS)
        elif lost_races and not claimed.runs:
            # Back off until the nodes that won the locks have advanced these schedules.
            wait = min(
                wait, BACKLOG_BACKOFF_SECONDS if self._reader.has_backlog else BACKOFF_SECONDS
            )
        oldest = min([run.scheduled_at for run in claimed.runs], default=self._database_time)
        return Tick(
            claimed=claimed,
            lost_races=lost_races,
            invalid=invalid + rejected,
            lag_seconds=(self._database_time - oldest).total_seconds(),
            wait_seconds=wait,
        )

    def _mark_invalid(
        self, rows: Mapping[int, DueSchedule], reasons: Mapping[int, str]
    ) -> tuple[str, ...]:
        """Mark schedules as invalid unless they changed after the read; return the marked keys."""

        def mark(row: DueSchedule) -> bool:
            unchanged = Schedule.objects.filter(
                pk=row.pk, version=row.cached.version, next_run_at=row.next_run_at
            )
            write = functools.partial(mark_invalid, unchanged, reasons[row.pk])
            return self._locked_schedules.writes.call(row.pk, write, False)

        return tuple(rows[pk].key for pk in reasons if mark(rows[pk]))

    def _claim_schedules(
        self,
        decisions: Sequence[Decision],
        rows: Mapping[int, DueSchedule],
        node_id: UUID,
        active_here: Collection[int],
    ) -> tuple[Claimed, tuple[str, ...], tuple[str, ...], bool]:
        """Acquire the locks for the planner's decisions, and write the claims.

        Return the claims, the keys of the schedules whose lock race was lost, the keys of those
        that became invalid, and whether rows that another transaction has locked were left out.
        """
        gate, held = self.gate, self._leases.names()
        requests = [
            gate.request_for_schedule(rows[decision.schedule_id], decision.owner_token)
            for decision in decisions
        ]
        acquired = self._acquire(
            [
                (request, decision.seen_next_run_at)
                for decision, request in zip(decisions, requests, strict=True)
                if request.name not in held
            ]
        )
        admitted: list[Decision] = []
        lost_races: list[str] = []
        for decision, request in zip(decisions, requests, strict=True):
            row, grant = rows[decision.schedule_id], acquired.get(request.owner_token)
            if grant is None and not gate.may_bypass(request, row.late_seconds):
                if request.name not in held and not gate.refused.is_finishing(request):
                    if gate.back_off(row) and request.level.name not in gate.unavailable:
                        lost_races.append(row.key)
                    continue
                # The lock is held by a run on this node, or on a retired or paused node that no
                # longer polls. This node must therefore apply the overlap policy, without having
                # the lock. At a strict level, no run may start without its lock, so the decision
                # then applies only if a run is still active.
                decision = decision._replace(only_if_active=request.level.is_strict)
            admitted.append(decision)
            self._unconfirmed[request.owner_token] = grant or request
        parts: list[Claimed] = []
        rejected: dict[int, str] = {}
        self._locked_schedules.writes.write(
            admitted,
            lambda batch: parts.append(lifecycle.claim(batch, node_id)),
            key=operator.attrgetter("schedule_id"),
            settle=lambda decision, cause: rejected.update(
                {decision.schedule_id: REJECTED % cause}
            ),
        )
        # Mark the rejected schedules as invalid before _confirm(). If marking fails, the claims are
        # then still unconfirmed, and reconcile_claims() finds them.
        invalid = self._mark_invalid(rows, rejected)
        met_locks = self._locked_schedules.examine(_unclaimed(admitted, rows, parts))
        if met_locks:
            self._reader.keep_preloaded([])
        claimed = self._confirm(parts, node_id, active_here)
        return claimed, tuple(lost_races), invalid, met_locks

    def _claim_runs(self, rows: Sequence[QueuedRun], node_id: UUID) -> Claimed:
        requests = {row: request for row in rows if (request := self.gate.request_for_run(row))}
        first = {request.name: request for request in reversed(requests.values())}
        wanted = []
        for row, request in requests.items():
            if row.is_exclusive and row.pk in self._succession.planned:
                requests[row] = first[request.name]  # A successor inherits the lock with the place.
            elif request.name:
                wanted.append((request, row.pk))
        acquired = self._acquire(wanted)
        tokens: dict[QueuedRun, str] = {}
        # The scopes (concurrency keys, or else schedules) in which a run did not get its lock.
        # Their later runs are not claimed either, because they would overtake that run.
        refused: set[tuple[int, str]] = set()
        for row, request in requests.items():
            grant = acquired.get(request.owner_token)
            if grant or self.gate.may_bypass(request, (row.now - row.due_at).total_seconds()):
                self._unconfirmed[request.owner_token] = grant or request
                if row.scope not in refused:
                    tokens[row] = request.owner_token
            elif row.active_limit is not None or row.takes_turns:
                if row.is_jitter_pending and self.gate.refused.is_finishing(request):
                    tokens[row] = ""
                refused.add(row.scope)
        if not any(tokens.values()):
            # Retry soon: the lock holders are about to release the locks or to start these runs.
            self.queued_wait_seconds = min(self.queued_wait_seconds, backoff_seconds())
        return self._write_runs(tokens, node_id)

    def _write_runs(self, tokens: Mapping[QueuedRun, str], node_id: UUID) -> Claimed:
        """Claim queued runs. ``tokens`` maps each one to its new owner token.

        An empty token means that the node has no lock or slot for the run. That run is not claimed,
        but its overlap policy is applied if another run blocks it.
        """
        unlocked = {row.pk for row, token in tokens.items() if not token}
        successors = self._succession.planned
        parts: list[Claimed] = []
        self._locked_runs.writes.write(
            [(row.pk, token) for row, token in tokens.items()],
            lambda batch: parts.append(
                lifecycle.claim_queued(
                    dict(batch), node_id, only_if_active=unlocked, successors=successors
                )
            ),
            key=operator.itemgetter(0),
            settle=lambda item, cause: fail_queued(item[0], cause),
        )
        claimed = {run.run_id for part in parts for run in part.runs}
        if self._locked_runs.examine(
            {row.pk: row.concurrency_key for row in tokens if row.pk not in claimed}
        ):
            self.queued_wait_seconds = min(self.queued_wait_seconds, BACKLOG_BACKOFF_SECONDS)
        return self._confirm(parts, node_id)

    def _acquire(self, wanted: Sequence[tuple[Grant, RunMark]]) -> dict[str, Grant]:
        """Acquire locks, each given with its run; return them by owner token."""
        acquired = self.gate.acquire(request for request, _due_at in wanted)
        if len(acquired) < len(wanted):
            # Record the acquired locks first, so that they are released if the query below fails.
            self._unconfirmed |= acquired
            self.gate.record_refusals(
                each for each in wanted if each[0].owner_token not in acquired
            )
        return acquired

    def _confirm(
        self, parts: Sequence[Claimed], node_id: UUID, active_here: Collection[int] = ()
    ) -> Claimed:
        """Register the locks of the committed claims and release all others; return the claims."""
        claimed = _merge(parts)
        self._succession.count_places({run.run_id for run in claimed.runs}, node_id)
        refused = self._refused_calls.among(claimed.runs, node_id, self._database_time)
        # After ``manage.py flush`` or a database restore, a new run can get the id of one that is
        # still executing here. Requeue the new run, or the old job's outcome would be stored as its
        # own.
        reused = {run.run_id for run in claimed.runs if run.run_id in active_here}
        if refused:
            self.queued_wait_seconds = 0.0
        for run_ids, cause in ((refused, new_code.REFUSED), (reused, "")):
            if unwanted := [run for run in claimed.runs if run.run_id in run_ids]:
                lifecycle.requeue_unstarted(unwanted, cause=str(cause))
        returned = refused | reused
        runs = tuple(run for run in claimed.runs if run.run_id not in returned)
        grants, self._unconfirmed = self._unconfirmed, {}
        self._leases.hold(
            [(run.run_id, run.schedule.schedule_id, grants[run.owner_token]) for run in runs],
            since=self._database_time,
            due_at={run.run_id: run.due_at for run in runs},
        )
        used = {run.owner_token for run in runs}
        self._leases.release(grant for token, grant in grants.items() if token not in used)
        return dataclasses.replace(claimed, runs=runs)


def _waits_for_predecessor(
    due_at: datetime, now: datetime, running_since: datetime, delay_seconds: float, config: Config
) -> bool:
    """Return True if a run should wait for the active run instead of overlapping it.

    A run waits if it was already due when the active run began a moment ago. That is a backlog:
    after a stall, the runs of a short job execute sequentially. Once the active run has taken
    longer, it does count as an overlap, or a slow job would never catch up.

    With an external trigger, runs get the trigger's interval to catch up. A later run also waits
    for as long as the trigger delayed the active run, so that the delay alone causes no overlap.
    """
    if (now - due_at).total_seconds() < min(delay_seconds, config.trigger_interval_seconds):
        return True
    active_seconds = (now - running_since).total_seconds()
    limit = OVERLAP_GRACE_SECONDS + config.trigger_interval_seconds
    return due_at <= running_since and active_seconds <= limit


def _after_trying(rows: Sequence[QueuedRun], tried: Sequence[QueuedRun]) -> list[QueuedRun]:
    """Return the queued runs that are still worth trying after the batch ``tried``.

    If a tried run has a concurrency limit or must keep its order, the other runs of its concurrency
    key or schedule are left out too, so that they do not overtake it.
    """
    ids = {row.pk for row in tried}
    scopes = {row.scope for row in tried if row.active_limit is not None or row.takes_turns}
    return [row for row in rows if row.pk not in ids and row.scope not in scopes]


def _highest_priority(rows: Iterable[DueSchedule], count: int) -> list[DueSchedule]:
    return sorted(rows, key=lambda row: -row.priority)[: max(0, count)]


def _unclaimed(
    decisions: Sequence[Decision], rows: Mapping[int, DueSchedule], parts: Sequence[Claimed]
) -> dict[int, str]:
    """Return the schedules that the claim neither ran nor skipped, as id to concurrency key."""
    if sum(len(part.runs) for part in parts) == len(decisions):
        return {}
    claimed = {run.schedule.schedule_id for part in parts for run in part.runs}
    skipped = {run.schedule_key for part in parts for run in part.skipped}
    return {
        each.schedule_id: each.concurrency_key
        for each in decisions
        if each.schedule_id not in claimed and rows[each.schedule_id].key not in skipped
    }


def _merge(parts: Sequence[Claimed]) -> Claimed:
    return Claimed(
        runs=tuple(run for part in parts for run in part.runs),
        skipped=tuple(run for part in parts for run in part.skipped),
        also_skipped=sum(part.also_skipped for part in parts),
    )
