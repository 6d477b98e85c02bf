"""Choose the schedules of a scenario, and what users, nodes and jobs do next.

Each scenario favours a few kinds of step, so that rare sequences of them occur.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from tests.integration.scenarios.model import Model
from tests.integration.scenarios.values import (
    DAY,
    DEADLINE,
    GRID,
    JITTER,
    START,
    Run,
    Schedule,
    Step,
)

MINUTE = timedelta(minutes=1)
# At most three schedules share a job, because an email only counts those of a larger outage.
ROOT_JOBS = ("scenario.load", "scenario.export")
FOLLOWER_JOBS = ("scenario.report", "scenario.archive")
_PERIODS = (5 * MINUTE, 10 * MINUTE, 20 * MINUTE)
_OVERLAPS = ("queue_one", "queue_all", "allow", "skip")
_RECIPIENTS = ("", "team@example.com hook", "ops@example.com team@example.com", "hook")
_ACTIONS = (
    *("run_now", "run_at", "backfill", "retry", "pause", "edit", "reschedule", "delete"),
    *("prune", "silence", "environment", "short_break", "long_break"),
)
# Most of a scenario's time goes into these.
_NODE_TURNS = (3, 4, 4, 6)


@dataclass(frozen=True)
class Behaviour:
    """What a job does in one attempt."""

    # The name of its exception, "crash" if the node dies, or "" if it returns.
    error: str
    saves_checkpoint: bool
    # What a user does meanwhile.
    meanwhile: Step | None


class Generator:
    def __init__(self, seed: int, model: Model) -> None:
        self._random = rng = random.Random(seed)
        self._model = model
        favoured = rng.sample(_ACTIONS, 3)
        self._weights = [8 if name in favoured else 1 for name in _ACTIONS]
        self._failure_rate = rng.choice((0.15, 0.5, 0.9))
        self._errors = rng.choice((["OSError"], ["OSError", "OSError", "KeyError", "GiveUp"]))
        self._crash_rate = rng.choice((0, 0.05, 0.25))
        self._disturbance_rate = rng.choice((0, 0.05, 0.2))
        self._has_retries = rng.random() < 0.6
        self._turns = rng.choice(_NODE_TURNS)
        self._number = 0
        # Most schedules then run in both environments.
        self._is_shared = rng.random() < 0.25
        # Alerts are combined, held back and silenced only if schedules keep failing alike.
        self._is_outage = rng.random() < 0.12
        if self._is_outage:
            self._failure_rate, self._errors, self._crash_rate = 0.9, ["OSError"], 0
            self._has_retries, self._turns = False, max(_NODE_TURNS)

    def steps(self) -> Iterator[Step]:
        yield from self._set_up()
        for _ in range(self._turns):
            counts = (0, 0, 1) if self._is_outage else (0, 1, 2, 2, 3)
            for _ in range(self._random.choice(counts)):
                (name,) = self._random.choices(_ACTIONS, self._weights)
                yield from getattr(self, f"_{name}")()
            if self._is_shared and self._chance(0.6):
                yield from self._visit_staging()
            yield from self._follow_up()
            yield self._work()

    def behaviour(self, run: Run) -> Behaviour:
        error = self._random.choice(self._errors) if self._chance(self._failure_rate) else ""
        meanwhile = None
        if self._chance(self._disturbance_rate):
            steps = [Step("delete", run.schedule), Step("pause", run.schedule)]
            edit = Step("edit", run.schedule, self._random.choice(self._changes(run.schedule)))
            meanwhile = self._random.choice([*steps, edit])
        elif self._chance(0.05):
            meanwhile = Step("cancel", run)
        # Otherwise no user could tell what the node had done before it died.
        if self._chance(self._crash_rate) and not self._model.has_unseen_decisions():
            return Behaviour("crash", False, meanwhile)
        return Behaviour(error, self._chance(0.5), meanwhile)

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _arguments(self) -> dict[str, int]:
        self._number += 1
        return {"number": self._number}

    def _set_up(self) -> Iterator[Step]:
        rng, schedules = self._random, []
        for key in ("a", "b", "c")[: 3 if self._is_outage else rng.choice((1, 2, 2, 3))]:
            when = self._soon() if self._chance(0.3) else rng.choice(_PERIODS)
            schedules.append(Schedule(key, when, self._options(ROOT_JOBS[0], when)))
            yield Step("create", schedules[-1])
        for key in ("x", "y")[: rng.choice((0, 1, 1, 2))]:
            parent = rng.choice((schedules[0], schedules[-1]))
            schedules.append(Schedule(key, None, self._options(FOLLOWER_JOBS[0], None)))
            yield Step("create", schedules[-1])
            for event in rng.sample(("succeeded", "failed", "skipped"), rng.choice((1, 2, 3))):
                yield Step("link", parent, event, schedules[-1])

    def _options(self, job: str, when: timedelta | datetime | None) -> dict[str, Any]:
        rng = self._random
        options: dict[str, Any] = {"job": job, "arguments": self._arguments()}
        if self._is_shared and self._chance(0.7):
            options["environments"] = "*"
        if self._has_retries:
            options["max_attempts"] = rng.choice((1, 2, 2, 3))
        if self._chance(0.5):
            options["delivery"] = "at_least_once"
        if self._chance(0.5):
            options["overlap"] = self._overlap(when)
        if self._chance(0.25):
            options["spread_seconds"] = JITTER.seconds
        if self._chance(0.25):
            options["notify"] = rng.choice(_RECIPIENTS)
        if when is not None:
            options["misfire"] = rng.choice(("run_latest", "run_all", "run_all", "skip"))
        if options.get("misfire") != "run_all" and self._chance(0.25):
            options["start_deadline_seconds"] = DEADLINE.seconds
        if isinstance(when, timedelta) and self._chance(0.6):
            options["catchup_window_seconds"] = 3 * when.seconds
        return options

    def _overlap(self, when: timedelta | datetime | None) -> str:
        # A one-off that is told to skip is dropped on request, which is no failure.
        return self._random.choice(_OVERLAPS[:-1] if isinstance(when, datetime) else _OVERLAPS)

    def _on_grid(self, at: datetime) -> datetime:
        return at + (START - at) % GRID

    def _soon(self) -> datetime:
        return self._on_grid(self._model.now) + self._random.choice((2, 6, 12)) * MINUTE

    def _existing(self) -> list[Schedule]:
        schedules = self._model.schedules
        return [each for each in schedules if not each.is_deleted and not each.may_have_expired]

    def _pick(self, schedules: list[Schedule]) -> list[Schedule]:
        """Return one of them, preferably one with open runs, or none if there are none."""
        weights = [1 + 3 * bool(self._model.open_runs(each)) for each in schedules]
        return self._random.choices(schedules, weights) if schedules else []

    def _failed_run(self) -> list[Run]:
        existing = self._existing()
        runs = [run for run in self._model.runs if run.state in ("failed", "lost")]
        runs = [run for run in runs if run.schedule in existing]
        return [self._random.choice(runs[-3:])] if runs else []

    def _work(self) -> Step:
        """Let a node do the next thing that is due. Some stop before they look for alerts."""
        now = self._model.now
        at = self._model.next_work_at() or now + 10 * MINUTE
        return Step("work", self._on_grid(at) if at > now else now, not self._chance(0.15))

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
            if each.is_paused and not _is_elsewhere(each) and self._chance(0.35):
                missed = ["from_now", "from_now", "misfire", "latest"]
                missed += ["all"] * (len(self._model.due_times(each)) < 5)
                yield Step("resume", each, self._random.choice(missed))

    def _run_now(self) -> Iterator[Step]:
        for each in self._pick(self._existing()):
            arguments = self._arguments() if self._chance(0.5) else None
            yield Step("run_now", each, arguments, self._chance(0.7))

    def _run_at(self) -> Iterator[Step]:
        for each in self._pick(self._existing()):
            times = [run.scheduled_at for run in self._model.runs if run.schedule is each]
            at = self._random.choice([START - 3 * DAY, *times]).replace(microsecond=0)
            yield Step("run_at", each, at, self._chance(0.7))

    def _backfill(self) -> Iterator[Step]:
        periodic = [each for each in self._existing() if isinstance(each.when, timedelta)]
        for each in self._pick(periodic):
            last = START - self._random.randint(1, 400) * DAY
            if not self._model.open_runs(each) and self._chance(0.4):
                last = each.decided_until.replace(microsecond=0)
            first = last - self._random.randint(1, 3) * each.when + GRID
            if each.times(first, last):
                yield Step("backfill", each, first, last)

    def _retry(self) -> Iterator[Step]:
        for run in self._failed_run():
            yield Step("retry", run)

    def _pause(self) -> Iterator[Step]:
        for each in self._pick(self._existing()):
            yield Step("pause", each)

    def _edit(self) -> Iterator[Step]:
        for each in self._pick(self._existing()):
            # The manual does not say whether this one applies to an attempt that has begun.
            attempts = {"max_attempts": self._random.choice((1, 2, 3))}
            yield Step("edit", each, self._random.choice([*self._changes(each), attempts]))

    def _changes(self, schedule: Schedule) -> list[dict[str, Any]]:
        rng = self._random
        return [
            {"arguments": self._arguments()},
            {"job": rng.choice(FOLLOWER_JOBS if schedule.when is None else ROOT_JOBS)},
            {"overlap": self._overlap(schedule.when)},
            {"notify": rng.choice(_RECIPIENTS)},
        ]

    def _reschedule(self) -> Iterator[Step]:
        for each in self._pick([each for each in self._existing() if each.when]):
            when = self._soon() if each.is_one_off else self._random.choice(_PERIODS)
            if when != each.when:
                yield Step("reschedule", each, when)

    def _delete(self) -> Iterator[Step]:
        if len(existing := self._existing()) > 1:
            yield Step("delete", *self._pick(existing))

    def _prune(self) -> Iterator[Step]:
        if self._model.now < START + DAY:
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
        if self._chance(0.8):
            yield self._work()
        yield Step("enter", "production")

    def _short_break(self) -> Iterator[Step]:
        duration = self._random.choice((3, 11, 25, 60)) * MINUTE
        yield Step("stay_down_until", self._on_grid(self._model.now) + duration)

    def _long_break(self) -> Iterator[Step]:
        duration = self._random.choice((13, 25, 25, 60)) * 60 * MINUTE
        yield Step("stay_down_until", self._on_grid(self._model.now) + duration)


def _is_elsewhere(schedule: Schedule) -> bool:
    return not schedule.runs_in("production")
