"""Choose the schedules of a scenario, and what users, nodes and jobs do next.

Each scenario favours a few kinds of step, so that rare sequences of them occur.
"""

import random
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from tests.integration.scenarios import options
from tests.integration.scenarios.model import Model
from tests.integration.scenarios.retries import TIMEOUTS
from tests.integration.scenarios.task_steps import TaskSteps
from tests.integration.scenarios.times import (
    DAY,
    MINUTE,
    SECOND,
    STARTS,
    Cron,
    Dates,
    When,
    between,
    is_holiday,
)
from tests.integration.scenarios.values import (
    BLOCKED_AFTER_SKIPS,
    FOREVER,
    Behaviour,
    Fleet,
    Run,
    Schedule,
    Step,
)

# Users choose multiples of this.
GRID = 10 * SECOND
# At most three schedules share a job, because an email only counts those of a larger outage.
ROOT_JOBS = ("scenario.load", "scenario.export")
FOLLOWER_JOBS = ("scenario.report", "scenario.archive")
_PERIODS = (5 * MINUTE, 5 * MINUTE, 10 * MINUTE, 20 * MINUTE)
_ERRORS = ("OSError", "OSError", "KeyError", "GiveUp", "RetryLater")
_EDITED = ("overlap", "notify", "priority", "queue")
# Shorter than a period, longer than three, and longer than most scenarios.
_EDITED_TIMEOUTS = (100, 1400, 7200)
_CONGESTION_SUBJECTS = ("limit", "limit", "keys", "concurrency", "retries")
_ACTIONS = (
    *("run_now", "run_at", "backfill", "retry", "pause", "edit", "reschedule", "delete"),
    *("prune", "silence", "environment", "short_break", "long_break", "deploy", "timed_pause"),
    "pause_into_outage",
)
# The last is enough for a node to read only the first of them.
_BURST_SIZES = (3, 6, 18)
# Most of a scenario's time goes into these.
_NODE_TURNS = (4, 5, 6, 8)


