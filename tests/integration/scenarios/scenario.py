"""Play one seed against the model and, if there is a driver, against the product."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from tests.integration.scenarios.alerts import LONGEST_DELAY
from tests.integration.scenarios.generator import Generator
from tests.integration.scenarios.model import Model
from tests.integration.scenarios.values import ENVIRONMENTS, Run, Step, expect, show

if TYPE_CHECKING:
    from tests.integration.scenarios.driver import Driver

# Each step and each attempt takes this long, so that no two of them have the same time.
_MOMENT = timedelta(milliseconds=3)


class Scenario:
    def __init__(self, seed: int, driver: Driver | None = None) -> None:
        self.model = Model()
        self.log: list[str] = []
        self._generator = Generator(seed, self.model)
        self._driver = driver

    def play(self) -> None:
        """Raise Mismatch at the first difference between the product and the model."""
        for name in reversed(ENVIRONMENTS):
            self._perform(Step("enter", name))
            self._send_alerts()
        for step in self._generator.steps():
            self._perform(step)
        for name, alerts in self.model.alerts.items():
            self._perform(Step("enter", name))
            while self._driver and alerts.has_work():
                self._send_alerts()
                self._move_to(self.model.now + LONGEST_DELAY)

    def _note(self, text: str) -> None:
        self.log.append(f"{show(self.model.now)}  {text}")

    def _move_to(self, at: datetime) -> None:
        self.model.now = max(at, self.model.now) + _MOMENT
        if self._driver:
            self._driver.move_to(self.model.now)

    def _perform(self, step: Step) -> None:
        if step.name == "work":
            self._work(*step.arguments)
            return
        self._move_to(self.model.now)
        if step.name == "create":
            (schedule,) = step.arguments
            self._note(f"create({schedule}, {show(schedule.when)}, {show(schedule.options)})")
        else:
            self._note(str(step))
        must_refuse = bool(step.apply(self.model))
        if self._driver:
            has_refused = bool(step.apply(self._driver))
            expect(
                has_refused == must_refuse, f"It was {'refused' if has_refused else 'accepted'}."
            )
        if step.name == "stay_down_until":
            self._move_to(*step.arguments)

    def _work(self, at: datetime, sends_alerts: bool) -> None:
        self._move_to(at)
        self._note("a node works" + ("" if sends_alerts else ", and stops before it sends alerts"))
        self.model.start_node()
        if not (self._driver.work(self._on_attempt) if self._driver else self._rehearse()):
            return
        missing = self.model.next_run()
        expect(missing is None, f"The node is idle, but has not started {missing}.")
        if sends_alerts:
            self._send_alerts()

    def _rehearse(self) -> bool:
        """Stand in for a node that follows the model. Return False if it died."""
        while run := self.model.next_run():
            if self._attempt(run)[0] == "crash":
                return False
        return True

    def _on_attempt(self, seen: dict[str, Any]) -> tuple[str, Any, Any]:
        return self._attempt(self.model.identify(seen))

    def _attempt(self, run: Run) -> tuple[str, Any, Any]:
        self.model.begin(run)
        behaviour = self._generator.behaviour(run)
        self._note(f"  attempt {run.attempt} of {run} (#{run.id}): {behaviour.error or 'returns'}")
        if behaviour.meanwhile:
            self._perform(behaviour.meanwhile)
        self._move_to(self.model.now)
        checkpoint = {"line": len(self.log)} if behaviour.saves_checkpoint else None
        run.checkpoint, result = checkpoint or run.checkpoint, len(self.log)
        if behaviour.error != "crash":
            self.model.finish(run, behaviour.error, result)
        return behaviour.error, checkpoint, result

    def _send_alerts(self) -> None:
        if self._driver is None:
            return
        self._move_to(self.model.now)
        messages = self._driver.send_alerts()
        for each in messages:
            self._note(f"  {each.recipient} hears '{each.event}' of {each.key} (#{each.run_id})")
        self.model.alerts[self.model.environment].delivered(messages, self.model.now)
