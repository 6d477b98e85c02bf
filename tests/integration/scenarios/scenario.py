"""Play one seed against the model and, if there is a driver, against the product."""

from datetime import datetime, timedelta

from tests.integration.scenarios import contexts, history, results
from tests.integration.scenarios.alerts import LONGEST_DELAY
from tests.integration.scenarios.generator import Generator
from tests.integration.scenarios.model import Model
from tests.integration.scenarios.predictions import Prediction
from tests.integration.scenarios.values import (
    ENVIRONMENTS,
    PUNCTUAL,
    Behaviour,
    Run,
    Step,
    expect,
    show,
)
from tests.integration.scenarios.watchdog import LOOK_INTERVAL, LOOKS, Watchdog
lazy from tests.integration.scenarios.driver import Driver

# Each step and each attempt takes this long, so that no two of them have the same time.
_MOMENT = timedelta(milliseconds=3)
# A node may wait half a second for a run that has just started, or after losing a lock.
_PATIENCE = timedelta(milliseconds=600)
# These steps replace the nodes, which first finish their jobs, and are killed if one hangs.
_RESTARTS = ("enter", "deploy", "stay_down_until")
_FOLLOW = {
    "queue": history.follow_queue,
    "tasks": history.follow_queue,
    "schedules": history.follow_schedules,
}