class Generator:
    def __init__(self, seed: int, model: Model) -> None:
        self._random = rng = random.Random(seed)
        self._model = model
        favoured = rng.sample(_ACTIONS, 3)
        self._weights = [8 if name in favoured else 1 for name in _ACTIONS]
        self._failure_rate = rng.choice((0.15, 0.5, 0.9))
        self._errors = rng.choice((["OSError"], _ERRORS))
        self._crash_rate = rng.choice((0, 0.05, 0.25))
        self._disturbance_rate = rng.choice((0, 0.05, 0.2))
        self._overrun_rate = rng.choice((0, 0.3, 0.8))
        self._late_rate = rng.choice((0, 0.15, 0.5))
        self._action_counts = rng.choice(((0, 0, 0, 1), (0, 1, 1, 2, 3)))
        self._subjects = rng.sample(list(options.SUBJECTS), 3)
        self.start = rng.choice(STARTS)
        # Separate, so that the number of polls does not change the steps.
        self._node_random = random.Random(seed)
        self._burst_random = random.Random(-seed - 1)
        self._burst_rate = 0.3 * (self._burst_random.random() < 0.25)
        self.tasks = TaskSteps(seed, model)
        self._turns = rng.choice(_NODE_TURNS)
        self._number = 0
        # Most schedules then run in both environments.
        self._is_shared = rng.random() < 0.25
        # Alerts are combined, held back and silenced only if schedules keep failing alike.
        self._is_outage = rng.random() < 0.12
        # Overlap policies matter only if frequent schedules keep overrunning.
        self._is_congested = not self._is_outage and self._chance(0.3)
        if self._is_congested:
            self._overrun_rate, self._crash_rate, self._action_counts = 0.9, 0, (0, 0, 0, 1)
            self._subjects[1:] = ["overlap", "jitter", *rng.sample(_CONGESTION_SUBJECTS, 2)]
            self._late_rate = rng.choice((0, 0.3, 0.6))
            self._turns = max(_NODE_TURNS)
        # Sending alerts costs about as much as everything else.
        self.checks_alerts = self._is_outage or "alerts" in self._subjects or self._chance(0.15)
        if self._is_outage:
            self._failure_rate, self._errors, self._crash_rate = 0.9, ["OSError"], 0
            self._overrun_rate, self._subjects, self._action_counts = 0, ["alerts"], (0, 0, 1)
        is_plain = not (self._is_outage or self._is_congested)
        # A hung job blocks its schedule only if the nodes stay up for several periods.
        self._is_stuck = is_plain and self._chance(0.2)
        # The default catch-up window drops a run only if the times are sparse or clustered.
        self._is_sparse = is_plain and not self._is_stuck and self._chance(0.2)
        self._hang_rate = 0.7 if self._is_stuck else rng.choice((0, 0, 0.1))
        # A trigger starts the nodes, and they leave when nothing is due.
        self._is_triggered = is_plain and not self._is_stuck and self._chance(0.25)
        # Elsewhere, users also act while a message is on its way.
        self.waits_for_alerts = self._is_stuck or self._is_sparse or self._is_triggered
        if self.waits_for_alerts:
            # The alert of a failure would cover for a missing one.
            self.checks_alerts, self._failure_rate, self._crash_rate = True, 0.15, 0
            self._action_counts = (0, 0, 0, 1)
        if self._is_stuck:
            self._is_shared, self._turns = False, max(_NODE_TURNS)
        if self._is_triggered:
            self._hang_rate = self._overrun_rate = self._weights[_ACTIONS.index("deploy")] = 0
            self._weights[_ACTIONS.index("timed_pause")] = 12
            self._action_counts = (0, 1)
        # Some users leave a hung job alone until its alert has arrived.
        self._ignored_skips = BLOCKED_AFTER_SKIPS * (self._is_stuck and self._chance(0.4))

    def steps(self) -> Iterator[Step]:
        yield from self._set_up()
        yield from self.tasks.set_up()
        for _ in range(self._turns):
            for _ in range(self._random.choice(self._action_counts)):
                (name,) = self._random.choices(_ACTIONS, self._weights)
                yield from getattr(self, f"_{name}")()
            if self._is_shared and self._chance(0.6):
                yield from self._visit_staging()
            yield from self._burst()
            yield from self.tasks.turn()
            yield from self._follow_up()
            yield from self._disturb_jobs()
            if self._is_sparse and self._chance(0.35):
                yield from self._long_break()
            yield from self._visit() if self._is_triggered else [self._work()]
        if self.tasks.end_with_pruning:
            yield from self._long_break()
            yield from self._prune()

    def behaviour(self, run: Run) -> Behaviour:
        if self._chance(self._hang_rate):
            return Behaviour(error="", duration=FOREVER, saves_checkpoint=False, checks=False)
        error = self._random.choice(self._errors) if self._chance(self._failure_rate) else ""
        overruns = self._chance(self._overrun_rate)
        return Behaviour(
            error="crash" if self._chance(self._crash_rate) else error,
            duration=overruns * self._random.choice((130, 410, 770, 1630)) * SECOND,
            saves_checkpoint=self._chance(0.5) and run.delivery != "transactional",
            checks=self._chance(0.5),
        )

    def disturbance(self, run: Run) -> Step | None:
        """Return what a user does just before a job ends."""
        schedule = run.schedule
        if self._chance(self._disturbance_rate) and not (schedule.is_deleted or run.is_task):
            edit = Step("edit", schedule, self._random.choice(self._changes(schedule)))
            pauses = [] if schedule.is_paused else [Step("pause", schedule)]
            return self._random.choice([Step("delete", schedule), edit, *pauses])
        return Step("cancel", run) if self._chance(0.05) and not run.is_asked_to_stop else None

    def is_sampled(self) -> bool:
        """Return whether to make an expensive check that is unlikely to show anything new."""
        return self._node_random.random() < 0.25

    def polls(self) -> list[tuple[int, str]]:
        """Return each node with each source of work, in the order in which they poll."""
        nodes = range(self._model.fleet.size)
        sources = ("queue", "schedules", *["tasks"] * self.tasks.are_used)
        polls = [(node, source) for node in nodes for source in sources]
        return self._node_random.sample(polls, len(polls))

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _arguments(self) -> dict[str, int]:
        self._number += 1
        return {"number": self._number}

    def _set_up(self) -> Iterator[Step]:
        rng, schedules = self._random, []
        fleet = Fleet(rng.choice((1, 2)), has_strict_locks=self._chance(0.3))
        if self._is_triggered:
            interval = rng.choice((10, 15, 30)) * MINUTE
            fleet = replace(fleet, interval=interval, declares_interval=self._chance(0.5))
        yield Step("deploy", fleet)
        for key in ("a", "b", "c")[: 3 if self._is_outage else rng.choice((1, 1, 2, 2, 3))]:
            schedules.append(self._schedule(key, ROOT_JOBS[0], self._when()))
            yield Step("create", schedules[-1])
        for key in ("x", "y")[: rng.choice((0, 0, 1, 1, 2))]:
            parent = rng.choice((schedules[0], schedules[-1]))
            schedules.append(self._schedule(key, FOLLOWER_JOBS[0], None))
            yield Step("create", schedules[-1])
            for event in rng.sample(("succeeded", "failed", "skipped"), rng.choice((1, 2, 3))):
                yield Step("link", parent, event, schedules[-1])

    def _when(self) -> When:
        rng = self._random
        if (self._is_congested or self._is_stuck) and self._chance(0.7):
            return min(_PERIODS)
        first = self.start.replace(hour=1, minute=rng.choice((5, 55)), tzinfo=None)
        dates = Dates(rng.choice((1, 2)), rng.choice(("days", "weeks", "months")), first)
        cron = Cron(rng.choice(((5, 10, 55), (0, 15, 30, 45))))
        weights = (0, 1, 4, 5) if self._is_sparse else (11, 5, 3, 1)
        return rng.choices((rng.choice(_PERIODS), self._soon(), cron, dates), weights)[0]

    def _schedule(self, key: str, job: str, when: When) -> Schedule:
        schedule = Schedule(key, when, {"job": job, "arguments": self._arguments()})
        if self._is_shared and self._chance(0.7):
            schedule.options["environments"] = "*"
        options.choose(schedule, self._random, self._subjects, self.start)
        if self._is_outage:
            schedule.options.pop("max_attempts", None)
        if (self._is_sparse or self._is_triggered) and self._chance(0.7):
            schedule.options.pop("catchup_window_seconds", None)
        if self._is_stuck and self._chance(0.25):
            schedule.options |= self._timeout_change(schedule)
        return schedule

    def _on_grid(self, at: datetime) -> datetime:
        return at + (self.start - at) % GRID

    def _soon(self) -> datetime:
        return self._on_grid(self._model.now) + self._random.choice((2, 6, 12)) * MINUTE

    def _existing(self) -> list[Schedule]:
        schedules = [each for each in self._model.schedules if not each.is_task]
        return [each for each in schedules if not each.is_deleted and not each.may_have_expired]

    def _pick(self, schedules: list[Schedule]) -> list[Schedule]:
        """Return one of them, preferably one with open runs, or none if there are none."""
        weights = [1 + 3 * bool(self._model.open_runs(each)) for each in schedules]
        return self._random.choices(schedules, weights) if schedules else []

    def _failed_run(self) -> list[Run]:
        existing = self._existing()
        runs = [run for run in self._model.runs if run.state in ("failed", "lost")]
        runs = [run for run in runs if run.schedule in existing and not run.may_be_pruned]
        return [self._random.choice(runs[-3:])] if runs else []

    def _work(self) -> Step:
        """Let the nodes do the next thing that is due, on time or late."""
        now = self._model.now
        at = max(now, self._model.next_work_at() or now + 10 * MINUTE)
        at = min(at, now + 3 * DAY)
        if self._chance(self._late_rate):
            at += self._random.choice((7, 7, 20, 100, 680)) * SECOND
        return Step("work", at, self._chance(0.7) or self.waits_for_alerts)

    def _visit(self) -> Iterator[Step]:
        """Start the nodes at the next trigger, which is always a little late."""
        now, interval = self._model.now, self._model.fleet.interval
        at = now + (self.start - now) % interval + 7 * SECOND
        yield Step("stay_down_until", at)
        yield Step("work", at, True)

    def _follow_up(self) -> Iterator[Step]:
        """Take the steps that only make sense in a state that does not last."""
        if self._is_outage and self._chance(0.4):
            yield from self._silence()
        for each in self._existing():
            is_retrying = any(run.is_active for run in self._model.open_runs(each))
            is_past = each.is_one_off and each.when < self._model.now
            if is_past and is_retrying and self._chance(0.3):
                yield Step("reschedule", each, self._on_grid(self._model.now) + MINUTE)
            if _is_elsewhere(each) and self._chance(0.35):
                yield Step("edit", each, {"environments": ""})
            if (
                each.is_paused
                and not _is_elsewhere(each)
                and self._chance(0.1 if each.paused_until else 0.35)
            ):
                missed = [None, "from_now", "misfire", "latest"]
                missed += ["all"] * (len(self._model.due_times(each)) < 5)
                yield Step("resume", each, self._random.choice(missed))

    def _disturb_jobs(self) -> Iterator[Step]:
        """Do what a user tries when a job takes long."""
        existing = self._existing()
        runs = [e for e in self._model.runs if e.state == "running" and e.schedule in existing]
        runs = [e for e in runs if self._model.count_held_up(e.schedule) >= self._ignored_skips]
        if runs and self._chance(0.6 if self._is_stuck else 0.1):
            run = self._random.choice(runs)
            schedule = run.schedule
            steps = [Step("edit", schedule, self._timeout_change(schedule))] * 4
            steps += [Step("edit", schedule, self._random.choice(self._changes(schedule)))]
            steps += [Step("cancel", run)] * (not run.is_asked_to_stop)
            steps += [Step("pause", schedule)] * (not schedule.is_paused)
            yield self._random.choice(steps)

    def _timeout_change(self, schedule: Schedule) -> dict[str, Any]:
        name = self._random.choice([each for each in TIMEOUTS if schedule[each]] or TIMEOUTS)
        values = [each for each in (None, None, *_EDITED_TIMEOUTS) if each != schedule[name]]
        # With jitter, chance would decide whether a retry fits into the total timeout.
        change = {name: self._random.choice(values), "backoff_jitter": "none"}
        return change if change[name] else change | {"retry_on_timeout": False}

    def _run_now(self) -> Iterator[Step]:
        for each in self._pick(self._existing()):
            arguments = self._arguments() if self._chance(0.5) else None
            yield Step("run_now", each, arguments, self._chance(0.7))

    def _burst(self) -> Iterator[Step]:
        """Queue many manual runs, as a view does for each upload."""
        rng, schedules = self._burst_random, self._existing()
        if rng.random() >= self._burst_rate or not schedules:
            return
        self._burst_rate = 0
        schedule, has_arguments = rng.choice(schedules), rng.random() < 0.5
        self._model.covered.add(("burst", schedule["overlap"]))
        for _ in range(rng.choice(_BURST_SIZES)):
            yield Step("run_now", schedule, self._arguments() if has_arguments else None, True)

    def _run_at(self) -> Iterator[Step]:
        for each in self._pick(self._existing()):
            times = [run.scheduled_at for run in self._model.runs if run.schedule is each]
            at = self._random.choice([self.start - 3 * DAY, *times]).replace(microsecond=0)
            yield Step("run_at", each, at, self._chance(0.7))

    def _backfill(self) -> Iterator[Step]:
        periodic = [each for each in self._existing() if isinstance(each.when, timedelta)]
        for each in self._pick(periodic):
            last = self.start - self._random.randint(1, 400) * DAY
            if not self._model.open_runs(each) and self._chance(0.4):
                last = each.decided_until.replace(microsecond=0)
            first = last - self._random.randint(1, 3) * each.when + GRID
            if any(not is_holiday(each, at) for at in between(each, first, last)):
                yield Step("backfill", each, first, last)

    def _retry(self) -> Iterator[Step]:
        for run in self._failed_run():
            yield Step("retry", run)

    def _pause(self, until: datetime | None = None) -> Iterator[Step]:
        for each in self._pick(self._unpaused()):
            yield Step("pause", each, until)

    def _unpaused(self) -> list[Schedule]:
        now = self._model.now
        return [e for e in self._existing() if not e.is_paused or e.pause_has_ended(now)]

    def _timed_pause(self) -> Iterator[Step]:
        duration = self._random.choice((6, 12, 25)) * MINUTE + GRID / 2
        yield from self._pause(self._on_grid(self._model.now) + duration)

    def _pause_into_outage(self) -> Iterator[Step]:
        """End a pause just before a scheduled time, while no node runs."""
        soon = self._on_grid(self._model.now) + MINUTE
        for each in self._pick(self._unpaused()):
            at = self._random.choice(between(each, soon, soon + 2 * DAY)[:3] or [soon])
            yield Step("pause", each, at - GRID / 2)
            yield Step("stay_down_until", at + self._random.choice((1, 6, 70, 400)) * GRID)
            if self._chance(0.3):
                yield from self._random.choice((self._timed_pause, self._reschedule))()

    def _deploy(self) -> Iterator[Step]:
        fleet = self._model.fleet
        yield Step("deploy", replace(fleet, queues=() if fleet.queues else ("default",)))

    def _edit(self) -> Iterator[Step]:
        for each in self._pick(self._existing()):
            changes = self._changes(each)
            # The manual does not say whether this one applies to an attempt that has begun.
            if all(run.state == "queued" for run in self._model.open_runs(each)):
                changes.append({"max_attempts": self._random.choice((1, 2, 3))})
            yield Step("edit", each, self._random.choice(changes))

    def _changes(self, schedule: Schedule) -> list[dict[str, Any]]:
        rng = self._random
        return [
            {"arguments": self._arguments()},
            {"job": rng.choice(FOLLOWER_JOBS if schedule.when is None else ROOT_JOBS)},
            self._timeout_change(schedule),
            *({name: rng.choice(options.OPTIONS[name].values)} for name in _EDITED),
        ]

    def _reschedule(self) -> Iterator[Step]:
        for each in self._pick(
            [each for each in self._existing() if isinstance(each.when, timedelta | datetime)]
        ):
            when = self._soon() if each.is_one_off else self._random.choice(_PERIODS)
            if when != each.when:
                yield Step("reschedule", each, when)

    def _delete(self) -> Iterator[Step]:
        if len(existing := self._existing()) > 1:
            yield Step("delete", *self._pick(existing))

    def _prune(self) -> Iterator[Step]:
        if self._model.now < self.start + DAY:
            yield from self._long_break()
        # Nodes prune only after they have looked for alerts.
        yield Step("work", self._model.now, True)
        if not any(run.state == "running" for run in self._model.runs):
            yield Step("prune")
            yield Step("apply_again")

    def _silence(self) -> Iterator[Step]:
        for run in self._failed_run():
            until = self._on_grid(self._model.now) + self._random.choice((1, 1, 15)) * MINUTE
            yield Step("silence", run, self._chance(0.7), until - GRID / 2)

    def _environment(self) -> Iterator[Step]:
        if self._chance(0.4) and not any(map(_is_elsewhere, self._model.schedules)):
            for each in self._pick(self._existing()):
                yield Step("edit", each, {"environments": "qa"})
        else:
            yield from self._visit_staging()

    def _visit_staging(self) -> Iterator[Step]:
        yield Step("enter", "staging")
        if self._chance(0.7):
            yield from self._random.choice((self._run_now, self._backfill, self._retry))()
        yield from self.tasks.turn()
        if self._chance(0.8):
            yield self._work()
        yield Step("enter", "production")

    def _short_break(self) -> Iterator[Step]:
        duration = self._random.choice((3, 11, 25, 60)) * MINUTE
        yield Step("stay_down_until", self._on_grid(self._model.now) + duration)

    def _long_break(self) -> Iterator[Step]:
        hours = (5, 25, 64, 64, 220) if self._is_sparse else (13, 25, 25, 60)
        duration = self._random.choice(hours) * 60 * MINUTE
        yield Step("stay_down_until", self._on_grid(self._model.now) + duration)


def _is_elsewhere(schedule: Schedule) -> bool:
    return not schedule.runs_in("production")
