"""The manual's rules for runs: which must execute, which must not, and what their jobs see.

The model does not predict the order of unrelated runs. It follows the attempts that jobs report,
and checks that none is missing once the node is idle. It assumes one thing that the manual leaves
open: a node starts queued runs, oldest first, before it decides on new scheduled times.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Any

from tests.integration.scenarios.alerts import Alerts
from tests.integration.scenarios.values import (
    BACKOFF,
    DAY,
    DEADLINE,
    ENVIRONMENTS,
    JITTER,
    START,
    Run,
    Schedule,
    expect,
    show,
)

MISFIRE_GRACE = timedelta(seconds=30)
MAX_RECOVERIES = 1
_TICK = timedelta(microseconds=1)
_QUEUE_LIMITS = {"skip": 0, "queue_one": 1, "queue_all": 100}


class Model:
    def __init__(self) -> None:
        self.now = START
        self.schedules: list[Schedule] = []
        self.runs: list[Run] = []
        # The pairs of an origin and an event that have occurred.
        self.covered: set[tuple[str, str]] = set()
        self.environment = ENVIRONMENTS[0]
        self.alerts = {name: Alerts(name, self._cover) for name in ENVIRONMENTS}

    # What users do. Each returns True if the product must refuse it.

    def create(self, schedule: Schedule) -> None:
        self.schedules.append(schedule)

    def link(self, schedule: Schedule, event: str, follower: Schedule) -> None:
        schedule.links.append((event, follower))
        follower.parent = schedule

    def run_now(self, schedule: Schedule, arguments: dict | None, behind: bool) -> bool:
        return self._request(schedule, "manual", self.now, arguments, behind)

    def run_at(self, schedule: Schedule, at: datetime, behind: bool) -> bool:
        return self._request(schedule, "run --at", at, None, behind)

    def backfill(self, schedule: Schedule, first: datetime, last: datetime) -> None:
        for at in schedule.times(first - _TICK, last):
            _bind(self._add(schedule, "backfill", at), self.environment)

    def retry(self, run: Run) -> bool:
        schedule = run.schedule
        if self._active(schedule) and _overlap(schedule) != "allow":
            return True
        run.state, run.due_at, run.first_started_at = "queued", self.now, None
        run.is_asked_to_stop = False
        _bind(run, self.environment)
        for alerts in self.alerts.values():
            alerts.retried(run)
        self._cover("manual retry", [run])
        return False

    def cancel(self, run: Run) -> None:
        """Ask a running job to stop. The jobs of scenarios ignore that."""
        run.is_asked_to_stop = True
        self._cover("cancellation", [run])

    def pause(self, schedule: Schedule) -> None:
        schedule.is_paused = True
        self._cover("pause", self.open_runs(schedule))

    def resume(self, schedule: Schedule, missed: str) -> None:
        schedule.is_paused = False
        times = self.due_times(schedule)
        if missed == "misfire" or not times:
            return
        schedule.decided_until = self.now
        if missed == "from_now":
            self._drop(schedule, times[0])
        else:
            self.backfill(schedule, times[-1 if missed == "latest" else 0], times[-1])

    def edit(self, schedule: Schedule, options: dict[str, Any]) -> None:
        self._cover("edit", self.open_runs(schedule))
        schedule.options |= options
        for alerts in self.alerts.values():
            alerts.edited(schedule)
        if not schedule.runs_in(self.environment):
            self._cover("environment", self.open_runs(schedule))

    def reschedule(self, schedule: Schedule, when: timedelta | datetime) -> None:
        self._cover("edit", self.open_runs(schedule))
        due = self.due_times(schedule)
        if due and schedule.is_one_off and schedule.is_paused:
            self._drop(schedule, due[0])
        schedule.when = when
        is_unaffected = due and schedule.times(due[0] - _TICK, self.now) == due
        schedule.decided_until = due[0] - _TICK if is_unaffected else self.now

    def delete(self, schedule: Schedule) -> None:
        schedule.is_deleted, schedule.links = True, []
        for run in self.open_runs(schedule):
            self._cover("deletion during the run" if run.state == "running" else "deletion", [run])
            if run.state == "queued":
                run.state = "cancelled"

    def apply_again(self) -> None:
        """Applying the same entries changes nothing, even if a one-off has expired since."""

    def prune(self) -> None:
        for run in self.runs:
            if run.state == "succeeded" and run.finished_at < self.now - DAY:
                run.may_be_pruned = True
                self._cover("pruning", [run])
        for schedule in self.schedules:
            if schedule.is_one_off and schedule.when < self.now - DAY:
                is_finished = not self.open_runs(schedule) and not self.due_times(schedule)
                schedule.may_have_expired |= is_finished

    def silence(self, run: Run, by_job: bool, until: datetime) -> None:
        for alerts in self.alerts.values():
            alerts.silence(run, by_job, until)
        self._cover("silence", [run])

    def enter(self, environment: str) -> None:
        """The following steps are those of this environment's users and nodes."""
        self.environment = environment
        self._cover("environment", self.open_runs())

    # What happens in a node.

    def stay_down_until(self, at: datetime) -> None:
        if at - self.now > DAY:
            unreported = self.alerts[self.environment].unreported_runs()
            self._cover("long break", [*self.open_runs(), *unreported])

    def start_node(self) -> None:
        """Recover the run that the last node was executing, and end those that are too late."""
        for run in self.open_runs():
            if run.state != "running":
                continue
            self._cover("recovery", [run])
            run.was_interrupted = True
            may_repeat = run.delivery == "at_least_once" and run.is_wanted
            if may_repeat and run.recoveries < MAX_RECOVERIES:
                run.state, run.recoveries = "queued", run.recoveries + 1
            else:
                run.error = "node_died"
                self._end(run, "lost", "node_died")
        for run in self.open_runs():
            if self._starts_here(run) and self._has_expired(run):
                self._skip(run, "expired")

    def identify(self, seen: dict[str, Any]) -> Run:
        """Return the run that a job was called for, and check everything that the job saw."""
        schedule = next(each for each in self.schedules if each.key == seen["schedule_key"])
        run = self._best_match(schedule, seen)
        self._apply_delayed_policies(schedule.root, run)
        run = self._best_match(schedule, seen)
        if run is None:
            self._decide(schedule.root)
            run = self._best_match(schedule, seen)
        expect(run, f"No run of {schedule} may start now, but its job saw {show(seen)}.")
        for name, value in self._context(run).items():
            expect(
                seen[name] == value,
                f"Attempt {run.attempt + 1} of {run} saw {name} = {show(seen[name])}, "
                f"expected {show(value)}.",
            )
        self._check_identifiers(run, seen)
        self._check_last_success(run, seen["last_success_at"])
        return run

    def begin(self, run: Run) -> None:
        run.state, run.attempt, run.waits_for = "running", run.attempt + 1, ""
        run.first_started_at = run.first_started_at or self.now
        run.was_interrupted, run.environment = False, self.environment
        if run.schedule.options.get("spread_seconds"):
            self._cover("jitter", [run])
        if run.is_bound:
            self._cover("environment", [run])

    def finish(self, run: Run, error: str, result: Any) -> None:
        run.error = error
        if not error:
            self._end(run, "succeeded", "", result)
            return
        has_attempts = run.attempt - run.recoveries < run.schedule.options.get("max_attempts", 1)
        if has_attempts and error != "GiveUp" and run.is_wanted:
            run.state, run.due_at = "queued", self.now + BACKOFF
            self._cover("automatic retry", [run])
        else:
            self._end(run, "failed", "error")

    def next_run(self) -> Run | None:
        """Decide on everything that is due, and return a run that a node must still start."""
        for root in (each for each in self.schedules if each.parent is None):
            self._apply_delayed_policies(root, None)
            if not self._startable(root):
                self._decide(root)
                self._apply_delayed_policies(root, None)
            if startable := self._startable(root):
                return startable[0]
        return None

    # Questions of the generator.

    def open_runs(self, schedule: Schedule | None = None) -> list[Run]:
        return [run for run in self.runs if run.is_open and schedule in (None, run.schedule)]

    def due_times(self, schedule: Schedule) -> list[datetime]:
        return schedule.times(schedule.decided_until, self.now)

    def next_work_at(self) -> datetime | None:
        """Return when a node next has something to do, which may be in the past."""
        times = [
            self.now if run.state == "running" else run.due_at
            for run in self.open_runs()
            if run.state == "running" or (self._starts_here(run) and not self._is_blocked(run))
        ]
        for each in filter(self._is_on, self.schedules):
            until = each.when if each.is_one_off else each.decided_until + timedelta(hours=1)
            times += each.times(each.decided_until, until)[:1]
        return min(times, default=None)

    def has_unseen_decisions(self) -> bool:
        """Return whether the node may or may not have skipped or queued a run by now."""
        return any(map(self._awaits_policy, self.open_runs())) or any(
            self._is_on(each) and self.due_times(each) for each in self.schedules
        )

    # The rules.

    def _cover(self, event: str, runs: Iterable[Run]) -> None:
        self.covered.update((run.origin, event) for run in runs)

    def _add(self, schedule: Schedule, origin: str, at: datetime) -> Run:
        """A run keeps the job, arguments and delivery that it was created with."""
        options = schedule.options
        delivery = options.get("delivery", "at_most_once")
        run = Run(schedule, origin, at, options["job"], options["arguments"], delivery, self.now)
        run.environment = self.environment
        self.runs.append(run)
        return run

    def _add_scheduled(self, schedule: Schedule, at: datetime) -> Run:
        origin = "catch-up" if self.now - at > MISFIRE_GRACE else "scheduled"
        return self._add(schedule, "one-off" if schedule.is_one_off else origin, at)

    def _drop(self, schedule: Schedule, at: datetime) -> None:
        """No node has claimed a time that a pause drops, so it belongs to no environment."""
        run = self._add_scheduled(schedule, at)
        run.environment = None
        self._skip(run, "paused")

    def _request(
        self, schedule: Schedule, origin: str, at: datetime, arguments: dict | None, behind: bool
    ) -> bool:
        is_busy = any(run.attempt or run.origin != "backfill" for run in self.open_runs(schedule))
        if is_busy and not behind:
            return True
        run = self._add(schedule, origin, at)
        run.arguments = arguments or run.arguments
        _bind(run, self.environment)
        if is_busy and _overlap(schedule) != "allow":
            run.waits_for = "overlap"
            self._cover("overlap", [run])
        return False

    def _decide(self, schedule: Schedule) -> None:
        """Apply the misfire policy to the scheduled times that are due."""
        times = self.due_times(schedule)
        if not times or not self._is_on(schedule):
            return
        schedule.decided_until = times[-1]
        policy = schedule.options.get("misfire", "run_latest")
        window = DAY if schedule.is_one_off else schedule.when
        if seconds := schedule.options.get("catchup_window_seconds"):
            window = timedelta(seconds=seconds)
        oldest = self.now - (MISFIRE_GRACE if policy == "skip" else window)
        kept = [at for at in times if at >= oldest]
        if len(kept) < len(times):
            self._skip(self._add_scheduled(schedule, times[0]), "misfire")
        if policy == "run_latest" and len(kept) > 1:
            self._skip(self._add_scheduled(schedule, kept[0]), "coalesced")
            kept = kept[-1:]
        if not kept:
            return
        first = self._add_scheduled(schedule, kept[0])
        if self._has_expired(first):
            self._skip(first, "expired")
        elif schedule.options.get("spread_seconds") and kept[0] + JITTER > self.now:
            first.waits_for, first.due_at = "jitter", kept[0] + JITTER
        else:
            self._apply_overlap(first)
        for at in kept[1:]:
            self._add(schedule, "catch-up", at)

    def _has_expired(self, run: Run) -> bool:
        if run.attempt or run.origin == "backfill":
            return False
        since = run.due_at if run.origin in ("manual", "run --at", "chain") else run.scheduled_at
        return "start_deadline_seconds" in run.schedule.options and self.now - since > DEADLINE

    def _apply_overlap(self, run: Run) -> None:
        policy = _overlap(run.schedule)
        others = [each for each in self.open_runs(run.schedule) if each is not run]
        ahead = [
            each
            for each in others
            # A run that only needs a node is as good as active for a chained run.
            if each.attempt or (run.origin == "chain" and not each.waits_for)
        ]
        waiting = [each for each in others if each.waits_for == "overlap" and each.is_automatic]
        run.waits_for = ""
        if policy == "allow" or not (ahead or (waiting and policy != "skip")):
            return
        self._cover("overlap", [run])
        # A backfill does not displace a scheduled run.
        behind_backfill = all(each.origin == "backfill" for each in ahead)
        if len(waiting) < max(_QUEUE_LIMITS[policy], behind_backfill):
            run.waits_for = "overlap"
        else:
            self.alerts[run.environment].overlapped(run, ahead + waiting, self.now)
            self._skip(run, "overlap")

    def _awaits_policy(self, run: Run) -> bool:
        if run.attempt or run.due_at > self.now or not self._starts_here(run):
            return False
        is_paused_link = run.origin == "chain" and run.schedule.is_paused
        return run.waits_for == "jitter" or (is_paused_link and not self._is_blocked(run))

    def _apply_delayed_policies(self, root: Schedule, before: Run | None) -> None:
        """Decide on the runs whose jitter is over, and on chained runs of paused schedules."""
        for run in sorted(self.open_runs(), key=lambda run: run.due_at):
            if run is before and not _waits_in_backfill(run):
                return
            if run.schedule.root is root and run.is_open and self._awaits_policy(run):
                if run.schedule.is_paused:
                    self._skip(run, "paused")
                else:
                    self._apply_overlap(run)

    def _active(self, schedule: Schedule) -> list[Run]:
        return [run for run in self.open_runs(schedule) if run.is_active]

    def _starts_here(self, run: Run) -> bool:
        if run.is_bound:
            return run.environment == self.environment
        return run.schedule.runs_in(self.environment)

    def _is_on(self, schedule: Schedule) -> bool:
        is_off = schedule.is_paused or schedule.is_deleted
        return schedule.runs_in(self.environment) and not is_off

    def _is_blocked(self, run: Run) -> bool:
        if run.attempt or run.waits_for == "jitter":
            return False
        others = self.open_runs(run.schedule)
        is_busy = any(each.is_active for each in others)
        if run.origin == "backfill":
            if is_busy:
                self._cover("overlap", [run])
            return is_busy or any(e.waits_for == "overlap" and e.is_automatic for e in others)
        return is_busy and _overlap(run.schedule) != "allow"

    def _startable(self, root: Schedule) -> list[Run]:
        runs = [
            run
            for run in self.open_runs()
            if run.schedule.root is root and run.state == "queued" and run.due_at <= self.now
            if self._starts_here(run) and not self._is_blocked(run) and not self._awaits_policy(run)
        ]
        return sorted(runs, key=lambda run: (_waits_in_backfill(run), run.due_at))

    def _best_match(self, schedule: Schedule, seen: dict[str, Any]) -> Run | None:
        runs = [run for run in self._startable(schedule.root) if run.schedule is schedule]
        if seen["attempt"] > 1:
            return next((run for run in runs if run.id == seen["run_id"]), None)
        if runs and _waits_in_backfill(runs[0]):
            # Two backfills take turns.
            runs.sort(key=lambda run: run.scheduled_at != seen["scheduled_at"])
        return next((run for run in runs if not run.attempt), None)

    def _skip(self, run: Run, reason: str) -> None:
        if reason in ("paused", "environment"):
            self._cover("pause" if reason == "paused" else reason, [run])
        self._end(run, "skipped", reason)

    def _end(self, run: Run, state: str, reason: str, result: Any = None) -> None:
        run.state, run.finished_at = state, self.now
        for name in [run.environment] if run.environment else ENVIRONMENTS:
            self.alerts[name].ended(run, reason, self.now)
        if reason in ("paused", "environment") or run.is_asked_to_stop:
            return
        for event, follower in run.schedule.links:
            if event == ("failed" if state == "lost" else state) and not follower.is_deleted:
                self._follow(run, follower, reason, result)

    def _follow(self, parent: Run, follower: Schedule, reason: str, result: Any) -> None:
        run = self._add(follower, "chain", parent.scheduled_at)
        run.parent_run = parent
        run.parent = {
            "attempt": parent.attempt,
            "schedule_key": parent.schedule.key,
            "state": parent.state,
            "reason": reason,
            "scheduled_at": parent.scheduled_at,
            "result": result,
        }
        _bind(run, parent.environment)
        if not follower.runs_in(run.environment):
            self._skip(run, "environment")
        elif follower.is_paused:
            self._skip(run, "paused")
        else:
            self._apply_overlap(run)

    def _context(self, run: Run) -> dict[str, Any]:
        earlier = {
            "number": run.attempt,
            "node": "test",
            "reason": "node_died",
            "progress_percent": None,
            "progress_message": "",
            "checkpoint": run.checkpoint,
        }
        return {
            "function": run.job,
            "job": run.job,
            "arguments": run.arguments,
            **({"idempotency_key": run.idempotency_key} if run.attempt else {}),
            "scheduled_at": run.scheduled_at,
            "schedule_id": run.schedule.id,
            "attempt": run.attempt + 1,
            "is_recovery": run.was_interrupted,
            "recovered_from": earlier if run.was_interrupted else None,
            "last_checkpoint": run.checkpoint,
            "parent": run.parent,
            "cancelled": False,
            "cancel_cause": "",
        }

    def _check_identifiers(self, run: Run, seen: dict[str, Any]) -> None:
        schedule, token, key = run.schedule, seen["fencing_token"], seen["idempotency_key"]
        expect(token > schedule.fencing_token, f"The fencing token of {run} did not increase.")
        expect(run.id in (None, seen["run_id"]), f"The id of {run} is not {seen['run_id']}.")
        if run.parent_run and run.parent_run.id:
            expect(seen["parent_id"] == run.parent_run.id, f"The parent of {run} has another id.")
        for other in self.runs:
            if other is not run and other.idempotency_key:
                is_same_work = (
                    other.schedule is schedule
                    and other.scheduled_at == run.scheduled_at
                    and "chain" not in (run.origin, other.origin)
                )
                expect(
                    (other.idempotency_key == key) == is_same_work,
                    f"The key of {run} is {key}, and that of {other} {other.idempotency_key}.",
                )
        run.id, run.idempotency_key, schedule.fencing_token = seen["run_id"], key, token

    def _check_last_success(self, run: Run, seen: datetime | None) -> None:
        allowed = list(self._last_successes(run))
        expect(
            seen in allowed,
            f"Attempt {run.attempt + 1} of {run} saw last_success_at = {show(seen)}, "
            f"expected {show(allowed[0])}.",
        )

    def _last_successes(self, run: Run) -> Iterator[datetime | None]:
        """Yield the right value, then those that are right if pruning has deleted it."""
        started_at = run.first_started_at or self.now
        successes = [
            each
            for each in self.runs
            if each.schedule is run.schedule and each.state == "succeeded" and each.is_automatic
        ]
        for each in sorted(successes, key=lambda each: each.scheduled_at, reverse=True):
            at = each.scheduled_at
            if at < run.scheduled_at and each.finished_at <= started_at:
                yield at
                is_last_of_day = not any(
                    later.may_be_pruned and later.scheduled_at > at
                    for later in successes
                    if later.finished_at.date() == each.finished_at.date()
                    or later.scheduled_at.date() == at.date()
                )
                if is_last_of_day or not each.may_be_pruned:
                    return
        yield None


def _bind(run: Run, environment: str) -> None:
    """A requested or chained run stays in its environment, unless its schedule sees to that."""
    run.environment = environment
    run.is_bound = (run.schedule.options.get("environments") or ENVIRONMENTS[0]) != environment


def _overlap(schedule: Schedule) -> str:
    return schedule.options.get("overlap", "queue_all" if schedule.is_one_off else "skip")


def _waits_in_backfill(run: Run) -> bool:
    return run.origin == "backfill" and not run.attempt
