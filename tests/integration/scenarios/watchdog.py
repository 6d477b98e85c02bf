"""The general rule for alerts, checked against the messages that were sent.

A schedule that was due and has not succeeded since has an unresolved alert, unless one of the
``EXCUSES`` applies. With run_all, no later run or earlier alert makes up for a missed time. The
rule does not know which events alert, so it also finds a gap that the product and the model share.
The alerts guide has the same list: change them together.
"""

import itertools
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime

from tests.integration.scenarios.alerts import GATHER, LONGEST_DELAY
from tests.integration.scenarios.model import Model
from tests.integration.scenarios.times import SECOND, is_holiday
from tests.integration.scenarios.values import (
    BLOCKED_AFTER_SKIPS,
    Message,
    Mismatch,
    Run,
    Schedule,
    show,
)

# Longer than the grace period, the interval between checks for stalls, and that between messages.
LOOK_INTERVAL = GATHER + SECOND
# A stall must last, be found, be confirmed and be sent.
LOOKS = 4


class Unreported(Mismatch):
    """A schedule's work is not done, and nobody knows."""


def _is_owed(run: Run) -> bool:
    """Return whether it was missed although the user asked for every time to run."""
    schedule = run.schedule
    return run.reason == "misfire" and schedule["misfire"] == "run_all" and not schedule.is_one_off


def _is_silenced(model: Model, run: Run) -> bool:
    """In a scenario, each schedule has recipients for the default events."""
    return run.is_broken and model.alerts[run.environment].has_silenced(run)


def _was_stopped_by_user(model: Model, run: Run) -> bool:
    schedule = run.schedule
    return (
        _is_turned_off(model, schedule)
        or (not (run.is_open or _is_owed(run)) and run.became_due_at <= schedule.turned_on_at)
        or run.reason in ("edited", "environment")
        or (run.state == "cancelled" and not run.is_replaced)
    )


def _was_ended_by_option(_model: Model, run: Run) -> bool:
    schedule = run.schedule
    if run.reason == "misfire":
        is_chosen = schedule["misfire"] == "skip" or schedule["catchup_window_seconds"]
        return bool(is_chosen) or run.is_past_deadline or run.is_beyond_catchup_max
    return run.reason in ("calendar", "expired") or (run.state == "cancelled" and run.is_replaced)


def _is_below_alert_after(model: Model, run: Run) -> bool:
    return run.is_broken and max(1, len(model.failures(run.schedule))) < run.schedule["alert_after"]


def _is_not_blocked_yet(model: Model, run: Run) -> bool:
    if not (run.is_open or run.reason == "overlap"):
        return False
    runs = model.open_runs(run.schedule)
    limits = [each.times_out_at for each in runs if each.state == "running"]
    if limits and all(limit and model.now <= limit for limit in limits):
        return True
    return model.count_held_up(run.schedule) < BLOCKED_AFTER_SKIPS


def _has_had_no_node(model: Model, run: Run) -> bool:
    """The rule is checked after the nodes have worked, and only for their environment."""
    return run.environment not in (None, model.environment)


EXCUSES: dict[str, Callable[[Model, Run], bool]] = {
    "It has no recipient for the event, or the error is silenced.": _is_silenced,
    "A user paused, deleted or rescheduled it, limited it to other environments, "
    "or cancelled the run.": _was_stopped_by_user,
    "An option skipped or ended the run: a holiday calendar, misfire='skip', "
    "catchup_window_seconds, catchup_max, a start deadline "
    "or overlap='replace'.": _was_ended_by_option,
    "Fewer than alert_after runs have failed.": _is_below_alert_after,
    "The run is waiting or running, or was skipped for overlap, "
    "and the schedule is not blocked yet.": _is_not_blocked_yet,
    "No node has run since.": _has_had_no_node,
}


