"""The manual's rules for runs: which start, which wait and which are skipped.

The model does not predict the order of unrelated work. Given the run or schedule that a node has
selected, it computes the expected result. It also checks that an idle node has left no work.
"""

import itertools
import math
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from typing import Any

from tests.integration.scenarios import retries
from tests.integration.scenarios.alerts import Alerts
from tests.integration.scenarios.options import OPTIONS
from tests.integration.scenarios.times import (
    DAY,
    MINUTE,
    SECOND,
    STARTS,
    TICK,
    between,
    default_window,
    is_holiday,
)
from tests.integration.scenarios.values import (
    BLOCKED_AFTER_SKIPS,
    ENVIRONMENTS,
    PUNCTUAL,
    Call,
    Fleet,
    Run,
    Schedule,
    expect,
)

_SKIPS_WITH_LINKS = ("overlap", "misfire", "coalesced", "expired", "calendar")


class Model:
    """``start_delay`` supplies the start jitter, of which the manual gives only the properties."""

    def __init__(self, start_delay: Callable[[Schedule, datetime], timedelta] | None) -> None:
        self._start_delay = start_delay
        self._delays: dict[object, timedelta] = {}
        # The runs whose links have yet to fire.
        self._ended: list[Run] = []
        self.now = STARTS[0]
        self.fleet = Fleet()
        self.schedules: list[Schedule] = []
        self.runs: list[Run] = []
        # The pairs of an origin and an event, or of a policy and a timing, and the hazards so far.
        self.covered: set[tuple[str, str] | str] = set()
        self.environment = ENVIRONMENTS[0]
        self.alerts = {name: Alerts(name, self._cover, self.has_finished) for name in ENVIRONMENTS}

    # What users do. Each returns True if the product must refuse it.

    def create(self, schedule: Schedule) -> None:
        self.schedules.append(schedule)
        schedule.decided_until = self.now

    def link(self, schedule: Schedule, event: str, follower: Schedule) -> None:
        schedule.links.append((event, follower))

    def run_now(self, schedule: Schedule, arguments: dict | None, behind: bool) -> bool:
        return self._request(schedule, "manual", self.now, arguments, behind)

    def run_at(self, schedule: Schedule, at: datetime, behind: bool) -> bool:
        return self._request(schedule, "run --at", at, None, behind)

    def backfill(self, schedule: Schedule, first: datetime, last: datetime) -> None:
        for at in between(schedule, first - TICK, last):
            if not is_holiday(schedule, at):
                _bind(self._add(schedule, "backfill", at), self.environment)

    def enqueue(self, task: Schedule, call: Call) -> None:
        if not call.commits:
            self.covered.add(("task", "rollback"))
            return
        run = self._add(task, "task", self.now, {"number": call.number})
        run.queue, run.priority = call.queue, call.priority
        run.due_at = max(self.now, call.run_after or self.now)
        _bind(run, self.environment)

    def retry(self, run: Run) -> bool:
        if len(self._active(run.scope)) >= run.schedule.max_active:
            return True
        # A task that was cancelled before its time still waits for that time.
        if not (run.is_task and not run.attempt and run.due_at > self.now):
            run.due_at, run.is_retried_manually = self.now, True
        run.state, run.first_started_at, run.was_retried = "queued", None, True
        run.is_asked_to_stop = run.is_replaced = False
        _bind(run, self.environment)
        for alerts in self.alerts.values():
            alerts.retried(run)
        self._cover("manual retry", [run])
        return False

    def cancel(self, run: Run) -> None:
        run.is_asked_to_stop, run.is_replaced = True, False
        self._cover("cancellation", [run])
        if run.hangs:
            self.covered.add("hung job cancelled")
        if run.state == "queued":
            run.is_retried_manually = False
            self._end(run, "cancelled", "cancelled")

    def pause(self, schedule: Schedule, until: datetime | None = None) -> None:
        if schedule.pause_has_ended(self.now):
            self._resume(schedule, schedule["on_resume"])
        self._plan_again(schedule)
        schedule.paused_by_user_at = self.now
        schedule.is_paused, schedule.paused_until, schedule.disturbed_at = True, until, self.now
        self._cover("pause", self.open_runs(schedule))
        if any(run.is_held_by_pause for run in self.open_runs(schedule)):
            self.covered.add("run held by a pause")

    def resume(self, schedule: Schedule, missed: str | None) -> None:
        schedule.disturbed_at = self.now
        self._resume(schedule, missed or schedule["on_resume"])

    def edit(self, schedule: Schedule, options: dict[str, Any]) -> None:
        self._cover("edit", self.open_runs(schedule))
        current = {name: each.default for name, each in OPTIONS.items()} | schedule.options
        if current | options != current:
            schedule.edited_at = self.now
            if not schedule.is_paused:
                self._plan_again(schedule)
        self._cover_timeouts(schedule, options)
        if "environments" in options:
            schedule.turned_on_at = self.now
        schedule.options |= options
        schedule.disturbed_at = self.now
        for alerts in self.alerts.values():
            alerts.edited(schedule)
        if not schedule.runs_in(self.environment):
            self._cover("environment", self.open_runs(schedule))

    def reschedule(self, schedule: Schedule, when: timedelta | datetime) -> None:
        self._cover("edit", self.open_runs(schedule))
        is_paused = schedule.is_paused and not schedule.pause_has_ended(self.now)
        if schedule.pause_has_ended(self.now) and schedule["on_resume"] == "from_now":
            self._drop_paused(schedule, schedule.paused_until)
        due = self.due_times(schedule)
        schedule.when, schedule.disturbed_at, schedule.edited_at = when, self.now, self.now
        is_unaffected = due and between(schedule, due[0] - TICK, self.now) == due
        if due and not is_unaffected:
            self._drop(schedule, due[0], "paused" if is_paused else "edited")
        schedule.decided_until = due[0] - TICK if is_unaffected else self.now

    def delete(self, schedule: Schedule) -> None:
        schedule.deleted_at, schedule.links, schedule.disturbed_at = self.now, [], self.now
        for alerts in self.alerts.values():
            alerts.pause_ended(schedule)
        for run in self.open_runs(schedule):
            self._cover("deletion during the run" if run.state == "running" else "deletion", [run])

    def apply_again(self) -> None:
        """Applying the same entries changes nothing, even if a one-off has expired since."""

    def prune(self) -> None:
        for run in self.runs:
            if not run.is_open and run.finished_at < self.now - DAY:
                run.may_be_pruned = True
                self._cover("pruning", [run])
                for alerts in self.alerts.values():
                    alerts.pruned(run)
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

    def deploy(self, fleet: Fleet) -> None:
        self.fleet = fleet

    # What happens in a node.

    def crash(self) -> None:
        for run in self.open_runs():
            run.ends_at = None

    def repair_clock(self) -> None:
        """The repair after a clock step changes nothing if the clock has not gone back."""
        waiting = (run for run in self.open_runs() if not run.attempt)
        self._cover("clock repair", (run for run in waiting if run.due_at > self.now + MINUTE))

    def stay_down_until(self, at: datetime) -> None:
        if at - self.now > DAY:
            unreported = self.alerts[self.environment].unreported_runs()
            self._cover("long break", [*self.open_runs(), *unreported])

    def sweep(self) -> None:
        """Recover and expire runs, and resume and pause schedules."""
        for run in filter(_is_orphaned, self.open_runs()):
            self._recover(run)
        self.fire_links()
        for run in filter(_is_abandoned, self.open_runs()):
            self._end(run, "cancelled", "deleted")
        for run in filter(self._has_expired, self.open_runs()):
            self._skip(run, "expired")
        self.fire_links()
        for each in filter(self._is_here, self.schedules):
            if self._must_pause(each):
                self._pause_automatically(each)
            if each.pause_has_ended(self.now):
                self._note_delay(each, each.paused_until)
                self._resume(each, each["on_resume"])

    def decide(self, schedule: Schedule) -> None:
        """Decide on the oldest due time, and on those that are skipped or caught up with it."""
        times = self.due_times(schedule)
        self._note_delay(schedule, max(times[0], schedule.resumed_at))
        if holidays := list(itertools.takewhile(lambda at: is_holiday(schedule, at), times)):
            schedule.decided_until = holidays[-1]
            run = self._add_scheduled(schedule, holidays[0])
            run.planned_at = holidays[0] if holidays[0] > schedule.resumed_at else None
            self._skip(run, "calendar")
            return
        count = len(self.runs)
        kept = self._apply_misfire(schedule, [at for at in times if not is_holiday(schedule, at)])
        skips = self.runs[count:]
        catches_up = schedule["misfire"] == "run_all" and self._is_missed(schedule, times[0])
        rate, turn = schedule["catchup_per_minute"], self.now
        if len(kept) > (left := self._runs_left(schedule)):
            # The rest stay due, in case one of these is skipped.
            kept, schedule.decided_until = kept[:left], kept[left - 1]
        for at in kept:
            run = self._add_scheduled(schedule, at)
            if self._has_expired(run):
                self._skip(run, "expired")
            elif at != kept[0]:
                run.planned_at = run.due_at = turn = turn + MINUTE / rate if rate else turn
            else:
                run.waits_for, run.due_at = "jitter", self._with_jitter(schedule, at)
                run.planned_at = max(run.due_at, self.now)
                if run.due_at <= self.now:
                    self.take(run, may_skip=not catches_up)
                elif catches_up:
                    run.waits_for = ""
            for each in skips:
                each.made_up_by = run

    def take(self, run: Run, *, may_skip: bool = True) -> None:
        """Apply any policy that a due run awaits, and start it if that allows."""
        if self.awaits_policy(run):
            if run.schedule.is_paused:
                self._skip(run, "paused")
                return
            if not self._apply_overlap(run, may_skip=may_skip):
                return
        run.state, run.attempt, run.waits_for = "running", run.attempt + 1, ""
        run.is_retried_manually = False
        run.started_at, run.first_started_at = self.now, run.first_started_at or self.now
        run.environment, run.times_out_at = self.environment, retries.timeout_at(run)
        if run.schedule["spread_seconds"]:
            self._cover("jitter", [run])
        if run.is_bound and not (run.is_task and self.environment == ENVIRONMENTS[0]):
            self._cover("environment", [run])
        if run.is_task and run.attempt == 1 and run.due_at > run.created_at + MINUTE:
            self._cover("deferral", [run])

    def finish(self, run: Run, error: str, result: Any) -> None:
        run.error, run.was_interrupted = error, False
        next_time = self._time_after(run) if self._is_here(run.schedule) else None
        if self.now - run.started_at > MINUTE:
            self._cover("timeout" if error == "timeout" else "overrun", [run])
        if not error:
            self._end(run, "succeeded", "", result)
        elif error == "stopped":
            self._end(run, "cancelled", "cancelled")
        elif period := retries.period(run, self.now, next_time):
            run.state, run.earliest_retry_at, run.due_at = "queued", *period
            self._cover("automatic retry", [run])
        else:
            self._end(run, "failed", "timeout" if error == "timeout" else "error")

    def fire_links(self) -> None:
        """Fire the links of the runs that have just ended together."""
        while self._ended:
            ended, self._ended = self._ended, []
            for run in sorted(ended, key=self.runs.index):
                state = "failed" if run.state == "lost" else run.state
                for event, follower in run.schedule.links:
                    if event == state and not follower.is_deleted:
                        self._follow(run, follower)

    # Questions.

    def open_runs(self, schedule: Schedule | None = None) -> list[Run]:
        return [run for run in self.runs if run.is_open and schedule in (None, run.schedule)]

    def due_times(self, schedule: Schedule) -> list[datetime]:
        has_runs = self._runs_left(schedule) > 0
        return between(schedule, schedule.decided_until, self.now) if has_runs else []

    def due_schedules(self) -> list[Schedule]:
        due = [each for each in self.schedules if self._is_on(each) and self.due_times(each)]
        return sorted(due, key=lambda each: -each["priority"])

    def pending(self) -> list[Run | Schedule]:
        """Return the runs and schedules that a node must deal with now."""
        runs = [run for run in self.open_runs() if self.may_start(run) or self.awaits_policy(run)]
        runs = [run for run in runs if not self._may_wait(run.scope)]
        return [*sorted(runs, key=_place_in_queue), *self.due_schedules()]

    def needs_sweep(self) -> bool:
        checks = (_is_orphaned, _is_abandoned, self._has_expired)
        return any(check(run) for run in self.open_runs() for check in checks) or any(
            self._must_pause(each) or each.pause_has_ended(self.now)
            for each in filter(self._is_here, self.schedules)
        )

    def has_finished(self, schedule: Schedule) -> bool:
        if not schedule.when or schedule.is_paused or self.next_time(schedule):
            return False
        return not any(run.is_automatic for run in self.open_runs(schedule))

    def count_held_up(self, schedule: Schedule) -> int:
        """Count the runs that could not start, after the newest one that did."""
        runs = (run for run in reversed(self.runs) if run.schedule is schedule and run.is_automatic)
        unstarted = itertools.takewhile(lambda run: not run.attempt, runs)
        return sum(run.is_held_up and not run.is_pruned for run in unstarted)

    def next_work_at(self) -> datetime | None:
        """Return when a node next has something to do, which may be in the past."""
        times = [self.next_time(each) for each in filter(self._is_on, self.schedules)]
        times += [each.paused_until for each in filter(self._is_here, self.schedules)]
        for run in self.open_runs():
            if run.state == "running":
                times.append(None if run.hangs else run.ends_at or self.now)
            elif self._is_served(run) and not (self._is_blocked(run) or self._may_wait(run.scope)):
                times.append(run.due_at)
        return min(filter(None, times), default=None)

    def awaits_policy(self, run: Run) -> bool:
        """Return whether its jitter is over, or it is a chained run of a paused schedule."""
        if run.attempt or not self._is_ready(run):
            return False
        return run.waits_for == "jitter" or (run.origin == "chain" and run.schedule.is_paused)

    def may_start(self, run: Run) -> bool:
        return self._is_ready(run) and not self.awaits_policy(run)

    def overtaken_by(self, run: Run) -> Run | None:
        """Return a run that must start before this one."""
        others = filter(self.may_start, self._in_scope(run.scope))
        return next((e for e in others if _place_in_queue(e) < _place_in_queue(run)), None)

    def outranking(self, schedule: Schedule) -> Schedule | None:
        """Return a due schedule that goes first, if their concurrency key is free."""
        rivals = [each for each in self.due_schedules() if each.scope() == schedule.scope()]
        higher = (each for each in rivals if each["priority"] > schedule["priority"])
        return None if self._active(schedule.scope()) else next(higher, None)

    def is_settled(self, schedule: Schedule) -> bool:
        """Return whether the nodes here have nothing left to do about its past times."""
        is_served = self._is_here(schedule) and self.fleet.serves(schedule["queue"])
        if not schedule.when or not is_served or schedule.may_have_expired:
            return False
        recent = between(schedule, self.now - schedule["spread_seconds"] * SECOND, self.now)
        is_delayed = any(self._with_jitter(schedule, at) > self.now for at in recent)
        return not is_delayed and schedule not in self.due_schedules()

    # The rules.

    def _cover(self, event: str, runs: Iterable[Run]) -> None:
        self.covered.update((run.origin, event) for run in runs)

    def _cover_timeouts(self, schedule: Schedule, options: dict[str, Any]) -> None:
        is_running = any(run.state == "running" for run in self.open_runs(schedule))
        for name in options.keys() & retries.TIMEOUTS:
            if is_running and (old := schedule[name]) != (new := options[name]):
                change = "changed" if old and new else "added" if new else "removed"
                self.covered.add(f"timeout {change}")

    def _time_after(self, run: Run) -> datetime | None:
        """Return a scheduled time that has passed since the run began, or else the next one."""
        runs = (e for e in self.runs if e.schedule is run.schedule and not e.is_pruned)
        times = (each.scheduled_at for each in runs if each.is_scheduled)
        passed = next((at for at in times if at > run.first_started_at), None)
        return passed or self.next_time(run.schedule)

    def _note_delay(self, schedule: Schedule, due_at: datetime) -> None:
        if self.now - due_at > PUNCTUAL:
            schedule.disturbed_at = self.now

    def _add(
        self, schedule: Schedule, origin: str, at: datetime, arguments: dict | None = None
    ) -> Run:
        """A run keeps the options that it was created with."""
        run = Run(
            schedule,
            origin,
            at,
            job=schedule.options["job"],
            arguments=arguments or schedule.options["arguments"],
            delivery=schedule["delivery"],
            due_at=self.now,
            created_at=self.now,
            scope=schedule.scope(arguments),
            queue=schedule["queue"],
            priority=schedule["priority"],
            environment=self.environment,
        )
        self.runs.append(run)
        return run

    def _add_scheduled(self, schedule: Schedule, at: datetime) -> Run:
        origin = "catch-up" if self._is_missed(schedule, at) else "scheduled"
        return self._add(schedule, "one-off" if schedule.is_one_off else origin, at)

    def _drop(self, schedule: Schedule, at: datetime, reason: str) -> None:
        """No node has claimed a time that is dropped, so it belongs to no environment."""
        run = self._add_scheduled(schedule, at)
        run.environment = None
        self._skip(run, reason)

    def _request(
        self, schedule: Schedule, origin: str, at: datetime, arguments: dict | None, behind: bool
    ) -> bool:
        ahead = [e for e in self._blocking(schedule.scope(arguments)) if not _waits_in_backfill(e)]
        if ahead and not behind:
            return True
        child = self._repeated_child(schedule, at) if origin == "run --at" else None
        run = self._add(schedule, origin, child.scheduled_at if child else at, arguments)
        if child:
            run.parent, run.parent_run = child.parent, child.parent_run
        _bind(run, self.environment)
        if len(ahead) >= schedule.max_active:
            run.waits_for = "overlap"
            self._cover("overlap", [run])
        return False

    def _repeated_child(self, schedule: Schedule, at: datetime) -> Run | None:
        """A manual run for the time of an unsuccessful chained run makes up for it."""
        children = [
            run
            for run in self.runs
            if run.schedule is schedule and run.parent and not run.is_pruned
            if (run.scheduled_at.replace(microsecond=0), run.environment) == (at, self.environment)
        ]
        unsuccessful = [run for run in children if not run.is_open and run.state != "succeeded"]
        handled = [run.parent_run for run in children if run not in unsuccessful]
        left = [run for run in unsuccessful if run.parent_run not in handled]
        return next(iter(left or reversed(unsuccessful)), None)

    def _plan_again(self, schedule: Schedule) -> None:
        """A schedule at its run limit has no due times that a change could keep."""
        if self._runs_left(schedule) <= 0:
            schedule.decided_until = self.now

    def _resume(self, schedule: Schedule, missed: str) -> None:
        self._plan_again(schedule)
        # A catch-up that a user asks for includes the times after the end.
        is_late = schedule.pause_has_ended(self.now) and missed not in ("latest", "all")
        end = schedule.paused_until if is_late else self.now
        if schedule.is_paused_by_user:
            schedule.turned_on_at = end
        schedule.is_paused, schedule.paused_until, schedule.resumed_at = False, None, end
        for alerts in self.alerts.values():
            alerts.pause_ended(schedule)
        if any(at > end for at in self.due_times(schedule)):
            self.covered.add("time due after a pause that ended in an outage")
        if missed == "misfire":
            return
        times = [at for at in self._drop_paused(schedule, end) if not is_holiday(schedule, at)]
        if missed != "from_now" and times:
            for alerts in self.alerts.values():
                alerts.caught_up(self.runs[-1])
            self.backfill(schedule, times[-1 if missed == "latest" else 0], times[-1])

    def _drop_paused(self, schedule: Schedule, end: datetime) -> list[datetime]:
        if times := [at for at in self.due_times(schedule) if at <= end]:
            schedule.decided_until = end
            self._drop(schedule, times[0], "paused")
        return times

    def _pause_automatically(self, schedule: Schedule) -> None:
        """The minutes count from the failure, or from a later edit."""
        failures = self.failures(schedule)[: schedule["auto_pause_after"]]
        since = max(schedule.edited_at, *(run.finished_at for run in failures))
        minutes = schedule["auto_pause_minutes"]
        self.pause(schedule, minutes and since + minutes * MINUTE)
        schedule.paused_by_user_at = None
        for alerts in self.alerts.values():
            alerts.paused(failures[0], self.now)

    def failures(self, schedule: Schedule) -> list[Run]:
        """Return its consecutive failed or lost runs since the last resume, latest first."""
        runs = [run for run in reversed(self.runs) if run.schedule is schedule and run.is_automatic]
        runs = [run for run in runs if run.state in ("succeeded", "failed", "lost")]
        runs = [run for run in runs if not run.is_pruned]
        runs = itertools.takewhile(lambda run: run.finished_at > schedule.resumed_at, runs)
        return list(itertools.takewhile(lambda run: run.state != "succeeded", runs))

    def _must_pause(self, schedule: Schedule) -> bool:
        limit = schedule["auto_pause_after"]
        if not limit or schedule.is_paused or len(self.failures(schedule)) < limit:
            return False
        return schedule.when is None or self.next_time(schedule) is not None

    def _recover(self, run: Run) -> None:
        self._cover("recovery", [run])
        run.was_interrupted = True
        may_repeat = run.delivery != "at_most_once" and run.is_wanted
        if may_repeat and run.recoveries < run.schedule["max_recoveries"]:
            run.state, run.recoveries = "queued", run.recoveries + 1
        else:
            run.error = "node_died"
            self._end(run, "lost", "node_died")

    def _runs_left(self, schedule: Schedule) -> float:
        """Skipped runs do not count."""
        if schedule["max_runs"] is None:
            return math.inf
        runs = (run for run in self.runs if run.schedule is schedule and run.is_scheduled)
        return schedule["max_runs"] - sum(run.state != "skipped" for run in runs)

    def next_time(self, schedule: Schedule) -> datetime | None:
        if schedule.is_paused or self._runs_left(schedule) <= 0:
            return None
        after = schedule.decided_until
        periods = (between(schedule, after, after + n) for n in (30 * MINUTE, 2 * DAY, 65 * DAY))
        return next(itertools.chain.from_iterable(periods), None)

    def _is_missed(self, schedule: Schedule, at: datetime) -> bool:
        grace = schedule.duration("misfire_grace_seconds")
        return self.now - at > grace + self.fleet.trigger_interval

    def _apply_misfire(self, schedule: Schedule, times: list[datetime]) -> list[datetime]:
        """Skip the missed times that do not run, and return the times that run now."""
        policy = schedule["misfire"]
        missed = [at for at in times if self._is_missed(schedule, at)]
        if not missed:
            schedule.decided_until = times[0]
            return times[:1]
        if self.fleet.interval:
            self.covered.add("time missed between two visits of a node")
        window = schedule.duration("catchup_window_seconds")
        window = window or default_window(schedule, times[0])
        kept = [at for at in times if self.now - at <= window or at not in missed]
        if policy == "skip":
            times, kept = missed, []
        elif policy == "run_all":
            kept = kept[-schedule["catchup_max"] :]
        schedule.decided_until = times[-1]
        if len(kept) < len(times):
            run = self._add_scheduled(schedule, times[0])
            run.last_time = times[-1 - len(kept)]
            run.is_past_deadline = self._is_past_deadline(schedule, run.last_time)
            run.is_beyond_catchup_max = len(kept) == schedule.options.get("catchup_max")
            self._skip(run, "misfire")
            if policy == "run_all":
                self._report_dropped(run, is_partial=bool(kept))
            elif not kept:
                self._report_missed(run)
        if policy == "run_latest" and len(kept) > 1:
            self._skip(self._add_scheduled(schedule, kept[0]), "coalesced")
            return kept[-1:]
        return kept

    def _report_dropped(self, run: Run, *, is_partial: bool) -> None:
        is_chosen = run.schedule["catchup_window_seconds"] or run.is_beyond_catchup_max
        if not (is_chosen or run.is_past_deadline or run.schedule.is_one_off):
            self.alerts[self.environment].missed(run)
            if is_partial:
                self.covered.add("run_all partly dropped")
            elif self.now - run.scheduled_at > 2 * DAY:
                self.covered.add("run dropped by an outage of days")

    def _report_missed(self, run: Run) -> None:
        schedule = run.schedule
        is_chosen = schedule["misfire"] == "skip" or schedule["catchup_window_seconds"]
        was_paused = run.last_time <= schedule.resumed_at
        if not (is_chosen or was_paused or run.is_past_deadline or schedule.is_one_off):
            self.alerts[self.environment].missed(run)
            if self.now - run.scheduled_at > 2 * DAY:
                self.covered.add("run dropped by an outage of days")

    def _is_past_deadline(self, schedule: Schedule, at: datetime) -> bool:
        deadline = schedule.duration("start_deadline_seconds")
        return bool(deadline) and self.now > self._with_jitter(schedule, at) + deadline

    def _with_jitter(self, schedule: Schedule, at: datetime) -> datetime:
        if not (limit := schedule.duration("spread_seconds")):
            return at
        delay = self._start_delay(schedule, at) if self._start_delay else limit / 2
        expect(timedelta() <= delay <= limit, f"The start jitter of {schedule} is {delay}.")
        shared = (schedule["spread_key"], limit, schedule["spread_by"] == "random" and at)
        expect(self._delays.setdefault(shared, delay) == delay, f"The delay of {schedule} varies.")
        return at + delay

    def _has_expired(self, run: Run) -> bool:
        deadline = run.schedule.duration("start_deadline_seconds")
        if not deadline or run.attempt or run.origin == "backfill" or not self._starts_here(run):
            return False
        if run.is_scheduled:
            return self._is_past_deadline(run.schedule, run.scheduled_at)
        return self.now > run.created_at + deadline

    def _apply_overlap(self, run: Run, *, may_skip: bool = True) -> bool:
        """Return whether the run may start at once."""
        policy, limit = run.schedule.overlap, run.schedule.max_active
        # An explicit "skip" keeps a one-off from waiting at all.
        may_wait = run.schedule["max_queued"] and not (run.schedule.is_one_off and policy == "skip")
        is_unique = run.origin == "chain" or run.schedule.is_one_off
        if policy in ("skip", "allow") and is_unique and may_wait:
            policy = "queue_all"
        others = [each for each in self._blocking(run.scope) if each is not run]
        ahead = [
            each
            for each in others
            # A run that only needs a node is as good as active for a chained run.
            if each.attempt or (run.origin == "chain" and not each.waits_for)
        ]
        waiting = [each for each in others if each.waits_for == "overlap" and each.is_automatic]
        is_busy = len(ahead) >= limit
        run.waits_for = ""
        if run.is_scheduled and any(each.state == "running" for each in ahead):
            self.covered.add((run.schedule.overlap, _timing(run)))
        if policy == "replace" and (is_busy or run.is_scheduled):
            self._replace(run, waiting + ahead * is_busy)
            waiting = []
        if not (is_busy or (waiting and policy in ("queue_one", "queue_all"))):
            return True
        self._cover("overlap", [run])
        room = {"queue_one": 1, "replace": 1, "queue_all": run.schedule["max_queued"]}
        if policy in room:
            has_room = sum(each.schedule is run.schedule for each in waiting) < room[policy]
        else:
            own = [e for e in ahead + waiting if e.schedule is run.schedule and e.is_scheduled]
            has_room = may_wait and sum(not e.was_retried for e in own) < limit
        if has_room:
            run.waits_for = "overlap"
        elif may_skip:
            self.alerts[run.environment].overlapped(run, ahead + waiting, self.now)
            self._skip(run, "overlap")
        if any(e.hangs for e in ahead) and self.count_held_up(run.schedule) >= BLOCKED_AFTER_SKIPS:
            self.covered.add("blocked by a hung job")
            if any(e.hangs and retries.timeout_at(e) for e in self.open_runs(run.schedule)):
                self.covered.add("blocked despite a new timeout")
        return False

    def _replace(self, run: Run, older: list[Run]) -> None:
        for each in older:
            if each.origin == "backfill" or each.is_asked_to_stop:
                continue
            if each.state == "running":
                each.is_asked_to_stop = each.is_replaced = True
            elif each.is_automatic and not each.attempt:
                self.alerts[each.environment].overlapped(each, [run, *older], self.now)
                self._skip(each, "overlap")

    def _in_scope(self, scope: str) -> list[Run]:
        return [run for run in self.open_runs() if run.scope == scope and not run.is_held_by_pause]

    def _blocking(self, scope: str) -> list[Run]:
        """A queued task is in no other run's way."""
        return [run for run in self._in_scope(scope) if run.is_active or not run.is_task]

    def _active(self, scope: str) -> list[Run]:
        return [run for run in self._in_scope(scope) if run.is_active]

    def _starts_here(self, run: Run) -> bool:
        if run.is_bound:
            return run.environment == self.environment
        return run.schedule.runs_in(self.environment)

    def _is_served(self, run: Run) -> bool:
        return self._starts_here(run) and self.fleet.serves(run.queue)

    def _is_ready(self, run: Run) -> bool:
        is_due = run.state == "queued" and run.due_at <= self.now
        return is_due and self._is_served(run) and not self._is_blocked(run)

    def _is_here(self, schedule: Schedule) -> bool:
        return schedule.runs_in(self.environment) and not schedule.is_deleted

    def _is_on(self, schedule: Schedule) -> bool:
        is_served = self._is_here(schedule) and self.fleet.serves(schedule["queue"])
        return is_served and not schedule.is_paused

    def _may_wait(self, scope: str) -> bool:
        """Return whether the manual lets its queued runs wait although they are below the limit.

        It does if the limits differ during a retry, or if scheduled or backfill runs that were
        never retried became due at the same instant.
        """
        runs = self._in_scope(scope)
        is_retrying = any(run.is_active and run.state == "queued" for run in runs)
        if is_retrying and len({run.schedule.max_active for run in runs}) > 1:
            return True
        running = {(run.schedule, run.due_at) for run in runs if run.state == "running"}
        waiting = filter(_takes_turns, filter(self.may_start, runs))
        return any((run.schedule, run.due_at) in running for run in waiting)

    def _is_blocked(self, run: Run) -> bool:
        if run.waits_for == "jitter":
            return False
        if run.is_held_by_pause:
            return True
        active = self._active(run.scope)
        if run.attempt:
            return sum(each.state == "running" for each in active) >= run.schedule.max_active
        if run.origin == "backfill":
            others = self._in_scope(run.scope)
            # Under another key, only an attempt that began before this poll counts.
            running = (each for each in self.open_runs(run.schedule) if each.state == "running")
            others += [each for each in running if each.started_at < self.now]
            others = [each for each in others if not each.is_held_by_pause]
            if active := [each for each in others if each.is_active]:
                self._cover("overlap", [run])
            return bool(active) or any(e.waits_for == "overlap" and e.is_automatic for e in others)
        return len(active) >= run.schedule.max_active

    def _skip(self, run: Run, reason: str) -> None:
        if reason in ("paused", "environment"):
            self._cover("pause" if reason == "paused" else reason, [run])
        if run.planned_at and run.schedule["max_runs"] and reason != "calendar":
            run.schedule.disturbed_at = self.now
        self._end(run, "skipped", reason)

    def _end(self, run: Run, state: str, reason: str, result: Any = None) -> None:
        run.state, run.reason, run.result, run.finished_at = state, reason, result, self.now
        if run.is_automatic and state in ("succeeded", "failed", "lost"):
            run.schedule.last_outcome = run
        for name in [run.environment] if run.environment else ENVIRONMENTS:
            self.alerts[name].ended(run, self.failures(run.schedule))
        if state == "skipped" and reason not in _SKIPS_WITH_LINKS:
            return
        if not run.is_asked_to_stop or (run.is_replaced and state == "succeeded"):
            self._ended.append(run)

    def _follow(self, parent: Run, follower: Schedule) -> None:
        run = self._add(follower, "chain", parent.scheduled_at)
        run.parent_run = parent
        run.parent = {
            "attempt": parent.attempt,
            "schedule_key": parent.schedule.key,
            "state": parent.state,
            "reason": parent.reason,
            "scheduled_at": parent.scheduled_at,
            "result": parent.result,
        }
        _bind(run, parent.environment)
        if not follower.runs_in(run.environment):
            self._skip(run, "environment")
        elif follower.is_paused and not follower.pause_has_ended(self.now):
            self._skip(run, "paused")
        else:
            self._apply_overlap(run)


def _bind(run: Run, environment: str) -> None:
    """A requested or chained run stays in its environment, unless its schedule sees to that."""
    run.environment = environment
    run.is_bound = (run.schedule.options.get("environments") or ENVIRONMENTS[0]) != environment


def _place_in_queue(run: Run) -> tuple[object, ...]:
    """Retries go first and backfills last. The manual gives no order among either."""
    if run.attempt or run.origin == "backfill":
        return (0 if run.attempt else 2,)
    return 1, -run.priority, run.due_at, run.id or 0


def _takes_turns(run: Run) -> bool:
    has_own_lock = run.origin in ("manual", "run --at", "chain", "task")
    return not has_own_lock and run.attempt <= run.recoveries


def _timing(run: Run) -> str:
    if not run.schedule["spread_seconds"]:
        return "no jitter"
    return "after jitter" if run.created_at < run.due_at else "later than jitter"


def _is_orphaned(run: Run) -> bool:
    return run.state == "running" and run.ends_at is None


def _is_abandoned(run: Run) -> bool:
    return run.state == "queued" and run.schedule.is_deleted


def _waits_in_backfill(run: Run) -> bool:
    return run.origin == "backfill" and not run.attempt
