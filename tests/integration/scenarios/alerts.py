"""The manual's rules for alerts: what each recipient must hear, and what it must not."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from tests.integration.scenarios.values import Message, Run, Schedule, expect, show

REMINDER = timedelta(hours=12)
GATHER = timedelta(seconds=60)
# An email about a known outage is held for up to an hour.
LONGEST_DELAY = timedelta(hours=1) + 2 * GATHER
_BURSTS = {"catch-up", "backfill", "run --at"}


@dataclass(eq=False)
class Outcome:
    """Something that a message can be about."""

    run: Run
    event: str
    at: datetime
    error: str = ""
    # The recipients that must hear of it.
    owed: set[str] = field(default_factory=set)
    is_silenced: bool = False
    # A silence began afterwards, and dropped any message that was not sent yet.
    is_silenced_later: bool = False
    # It is a failure below the count of ``alert_after``.
    is_early: bool = False
    # When a node first looked for alerts afterwards.
    noticed_at: datetime | None = None
    heard_at: dict[str, datetime] = field(default_factory=dict)

    @property
    def needs_backfill(self) -> bool:
        """No other alert stands for the times that run_all has dropped, nor does this for any."""
        run = self.run
        is_dropped = run.reason == "misfire" and run.origin != "one-off"
        return is_dropped and run.schedule["misfire"] == "run_all"

    def __str__(self) -> str:
        return f"'{self.event}' of {self.run} (at {show(self.at)})"


@dataclass(frozen=True)
class _Silence:
    # A job's name or a schedule.
    subject: str | Schedule
    error: str

    def covers(self, outcome: Outcome) -> bool:
        run = outcome.run
        return outcome.error == self.error and self.subject in (run.job, run.schedule)


class Alerts:
    """The alerts of one environment."""

    def __init__(
        self,
        environment: str,
        cover: Callable[[str, Iterable[Run]], None],
        has_finished: Callable[[Schedule], bool],
    ) -> None:
        self._has_finished = has_finished
        self._environment = environment
        self._cover = cover
        self._outcomes: list[Outcome] = []
        # Chained runs that queue_one or replace has skipped. They may alert after an edit.
        self._quiet_drops: list[Outcome] = []
        self._silences: dict[_Silence, datetime] = {}

    def ended(self, run: Run, streak: list[Run]) -> None:
        """``streak`` has the consecutive failures of its schedule, latest first."""
        reason, now = run.reason, run.finished_at
        if run.state == "succeeded":
            self._outcomes.append(Outcome(run, "recovered", now))
        elif run.state in ("failed", "lost"):
            stands_for_one_off = run.origin == "backfill" and run.schedule.is_one_off
            if run.is_automatic or stands_for_one_off:
                is_early = run.is_automatic and max(1, len(streak)) < run.schedule["alert_after"]
                self._owe(Outcome(run, run.state, now, run.error, is_early=is_early))
        elif run.origin == "one-off" and reason in ("misfire", "expired", "paused"):
            self._owe(Outcome(run, "failed", now))
        if run.attempt and run.id and run.is_automatic:
            later = (each.run for each in self._counted(run.schedule) if each.run.id > run.id)
            # A failure is not in the streak if a later run has succeeded, in any environment.
            if any(later) or (run.state in ("failed", "lost") and run not in streak):
                self._lose_count(run.schedule)

    def missed(self, run: Run) -> None:
        """The default catch-up window has left a schedule without a run, or run_all without one."""
        self._owe(Outcome(run, "failed", run.finished_at))

    def paused(self, last_failure: Run, now: datetime) -> None:
        self._owe(Outcome(last_failure, "paused", now))

    def pause_ended(self, schedule: Schedule) -> None:
        """A pause that is over before any node has looked for alerts is no longer news."""
        for each in self._of(schedule):
            if each.event == "paused" and each.noticed_at is None:
                each.owed.clear()

    def caught_up(self, run: Run) -> None:
        """A time that a pause has dropped is no failure if the resume backfills it."""
        self._outcomes = [each for each in self._outcomes if each.run is not run]

    def overlapped(self, run: Run, blocking: list[Run], now: datetime) -> None:
        """A chained run alerts, but with queue_one or replace only in a catch-up or a backfill."""
        if run.origin == "chain" and not run.schedule.asks_for_drops:
            self._owe(Outcome(run, "late", now))
            return
        origins = {each.first_in_chain.origin for each in (run, *blocking)}
        # A run that was queued before an outage also catches up after it.
        was_held_up = any(
            first.scheduled_at < run.scheduled_at <= (first.first_started_at or first.scheduled_at)
            for first in (each.first_in_chain for each in blocking)
        )
        # So does the run's own chain, if a manual run was requested while that waited to start.
        own = run.first_in_chain
        began_at = own.first_started_at or own.scheduled_at
        was_held_up |= any(
            own.scheduled_at < each.first_in_chain.scheduled_at <= began_at for each in blocking
        )
        if run.origin == "chain" and (origins & _BURSTS or was_held_up):
            outcome = Outcome(run, "late", now)
            is_burst = all(_runs_back_to_back(each.first_in_chain) for each in (run, *blocking))
            if is_burst and not any(each.attempt for each in blocking):
                self._owe(outcome)
            else:
                self._outcomes.append(outcome)
        elif run.origin == "chain":
            self._quiet_drops.append(Outcome(run, "late", now))

    def retried(self, run: Run) -> None:
        """A failure that a user retries before any node has seen it is no longer final."""
        self._lose_count(run.schedule)
        for each in self._outcomes:
            if each.run is run and each.noticed_at is None:
                each.owed.clear()

    def pruned(self, run: Run) -> None:
        """Failures are counted in the history, so deleting a success can join two streaks."""
        if run.state == "succeeded":
            self._lose_count(run.schedule)

    def edited(self, schedule: Schedule) -> None:
        for each in self._quiet_drops:
            if not each.run.schedule.asks_for_drops and each not in self._outcomes:
                self._outcomes.append(each)
        for each in self._of(schedule):
            each.owed &= self._recipients(schedule)
            # The policy counts as it is when a node looks.
            if each.event == "late" and each.noticed_at is None and schedule.asks_for_drops:
                each.owed.clear()

    def silence(self, run: Run, by_job: bool, until: datetime) -> None:
        silence = _Silence(run.job if by_job else run.schedule, run.error)
        self._silences[silence] = until
        for each in filter(silence.covers, self._outcomes):
            # It drops unsent emails. A webhook still gets what a node has already seen.
            each.owed &= {"hook"} if each.noticed_at else set()
            each.is_silenced_later = True

    def has_silenced(self, run: Run) -> bool:
        return any(e.run is run and (e.is_silenced or e.is_silenced_later) for e in self._outcomes)

    def unreported_runs(self) -> list[Run]:
        return [each.run for each in self._outcomes if each.owed and not each.heard_at]

    def has_work(self) -> bool:
        """Return whether a node has yet to look for alerts, or to send one."""
        return any(
            each.noticed_at is None or not all(self._knows(name, each) for name in each.owed)
            for each in self._outcomes
        )

    def delivered(self, messages: Iterable[Message], now: datetime) -> None:
        """Check the messages that a node has just sent, and that none is overdue."""
        for each in self._outcomes:
            if each.is_early:
                self._release_if_last(each, now)
        for each in self._outcomes:
            each.noticed_at = each.noticed_at or now
        for message in messages:
            if message.call_count > 1:
                self._receive_calls(message, now)
            elif not message.is_stall:
                self._receive(message, now)
        for each in self._outcomes:
            for recipient in sorted(each.owed):
                if now - each.noticed_at > (GATHER if recipient == "hook" else LONGEST_DELAY):
                    expect(self._knows(recipient, each), f"{recipient} never heard {each}.")
                    each.owed.remove(recipient)

    def _owe(self, outcome: Outcome) -> None:
        self._outcomes.append(outcome)
        silences = self._silences.items()
        if any(each.covers(outcome) and outcome.at < end for each, end in silences):
            outcome.is_silenced = True
            self._cover("silence", [outcome.run])
        elif not outcome.is_early:
            outcome.owed = self._recipients(outcome.run.schedule)

    def _recipients(self, schedule: Schedule) -> set[str]:
        return schedule.recipients if schedule.runs_in(self._environment) else set()

    def _counted(self, schedule: Schedule) -> list[Outcome]:
        outcomes = (each for each in self._of(schedule) if each.event != "paused")
        return [each for each in outcomes if each.run.is_automatic and each.run.attempt]

    def _lose_count(self, schedule: Schedule) -> None:
        """The manual does not say what "in a row" means for runs that end out of order."""
        for each in self._counted(schedule) if schedule["alert_after"] > 1 else ():
            each.is_early = False
            if each.noticed_at is None:
                each.owed.clear()

    def _release_if_last(self, failure: Outcome, now: datetime) -> None:
        """A failure alerts before the count is reached if no run will follow it."""
        schedule = failure.run.schedule
        if failure.run is not schedule.last_outcome:
            return
        if schedule.is_deleted:
            # It may alert. It must if the deletion came first.
            failure.is_early, must_alert = False, schedule.deleted_at < failure.at
        elif schedule.is_paused:
            must_alert = (schedule.paused_by_user_at or failure.at) <= failure.at
        else:
            must_alert = self._has_finished(schedule)
        if must_alert:
            failure.is_early, failure.noticed_at = False, now
            is_resolved = self._of(schedule)[-1].event == "recovered"
            if not is_resolved and not any(each.covers(failure) for each in self._silences):
                failure.owed = self._recipients(schedule)

    def _of(self, schedule: Schedule) -> list[Outcome]:
        return [each for each in self._outcomes if each.run.schedule is schedule]

    def _receive(self, message: Message, now: datetime) -> None:
        recipient = message.recipient
        unheard = [
            each
            for each in self._outcomes
            if (each.run.schedule.key, each.event) == (message.key, message.event)
            and (each.event == "paused" or message.is_about(each.run))
            and recipient not in each.heard_at
        ]
        expect(unheard, f"{recipient} got a false or repeated alert: {message.text}")
        outcome = self._most_likely(unheard, recipient)
        schedule = outcome.run.schedule
        expect(
            schedule.runs_in(self._environment),
            f"{recipient} heard {outcome} in the wrong environment.",
        )
        expect(not outcome.is_silenced, f"{recipient} heard {outcome}, which was silenced.")
        expect(not outcome.is_early, f"{recipient} heard {outcome} before alert_after was reached.")
        if outcome.event == "recovered":
            problems = (each for each in self._of(schedule) if each.event != "recovered")
            is_open = any(not each.is_early for each in problems)
            expect(is_open, f"{recipient} heard {outcome}, but there was no alert.")
        if outcome.event == "late":
            expect("max_queued" in message.text, f"No advice in: {message.text}")
        if outcome.needs_backfill and not (schedule.is_one_off or schedule.is_deleted):
            expect("schedulerctl backfill" in message.text, f"No backfill in: {message.text}")
        elif outcome.event not in ("recovered", "paused") and not outcome.run.is_task:
            self._check_frequency(recipient, outcome, now)
        outcome.heard_at[recipient] = now

    def _receive_calls(self, message: Message, now: datetime) -> None:
        """A task's alert counts calls with one error that the recipient has not heard of."""
        unheard = [
            each
            for each in self._outcomes
            if (each.run.schedule.key, each.event) == (message.key, message.event)
            and not each.is_silenced
            and message.recipient not in each.heard_at
        ]
        expect(len(unheard) >= message.call_count, f"Too many calls in: {message.text}")
        unheard.sort(key=lambda each: (each.error not in message.text, each.is_early))
        for each in unheard[: message.call_count]:
            each.heard_at[message.recipient] = now

    def _most_likely(self, candidates: list[Outcome], recipient: str) -> Outcome:
        """Choose among the failures of one run, or among runs that no job has seen."""
        candidates = [each for each in candidates if not each.is_silenced] or candidates
        owed = (each for each in candidates if recipient in each.owed)
        return next((each for each in owed if not self._knows(recipient, each)), candidates[-1])

    def _check_frequency(self, recipient: str, outcome: Outcome, now: datetime) -> None:
        history = self._of(outcome.run.schedule)
        for earlier in history[: history.index(outcome)]:
            is_alike = earlier.event == outcome.event and not earlier.needs_backfill
            if is_alike and recipient in earlier.heard_at:
                is_resolved = outcome.event != "late" and any(
                    each.event == "recovered" for each in history[history.index(earlier) :]
                )
                expect(
                    is_resolved or now - earlier.at >= REMINDER,
                    f"{recipient} heard {outcome} too soon after {earlier}.",
                )

    def _knows(self, recipient: str, outcome: Outcome) -> bool:
        """Return whether it heard of this or a later one, or has a recent alert that is open."""
        history = [
            each
            for each in self._of(outcome.run.schedule)
            if each.needs_backfill == outcome.needs_backfill
        ]
        position = history.index(outcome)
        if outcome.needs_backfill:
            # The alert of a later one has the times of all that no node had noticed.
            alike = (e for e in history[position:] if e.noticed_at == outcome.noticed_at)
            return any(recipient in each.heard_at for each in alike)
        later = {each.event for each in history[position:] if recipient in each.heard_at}
        if outcome.event in later:
            return True
        for each in reversed(history[:position]):
            if recipient not in each.heard_at:
                continue
            if each.event == outcome.event and outcome.at - each.heard_at[recipient] < REMINDER:
                return True
            if outcome.event == "late" or each.event == "late":
                continue
            if each.event == "recovered":
                return False
            if "recovered" in later:
                # It was part of an alert whose end is all that is left to report.
                return True
        return False


def _runs_back_to_back(run: Run) -> bool:
    if run.origin == "catch-up":
        return run.schedule["misfire"] == "run_all" and run.attempt > 0
    return run.origin in _BURSTS
