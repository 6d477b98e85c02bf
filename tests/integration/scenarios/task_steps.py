"""Choose the tasks of a scenario, and what callers and users do with them.

These choices have their own random numbers, so they do not change the scenarios without tasks.
"""

import random
from collections.abc import Iterator
from datetime import timedelta

from tests.integration.scenarios import options
from tests.integration.scenarios.model import Model
from tests.integration.scenarios.times import DAY, MINUTE, SECOND
from tests.integration.scenarios.values import TASK_MODULE, Call, Run, Schedule, Step

_SHARE_OF_SCENARIOS = 0.25
_ACTIONS = {"enqueue": 8, "burst": 1, "pause": 2, "retry": 3, "cancel": 2, "repair_clock": 2}
_DELAYS = (None, None, None, -MINUTE, 25 * SECOND, 7 * MINUTE, 2 * DAY, 400 * DAY)
# The last is more than a node claims at once.
_BURST_SIZES = (4, 18)


class TaskSteps:
    def __init__(self, seed: int, model: Model) -> None:
        self._random = random.Random(f"tasks {seed}")
        self._model = model
        self._tasks: list[Schedule] = []
        self._has_had_burst = False
        self.are_used = self._random.random() < _SHARE_OF_SCENARIOS
        self.end_with_pruning = self.are_used and self._random.random() < 0.3

    def set_up(self) -> Iterator[Step]:
        if not self.are_used:
            return
        rng = self._random
        key = rng.choice(("", "", "", "tasks", "task-{number}"))
        for name in ("send", "resize")[: rng.choice((1, 2))]:
            path = f"{TASK_MODULE}.{name}"
            task = Schedule(f"task-{path.replace('.', '-')}", None, {"job": f"task:{path}"})
            options.choose_for_task(task, rng, key)
            self._tasks.append(task)
            yield Step("create", task)

    def turn(self) -> Iterator[Step]:
        """Take the steps between two turns of the nodes."""
        if not self.are_used:
            return
        rng = self._random
        for task in self._tasks:
            if task.is_paused and rng.random() < 0.35:
                yield Step("resume", task, None)
        for name in rng.choices(list(_ACTIONS), list(_ACTIONS.values()), k=rng.choice((1, 2, 4))):
            yield from getattr(self, f"_{name}")()

    def _enqueue(self, task: Schedule | None = None) -> Iterator[Step]:
        rng = self._random
        delay: timedelta | None = rng.choice(_DELAYS)
        call = Call(
            number=rng.randint(1, 3),
            priority=rng.choice((0, 0, -100, 100)),
            queue=rng.choice(("default", "default", "default", "reports")),
            run_after=delay and self._model.now + delay,
            commits=rng.random() < 0.85,
        )
        yield Step("enqueue", task or rng.choice(self._tasks), call)

    def _burst(self) -> Iterator[Step]:
        if not self._has_had_burst:
            self._has_had_burst, task = True, self._random.choice(self._tasks)
            for _ in range(self._random.choice(_BURST_SIZES)):
                yield from self._enqueue(task)

    def _pause(self) -> Iterator[Step]:
        task = self._random.choice(self._tasks)
        if not task.is_paused:
            yield Step("pause", task, self._random.choice((None, self._model.now + 6 * MINUTE)))

    def _retry(self) -> Iterator[Step]:
        for run in self._one_of("failed", "lost", "cancelled"):
            yield Step("retry", run)

    def _cancel(self) -> Iterator[Step]:
        for run in self._one_of("queued", "running"):
            if not run.is_asked_to_stop:
                yield Step("cancel", run)

    def _repair_clock(self) -> Iterator[Step]:
        yield Step("repair_clock")

    def _one_of(self, *states: str) -> list[Run]:
        runs = [run for run in self._model.runs if run.is_task and run.state in states]
        runs = [run for run in runs if not run.may_be_pruned]
        return [self._random.choice(runs)] if runs else []
