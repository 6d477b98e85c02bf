"""Scenarios with a node that sleeps. Its runs and alerts must be those of one that stays awake.

While the node sleeps, it does not poll, sweep or send, although the model expects it to. Before
time passes, a node that stays awake also takes a turn at the last moment of that sleep. It must
find nothing to do, and its turn is rolled back.
"""

import contextlib
import os
from datetime import datetime, timedelta
from typing import Any

from distcron_app import models
from distcron_app.conf import get_config
from distcron_app.database.connection import connection
from distcron_app.lifecycle import nodes
from distcron_app.locks.wakeup_pipes import PipeListener
from distcron_app.notifications import pings, wake_times
from distcron_app.scheduler.housekeeping.sweeper import Sweeper
from distcron_app.scheduler.sleeping import Wake, next_wake
from distcron_app.testing.jobs import commit_callbacks
from tests.integration.scenarios.driver import Driver, _send_alerts
from tests.integration.scenarios.node import _ScenarioClock
from tests.integration.scenarios.scenario import Scenario
from tests.integration.scenarios.times import SECOND
from tests.integration.scenarios.values import Message, Mismatch, Step

# Longer than the interval between checks for stalls.
TURN = 11 * SECOND
_MAX_EXTRA_TURNS = 4
_WATCHED = {
    models.Run: ("pk", "state", "reason", "attempt"),
    models.Schedule: ("pk", "state", "next_run_at"),
    models.Backfill: ("pk", "state"),
    models.Node: ("pk", "state"),
    models.Notification: ("pk", "event", "sent_at", "tries", "ended_at"),
    models.Incident: ("schedule", "alerted_at", "cleared_at"),
    models.ParallelIncident: ("schedule", "alerted_at", "cleared_at"),
    models.NotificationLook: ("pinged_at",),
}


class Overslept(Mismatch):
    """A node that stays awake would have done something during a sleep."""


def _rows() -> set[tuple[Any, ...]]:
    found = set()
    for model, columns in _WATCHED.items():
        found |= {(model.__name__, *row) for row in model.objects.values_list(*columns)}
    return found - {("NotificationLook", None)}


class SleepingDriver(Driver):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.wake: Wake | None = None
        self.sleep_count = 0
        self._sweeper: Sweeper | None = None
        self._pipe = PipeListener(lambda: None)
        self._pipe.start()
        self._pipe.stop()
        self._stack.callback(self._pipe.close)

    @property
    def now(self) -> datetime:
        return self._clock.now

    @property
    def is_asleep(self) -> bool:
        if self._take_wakeups() or not self._nodes:
            self.wake = None
        return bool(self.wake and self.wake.allows_sleep and self.now < self.wake.at - SECOND)

    def try_to_sleep(self) -> None:
        self._take_wakeups()
        self.wake = next_wake(get_config())
        self.sleep_count += self.wake.allows_sleep

    def move_to(self, at: datetime) -> None:
        if at - self.now > SECOND and self.is_asleep:
            super().move_to(min(at, self.wake.at - SECOND))
            self._expect_nothing_to_do()
        super().move_to(at)

    def sweep(self) -> None:
        if not self.is_asleep:
            super().sweep()

    def poll(self, node: int, source: str) -> list[dict[str, Any]]:
        return [] if self.is_asleep else super().poll(node, source)

    def send_alerts(self, *, checks_stalls: bool) -> list[Message]:
        return [] if self.is_asleep else super().send_alerts(checks_stalls=checks_stalls)

    def take_turn(self) -> list[int]:
        """Do all that a node does, except calling jobs. Return the runs that it has started."""
        self.keep_nodes_alive()
        config, node = get_config(), self._nodes[0]
        nodes.declare_dead()
        self._sweeper = self._sweeper or Sweeper(config=config, clock=_ScenarioClock())
        result = self._sweeper.sweep(node._id, node.jobs, database_up_seconds=0)
        started = []
        for source in () if result.maintenance else ("queue", "tasks", "schedules"):
            started += [context.run_id for _assignment, context in node.poll(source)]
        _send_alerts(checks_stalls=True)
        if config.ping_url:
            pings.ping_fleet(config)
        return started

    def _stop_nodes(self) -> None:
        self.wake = self._sweeper = None
        super()._stop_nodes()

    def _expect_nothing_to_do(self) -> None:
        before, savepoint = _rows(), connection.savepoint()
        self.take_turn()
        changes = _rows() ^ before
        connection.savepoint_rollback(savepoint)
        if changes:
            raise Overslept(f"The node sleeps {self.wake}, but at {self.now} there is {changes}.")

    def _take_wakeups(self) -> bool:
        with contextlib.suppress(BlockingIOError):
            return bool(os.read(self._pipe.descriptor, 65_536))
        return False


class SleepingScenario(Scenario):
    """The node also takes the turns that it asks for to send alerts, and then sleeps if it may."""

    _driver: SleepingDriver

    def __init__(self, seed: int, driver: SleepingDriver) -> None:
        super().__init__(seed, driver)
        self._checks_alerts = True

    def _perform(self, step: Step) -> None:
        with contextlib.nullcontext() if step.name == "work" else commit_callbacks():
            super()._perform(step)

    def _work(self, at: datetime, sends_alerts: bool) -> None:
        for _ in range(_MAX_EXTRA_TURNS):
            wake = self._driver.wake
            if wake is None or wake.reason not in wake_times.WORK:
                break
            turn_at = max(wake.at, self.model.now + TURN)
            if turn_at + timedelta(minutes=1) >= at:
                break
            self._work_and_sleep(turn_at)
        self._work_and_sleep(at)

    def _work_and_sleep(self, at: datetime) -> None:
        super()._work(at, sends_alerts=True)
        if self._driver.is_asleep:
            return
        self._driver.wake = None
        if self._driver._nodes and not self._jobs:
            self._sweep()
            self._send_alerts(has_worked=True)
            self._driver.try_to_sleep()
            self._note(f"  the node is next needed {self._driver.wake}")