def _is_turned_off(model: Model, schedule: Schedule) -> bool:
    is_elsewhere = not schedule.runs_in(model.environment)
    return schedule.is_paused_by_user or schedule.is_deleted or is_elsewhere


def _unexcused(model: Model, schedule: Schedule) -> Iterator[str]:
    """Describe what has been due since the schedule's last success, and has no excuse."""
    runs = [run for run in model.runs if run.schedule is schedule]
    successes = [run.finished_at for run in runs if run.state == "succeeded"]
    for run in runs:
        if (
            run.is_automatic
            and not _is_owed(run)
            and all(at < run.became_due_at for at in successes)
        ):
            # One run does the work of all the times that were missed with it.
            actual = run.made_up_by or run
            if not any(applies(model, actual) for applies in EXCUSES.values()):
                yield f"{actual} is {actual.state} ({actual.reason or 'no reason'})"
    if not _is_turned_off(model, schedule):
        for due_at in model.due_times(schedule)[-1:]:
            if all(at < due_at for at in successes) and not is_holiday(schedule, due_at):
                yield f"it has no run for {show(due_at)}"


@dataclass
class _Suspicion:
    cause: str
    looked_at: datetime
    looks: int = 1


class Watchdog:
    def __init__(self, model: Model) -> None:
        self._model = model
        # The unresolved alerts: the schedule's key, environment, recipient, and if it is a stall.
        self._open: set[tuple[str, str, str, bool]] = set()
        # The runs that an alert was about.
        self._reported: set[int | None] = set()
        self._suspicions: dict[str, dict[Schedule, _Suspicion]] = {e: {} for e in model.alerts}

    @property
    def _here(self) -> dict[Schedule, _Suspicion]:
        return self._suspicions[self._model.environment]

    def needs_look(self) -> bool:
        """Return whether an alert is missing that the nodes may need more time to raise."""
        return any(each.looks < LOOKS for each in self._here.values())

    def awaits_email(self) -> bool:
        return any(each.looks == LOOKS for each in self._here.values())

    def receive(self, messages: Iterable[Message]) -> None:
        for each in messages:
            alert = (each.key, self._model.environment, each.recipient, each.is_stall)
            if each.event == "recovered":
                self._open.discard(alert)
            # Nothing resolves a late event, so it would excuse the schedule for good.
            elif each.event != "late":
                self._open.add(alert)
                self._reported.add(each.run_id)
                for suspicions in self._suspicions.values():
                    for schedule in [e for e in suspicions if e.key == each.key]:
                        del suspicions[schedule]

    def look(self) -> None:
        """Note the missing alerts, when the nodes are idle and have looked for stalls."""
        now, alerted = self._model.now, {key for key, *_rest in self._open}
        for schedule in self._model.schedules:
            cause = schedule.key not in alerted and next(_unexcused(self._model, schedule), "")
            cause = cause or next(self._unreported_times(schedule), "")
            known = self._here.get(schedule)
            if not cause:
                self._here.pop(schedule, None)
            elif not known:
                self._here[schedule] = _Suspicion(cause, now)
            elif known.looks < LOOKS and now - known.looked_at >= LOOK_INTERVAL:
                self._here[schedule] = _Suspicion(cause, now, known.looks + 1)

    def _unreported_times(self, schedule: Schedule) -> Iterator[str]:
        owed = [run for run in self._model.runs if run.schedule is schedule and _is_owed(run)]
        for run in itertools.takewhile(lambda run: run.id not in self._reported, reversed(owed)):
            if not any(applies(self._model, run) for applies in EXCUSES.values()):
                yield f"run_all has dropped {run}"

    def check(self) -> None:
        """Raise Unreported if the nodes have had enough time to send a missing alert."""
        for schedule, each in self._here.items():
            has_waited = self._model.now - each.looked_at > LONGEST_DELAY
            if each.looks == LOOKS and ("hook" in schedule.recipients or has_waited):
                raise Unreported(f"{schedule} has no open alert, although {each.cause}.")