class Scenario:
    def __init__(self, seed: int, driver: Driver | None = None) -> None:
        self.model = Model(driver and driver.start_delay)
        self.log: list[str] = []
        self.generator = Generator(seed, self.model)
        self._driver = driver
        self._checks_alerts = driver is not None and self.generator.checks_alerts
        self._jobs: dict[Run, Behaviour] = {}
        self._history = history.History({}, {})
        self._result_stages: dict[Run, tuple[str, int, bool]] = {}
        self._predictions: list[Prediction] = []
        self._watchdog = Watchdog(self.model)

    def play(self) -> None:
        """Raise Mismatch at the first difference between the product and the model."""
        self._move_to(self.generator.start)
        for name in reversed(ENVIRONMENTS):
            self._perform(Step("enter", name))
            self._send_alerts()
        for step in self.generator.steps():
            self._perform(step)
            if step.name == "work" and self.generator.waits_for_alerts:
                self._wait_for_alerts()
        self._wait_for_alerts()
        for name, alerts in self.model.alerts.items():
            self._perform(Step("enter", name))
            while self._checks_alerts and (alerts.has_work() or self._watchdog.awaits_email()):
                self._send_alerts()
                self._move_to(self.model.now + LONGEST_DELAY)

    def _wait_for_alerts(self) -> None:
        """Keep the nodes working for a few minutes if an alert is missing."""
        for _ in range(LOOKS - 1):
            if self._watchdog.needs_look():
                self._work(self.model.now + LOOK_INTERVAL, sends_alerts=True)

    def _note(self, text: str) -> None:
        self.log.append(f"{show(self.model.now)}  {text}")

    def _move_to(self, at: datetime) -> None:
        at = max(at, self.model.now) + _MOMENT
        self.model.now = at.replace(microsecond=at.microsecond // 1000 * 1000)
        if self._driver:
            self._driver.move_to(self.model.now)

    def _compare(self, known: history.History | None = None) -> None:
        self.model.fire_links()
        if self._driver:
            self._history = known or self._driver.history()
            history.compare(self.model, self._history)
            self._compare_results()

    def _compare_results(self) -> None:
        """Read the result of each task that has changed."""
        for run in self.model.runs:
            stage = (run.state, run.attempt, run.is_pruned)
            if run.is_task and self._result_stages.get(run) != stage:
                self._result_stages[run] = stage
                results.check(run, self._driver.result(run))

    def _perform(self, step: Step) -> None:
        if step.name == "work":
            self._work(*step.arguments)
            return
        while step.name in _RESTARTS and self._jobs:
            self._finish(min(self._jobs, key=lambda run: run.hangs))
        if step.name in _RESTARTS:
            self._predictions.clear()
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
        if step.name not in _RESTARTS:
            self._compare()
        if step.name == "stay_down_until":
            self._move_to(*step.arguments)

    def _work(self, at: datetime, sends_alerts: bool) -> None:
        """Let the nodes work until they are idle, or have died."""
        if at - self.model.now > PUNCTUAL:
            self._predict()
        self._move_to(at)
        self._note("nodes work")
        if self._driver:
            self._driver.keep_nodes_alive()
        if self.model.needs_sweep() or self.generator.is_sampled():
            self._sweep()
        has_waited = False
        while True:
            if ended := next(filter(self._has_ended, self._jobs), None):
                if not self._finish(ended):
                    return
            elif self.model.needs_sweep():
                self._sweep()
            elif self._poll() if self._driver else self._rehearse():
                has_waited = False
            elif work := self.model.pending():
                expect(not has_waited, f"The nodes are idle, but have not dealt with {work[0]}.")
                self._move_to(self.model.now + _PATIENCE)
                has_waited = True
            else:
                break
        if self._driver:
            history.compare_next_runs(self.model, self._history)
        for each in self._predictions:
            if each.holds_at(self.model.now):
                each.check(self.model.runs, self.model.now)
        if sends_alerts:
            self._send_alerts(has_worked=True)

    def _predict(self) -> None:
        settled = list(filter(self.model.is_settled, self.model.schedules)) if self._driver else []
        known = {each.schedule for each in self._predictions if each.holds_at(self.model.now)}
        if settled and (not known.issuperset(settled) or self.generator.is_sampled()):
            self._predictions += self._driver.predict(settled)

    def _sweep(self) -> None:
        self._move_to(self.model.now)
        self.model.sweep()
        if self._driver:
            self._driver.sweep()
        self._compare()

    def _poll(self) -> bool:
        """Poll until something changes. Return False if no node finds anything to do."""
        self._move_to(self.model.now)
        for node, source in self.generator.polls():
            started, after = self._driver.poll(node, source), self._driver.history()
            if after == self._history:
                continue
            self._note(f"  node {node} finds work in the {source}")
            _FOLLOW[source](self.model, self._history, after)
            self._compare(after)
            for seen in sorted(started, key=lambda seen: seen["fencing_token"]):
                is_task = seen["job"].startswith("task:")
                expect(is_task == (source == "tasks"), f"{seen['job']} took the wrong slot.")
                contexts.check(self.model.runs, seen)
            self._begin_jobs()
            return True
        return False

    def _rehearse(self) -> bool:
        """Stand in for a node that follows the model."""
        if work := self.model.pending():
            (self.model.take if isinstance(work[0], Run) else self.model.decide)(work[0])
            self.model.fire_links()
            self._begin_jobs()
        return bool(work)

    def _begin_jobs(self) -> None:
        for run in self.model.open_runs():
            if run.state == "running" and run not in self._jobs:
                job = self._jobs[run] = self.generator.behaviour(run)
                run.ends_at = min(filter(None, (self.model.now + job.duration, run.times_out_at)))
                plan = "hangs" if run.hangs else f"takes {run.ends_at - self.model.now}"
                self._note(f"  attempt {run.attempt} of {run} (#{run.id}) {plan}")

    def _has_ended(self, run: Run) -> bool:
        return run.ends_at <= self.model.now or (run.is_asked_to_stop and self._jobs[run].checks)

    def _finish(self, run: Run) -> bool:
        """End a job. Return False if it takes the nodes down."""
        job = self._jobs.pop(run)
        if step := self.generator.disturbance(run):
            self._perform(step)
        if job.error == "crash" or run.hangs:
            self._jobs.clear()
            self._perform(Step("crash"))
            return False
        self._move_to(self.model.now)
        error = "stopped" if run.is_asked_to_stop and job.checks else job.error
        if run.ends_at == run.times_out_at and run.ends_at <= self.model.now:
            error = "timeout"
        self._note(f"  #{run.id} ends: {error or 'returns'}")
        checkpoint = {"line": len(self.log)} if job.saves_checkpoint else None
        run.checkpoint, result = checkpoint or run.checkpoint, len(self.log)
        self.model.finish(run, error, result)
        if self._driver:
            self._driver.finish(run, error, checkpoint, result)
        self._compare()
        return True

    def _send_alerts(self, *, has_worked: bool = False) -> None:
        """Like a real node, look for stalls only after catching up."""
        if not self._checks_alerts:
            return
        self._move_to(self.model.now)
        self._note("  a node sends alerts")
        messages = self._driver.send_alerts(checks_stalls=has_worked)
        for each in messages:
            self._note(f"  {each.recipient} hears '{each.event}' of {each.key} (#{each.run_id})")
        self._watchdog.receive(messages)
        if has_worked:
            self._watchdog.look()
        self._watchdog.check()
        self.model.alerts[self.model.environment].delivered(messages, self.model.now)
