"""Detect failures, recoveries, late runs and automatic pauses that need a notification.

A failed run opens an alert, which stays open until a run succeeds. Further failures send a reminder
at most every NOTIFY_REMIND_HOURS. Reminders are decided for each recipient, from the notifications
that the recipient has already had. The calls of tasks are all counted; see ``failed_calls``.
"""

import dataclasses
import functools
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from django.db.models import Exists, Max, Min, OuterRef, Q, QuerySet
from django.db.models.functions import Coalesce, Greatest
from django.db.models.lookups import GreaterThan

from distcron_app.conf import NOBODY, Config, Environment, current_environment
from distcron_app.conf.recipients import resolve_events, resolve_recipients
from distcron_app.database.bulk import inline_ids
from distcron_app.database.compiled import Placeholder, compiled
from distcron_app.database.instants import DatabaseNow, InstantField, SecondsBetween
from distcron_app.jobs.defined import all_definitions
from distcron_app.jobs.workloads import TASKS, workload_of_trigger
from distcron_app.models import DeletedSchedule, Notification, Run, RunQuerySet, Schedule
from distcron_app.models.environments import is_own_run
from distcron_app.models.failing import latest_outcome
from distcron_app.models.runs import IS_TASK, unindexed
from distcron_app.notifications import failed_calls
from distcron_app.notifications.dropped_times import among_catch_ups, span_of
from distcron_app.notifications.streaks import reportable_failures
from distcron_app.queries.chains.dropped_children import IS_OVERLAPPED_CHILD, WANTS_EVERY_CHILD
from distcron_app.queries.waiting.causes import CLOCK_TOLERANCE
from distcron_app.timetable.rules import Span

Event = Notification.Event

# A schedule with this many alerts in one reminder period is flapping. Its recovery is reported only
# after STABLE_AFTER without a failure, and so is that of a task.
FLAPPING_COUNT = 3
STABLE_AFTER = timedelta(hours=1)
DROPPED_CHILD = "dropped_child"
FAILED_BACKFILL = "failed_backfill"
# The causes of skips that none of the user's settings asked for. One burst of runs can have both
# causes, so an alert for either suppresses an alert for the other.
_UNASKED_SKIPS = (Run.CATCHING_UP, DROPPED_CHILD)
# The upper bound for the times of events. Rows written before the clock was set back are in the
# future, and would hide all later events. Do not pair this bound with a datetime in a range lookup,
# which would then bypass InstantField.
_PRESENT = DatabaseNow(CLOCK_TOLERANCE)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class DetectedEvent:
    """An event to notify about.

    ``recipients`` maps each name to the time when its related alert was opened, if it has one.
    ``ended_at`` is None for a failure that no success has followed.
    """

    schedule_id: int
    event: str
    at: datetime
    recipients: Mapping[str, datetime | None]
    ended_at: datetime | None
    run_id: int | None = None
    # The event's cause, if the run's fingerprint or reason does not give it.
    cause: str = ""
    # The scheduled times that need a backfill.
    dropped: Span | None = None
    # The calls that the event counts, if it is the failure of a task.
    calls: failed_calls.Calls | None = None


class _PastNotification(NamedTuple):
    """A notification that is already stored for one recipient, whether or not it was sent."""

    recipient: str
    event: str
    cause: str
    at: datetime
    ended_at: datetime | None
    facts__backfill: Any


class _Failure(NamedTuple):
    """A run that can open an alert."""

    schedule_id: int
    state: str
    finished_at: datetime
    pk: int
    trigger: str
    fingerprint: str | None
    details: Any
    backfill_id: int | None

    @property
    def is_call(self) -> bool:
        return workload_of_trigger(self.trigger).has_calls

    @property
    def is_dropped(self) -> bool:
        return isinstance(self.details, dict) and Run.NEEDS_BACKFILL in self.details


def has_recipients(config: Config) -> bool:
    """Return whether any recipient is configured, using at most one query."""
    if config.notify or config.notify_channels or _own_recipients().rows(1):
        return True
    # Also check the schedules that are defined in code. One that is not synced has no row yet, but
    # its recipients must be alerted that it is not synced.
    return any(
        each.columns.get("notify", "") not in ("", NOBODY) for _key, _job, each in all_definitions()
    )


@compiled
def _own_recipients() -> QuerySet[Any]:
    stored, deleted = (
        model.objects.exclude(notify__in=["", NOBODY]).order_by().values_list("pk")
        for model in (Schedule, DeletedSchedule)
    )
    return stored.union(deleted, all=True).order_by()


def find_events(config: Config, since: datetime, now: datetime) -> list[DetectedEvent]:
    """Return the unreported events after ``since``. Read-only."""
    if not _leads(config, current_environment(), TASKS.is_used).rows(since=since):
        return []
    stored = _Search(Schedule.objects.here(), config, since, now)
    events = [*stored.run_events(), *stored.pauses()]
    deleted = DeletedSchedule.objects.here()
    if deleted.exists():
        # Leave out the deleted schedules whose id exists again. Read those ids in a separate query:
        # with a subquery and outdated statistics, PostgreSQL would use nested loops over the runs,
        # the schedules and the deleted schedules.
        restored = Schedule.objects.filter(pk__in=deleted.values("pk")).order_by()
        deleted = deleted.exclude(pk__in=list(restored.values_list("pk", flat=True)))
        events += _Search(deleted, config, since, now).run_events()
    return events


@compiled
def _leads(config: Config, environment: Environment, has_tasks: bool) -> QuerySet[Any]:
    """Return a row for each recent change that may be an event.

    Building the queries of ``_Search`` takes tens of milliseconds, so the search runs only if this
    query finds a row. A new kind of event must be added here too.
    """
    since: Any = Placeholder("since", InstantField())
    stored = Schedule.objects.here(environment).order_by()
    deleted = DeletedSchedule.objects.order_by()
    alerted = Notification.objects.filter(ended_at=None).order_by()
    finished = stored.filter(alert_after__gt=1, state=Schedule.State.EXHAUSTED)
    ended = Run.objects.filter(finished_at__gte=since)
    succeeded = ended.filter(state=Run.State.SUCCEEDED)
    parts: list[QuerySet[Any]] = [
        Run.objects.broken_since(since),
        _having(stored, ended.filter(state=Run.State.SKIPPED)),
        _having(stored.filter(_notifies_late(config)), succeeded.filter(_started_late(config))),
        succeeded.filter(schedule__in=alerted.values("schedule")),
        ended.filter(state__in=Run.ENDED_STATES, schedule__in=finished.values("pk")),
        ended.filter(state__in=Run.ENDED_STATES, schedule__in=deleted.values("pk")),
        stored.filter(state=Schedule.State.PAUSED, state_at__gte=since),
    ]
    if has_tasks:
        parts.append(
            recovering_tasks(environment).filter(failed_at__lte=DatabaseNow(-STABLE_AFTER))
        )
    first, *others = (part.order_by().values_list("pk") for part in parts)
    return first.union(*others, all=True).order_by()


def recovering_tasks(environment: Environment | None = None) -> QuerySet[Any]:
    """Return the tasks with an open alert that have succeeded since their last failure.

    They recover ``STABLE_AFTER`` after ``failed_at``, even if no run ends then.
    """
    alerted = Notification.objects.filter(ended_at=None).order_by().values("schedule")
    tasks = Schedule.objects.here(environment).in_use(TASKS).filter(pk__in=alerted).order_by()
    success_at = _last_end(Run.State.SUCCEEDED, environment)
    return tasks.annotate(failed_at=_last_failure(environment)).filter(failed_at__lt=success_at)  # type: ignore[misc]


def _last_failure(environment: Environment | None = None) -> Greatest:
    return Greatest(*(_last_end(state, environment) for state in Run.BROKEN_STATES))


def _last_end(state: str, environment: Environment | None) -> Coalesce:
    runs = Run.objects.filter(
        is_own_run(environment), schedule=OuterRef("pk"), state=state, finished_at__lte=_PRESENT
    )
    return Coalesce(runs.last_finished("finished_at"), "created_at")


def _having(schedules: QuerySet[Any], runs: RunQuerySet) -> QuerySet[Any]:
    """Return the schedules that have one of these runs, which must be in one final state."""
    # Use one lookup per schedule. With a join, PostgreSQL may read all runs.
    last = runs.filter(schedule=OuterRef("pk")).last_finished("finished_at")
    having: QuerySet[Any] = schedules.alias(last=last).filter(last__isnull=False)
    return having


def _notifies_late(config: Config) -> Q:
    """Return the condition for the schedules that notify on skipped and late runs."""
    is_enabled = Q(notify_on__contains=Event.LATE)
    if Event.LATE in config.notify_on:
        is_enabled |= Q(notify_on="")
    return is_enabled


def _started_late(config: Config) -> Q:
    lag = SecondsBetween("due_at", "started_at")
    return Q(GreaterThan(lag, config.allowed_delay_seconds()), attempt=1)


class _Search:
    """Finds the unreported events of a queryset of Schedule or DeletedSchedule rows."""

    def __init__(
        self, schedules: QuerySet[Any], config: Config, since: datetime, now: datetime
    ) -> None:
        self._schedules: Any = schedules.order_by()
        silent = [NOBODY] if config.notify else ["", NOBODY]
        self._subscribed = self._schedules.exclude(notify__in=silent)
        self._config = config
        self._since = since
        self._now = now
        self._remind_after = now - timedelta(hours=config.notify_remind_hours)

    def run_events(self) -> list[DetectedEvent]:
        """Return the recoveries, failures and late runs."""
        recovered = list(self._recoveries())
        recovered_at = {each.schedule_id: each.at for each in recovered}
        found = self._unsilenced(self._failed_run_ids())
        failures = [run for run in found if run.trigger != Run.Trigger.BACKFILL]
        return [
            *self._backfills([run for run in found if run.trigger == Run.Trigger.BACKFILL]),
            *self._dropped([run.pk for run in failures if run.is_dropped], recovered_at),
            *self._failures([run for run in failures if not run.is_dropped], recovered_at),
            *recovered,
            *self._late_events(),
        ]

    def pauses(self) -> Iterator[DetectedEvent]:
        """Yield the automatic pauses."""
        paused = self._subscribed.filter(
            state=Schedule.State.PAUSED,
            state_by=Schedule.SCHEDULER_ACTOR,
            state_at__gte=self._since,
            state_at__lte=_PRESENT,
            auto_pause_after__isnull=False,
        )
        times = dict(paused.values_list("pk", "state_at"))
        audience, history = self._audience(times), self._history(times)
        for pk, at in times.items():
            told = {
                each.recipient
                for each in history[pk]
                if each.event == Event.PAUSED and each.at == at
            }
            if names := [name for name in audience[pk].of(Event.PAUSED) if name not in told]:
                yield _notice(pk, Event.PAUSED, at, names)

    def _ended_runs(
        self, *conditions: Q, triggers: Sequence[str] = Run.AUTOMATIC_TRIGGERS
    ) -> RunQuerySet:
        """Return the runs that ended since the last scan, of schedules that have recipients.

        ``conditions`` filter the schedules, not the runs.
        """
        return Run.objects.order_by().filter(
            is_own_run(),
            schedule__in=self._subscribed.filter(*conditions).values("pk"),
            trigger__in=triggers,
            finished_at__gte=self._since,
            finished_at__lte=_PRESENT,
        )

    def _dropped(
        self, run_ids: Collection[int], recovered_at: Mapping[int, datetime]
    ) -> Iterator[DetectedEvent]:
        """Yield a failure event for missed times that were not caught up despite ``run_all``.

        ``run_ids`` are the skipped runs that stand for those times. An open alert does not suppress
        the event, because that alert is about other times.
        """
        rows = Run.objects.filter(pk__in=inline_ids(run_ids)).order_by("finished_at", "pk")
        by_schedule = defaultdict[int, list[Run]](list)
        for run in rows.only("schedule", "scheduled_at", "finished_at", "details"):
            by_schedule[run.schedule_id or 0].append(run)
        audience, history = self._audience(by_schedule), self._history(by_schedule)
        for pk, runs in by_schedule.items():
            told = [each.at for each in history[pk] if each.cause == Run.NEEDS_BACKFILL]
            new = [run for run in runs if all(at < run.finished_at for at in told)]
            if new and (names := audience[pk].of(Event.FAILED)):
                at = new[-1].finished_at
                yield DetectedEvent(
                    schedule_id=pk,
                    event=Event.FAILED,
                    at=at,
                    recipients=dict.fromkeys(names),
                    ended_at=_ended_at(at, recovered_at.get(pk)),
                    run_id=new[-1].pk,
                    cause=Run.NEEDS_BACKFILL,
                    dropped=span_of(new),
                )

    def _backfills(self, failures: Sequence[_Failure]) -> Iterator[DetectedEvent]:
        """Yield an event for each backfill with a failure that has not been reported.

        It opens no alert: no other time's success makes up for the failure, and an open alert
        would suppress the failure of a scheduled run.
        """
        ids = {run.schedule_id for run in failures}
        audience, history = self._audience(ids), self._history(ids)
        for run in {run.backfill_id: run for run in failures}.values():
            pk = run.schedule_id
            past = (each for each in history[pk] if each.cause == FAILED_BACKFILL)
            told = {each.recipient for each in past if each.facts__backfill == run.backfill_id}
            if names := [name for name in audience[pk].of(run.state) if name not in told]:
                yield _notice(
                    pk, run.state, run.finished_at, names, run_id=run.pk, cause=FAILED_BACKFILL
                )

    def _failures(
        self, failures: Sequence[_Failure], recovered_at: Mapping[int, datetime]
    ) -> Iterator[DetectedEvent]:
        """Yield the failures that open an alert or are due for a reminder.

        ``recovered_at`` maps schedules that have just recovered to the time of recovery.
        """
        audience = self._audience({run.schedule_id for run in failures})
        newest: dict[tuple[int, str], tuple[datetime, int]] = {}
        tasks = set()
        for run in _reportable(failures, audience):
            if run.is_call:
                tasks.add(run.schedule_id)
            else:
                event = run.state if run.state in Run.BROKEN_STATES else Event.FAILED.value
                newest[run.schedule_id, event] = run.finished_at, run.pk
        for pk in tasks:
            calls = [run for run in failures if run.schedule_id == pk]
            yield from self._failed_calls(pk, calls, audience[pk], recovered_at.get(pk))
        history = self._history({pk for pk, _event in newest})
        for (pk, event), (at, run_id) in newest.items():
            alerts = [
                each
                for each in history[pk]
                if each.event in Notification.FAILURE_EVENTS
                and each.cause not in (Run.NEEDS_BACKFILL, FAILED_BACKFILL)
            ]
            if any(each.ended_at is not None and each.ended_at >= at for each in alerts):
                # This failure happened before an alert was resolved, so it must not open a new one.
                continue
            ended_at = _ended_at(at, recovered_at.get(pk))
            told = {
                each.recipient
                for each in alerts
                if (ended_at and each.ended_at is None) or self._covers(each, event, at)
            }
            recipients = {
                name: _opened_at(alerts, name)
                for name in audience[pk].of(event)
                if name not in told
            }
            if recipients:
                yield DetectedEvent(
                    schedule_id=pk,
                    event=event,
                    at=at,
                    recipients=recipients,
                    ended_at=ended_at,
                    run_id=run_id,
                )

    def _failed_calls(
        self, pk: int, calls: Sequence[_Failure], audience: _Audience, recovered_at: datetime | None
    ) -> Iterator[DetectedEvent]:
        """Yield an event for each recipient and cause that has uncounted calls of a task."""
        is_recent = Q(ended_at=None) | Q(ended_at__gte=self._since)
        rows = list(Notification.objects.own().filter(is_recent, schedule=pk))
        for event, name in ((e, n) for e in Notification.FAILURE_EVENTS for n in audience.of(e)):
            own = [each for each in rows if each.recipient == name]
            alerts = [each for each in own if each.event == event]
            latest = [each for each in alerts if each.at >= self._since]
            by_cause = defaultdict[str, list[_Failure]](list)
            for run in calls:
                if run.state == event and not failed_calls.is_counted(
                    run.pk, run.finished_at, latest
                ):
                    by_cause[run.fingerprint or run.state].append(run)
            taken = {each.at for each in alerts}
            for cause, runs in by_cause.items():
                ids, at = [run.pk for run in runs], runs[-1].finished_at
                yield DetectedEvent(
                    schedule_id=pk,
                    event=event,
                    at=failed_calls.unique_time(at, taken),
                    recipients={name: _opened_at(own, name)},
                    ended_at=_ended_at(at, recovered_at),
                    run_id=ids[-1],
                    cause=cause,
                    calls=failed_calls.plan(ids, cause, alerts, self._config, self._now),
                )

    def _failed_run_ids(self) -> list[int]:
        """Return the failed and lost runs, and the skipped runs that count as failures."""
        failed = self._ended_runs(triggers=Run.ALERTING_TRIGGERS).failures()
        # A one-off with overlap="skip" and max_queued above 0 is meant to wait for other runs, so
        # count an overlap skip as a failure. It was skipped only because its queue was full.
        waiting = self._schedules.filter(
            pk=OuterRef("schedule"), overlap=Schedule.Overlap.SKIP, max_queued__gt=0
        )
        # If a one-off's time passes during a pause, a resume with catch-up records it as skipped
        # and runs it in a backfill instead. The result of that backfill run then counts, not the
        # skip.
        stand_in = Run.objects.filter(
            schedule=OuterRef("schedule"),
            trigger=Run.Trigger.BACKFILL,
            nominal_at=OuterRef("scheduled_at"),
        )
        is_dropped = (
            Q(reason__in=[Run.Reason.MISFIRE, Run.Reason.EXPIRED])
            | Q(Exists(waiting), reason=Run.Reason.OVERLAP)
            | Q(~Exists(stand_in), reason=Run.Reason.PAUSED, trigger=Run.Trigger.TIMETABLE)
        )
        one_offs = self._ended_runs(Q(kind=Schedule.Kind.ONCE)).filter(
            unindexed(is_dropped), state=Run.State.SKIPPED
        )
        missed = self._ended_runs().filter(state=Run.State.SKIPPED).missed()
        others = (runs.values_list("pk") for runs in (one_offs, missed, self._left_unreported()))
        return [pk for (pk,) in failed.values_list("pk").union(*others, all=True).order_by()]

    def _left_unreported(self) -> RunQuerySet:
        """Return the held-back last failures of schedules that have just finished.

        ``alert_after`` held these failures back until more runs would fail, but no run will follow.
        They can be old, if the schedule's remaining runs were skipped or cancelled.
        """
        if self._schedules.model is DeletedSchedule:
            return Run.objects.order_by().none()
        ended = Run.objects.filter(
            schedule=OuterRef("pk"), state__in=Run.ENDED_STATES, finished_at__gte=self._since
        )
        finished = self._subscribed.filter(
            Exists(ended), alert_after__gt=1, state=Schedule.State.EXHAUSTED
        )
        return Run.objects.order_by().filter(
            is_own_run(),
            unindexed(Q(state__in=Run.BROKEN_STATES, trigger__in=Run.AUTOMATIC_TRIGGERS)),
            pk__in=finished.values_list(latest_outcome(Run, OuterRef("pk"))),
        )

    def _unsilenced(self, run_ids: Collection[int]) -> list[_Failure]:
        """Return those of the runs that are not silenced, oldest first."""
        if not run_ids:
            return []
        runs = Run.objects.filter(pk__in=inline_ids(run_ids), finished_at__isnull=False)
        rows = (
            runs.not_silenced(when_finished=True)
            .order_by("finished_at", "pk")
            .values_list(*_Failure._fields)
        )
        deleted = {}
        if self._schedules.model is DeletedSchedule:
            deleted = {
                each.pk: each for each in self._schedules.filter(pk__in=runs.values("schedule"))
            }
        return [
            run
            for run in map(_Failure._make, rows)
            if run.schedule_id not in deleted
            or not deleted[run.schedule_id].has_silenced(run.fingerprint, run.finished_at)
        ]

    def _covers(self, past: _PastNotification, event: str, at: datetime) -> bool:
        """Return whether a past notification makes another one for this failure unnecessary."""
        is_recent = past.ended_at is None and past.at > self._remind_after
        return past.event == event and (past.at >= at or is_recent)

    def _recoveries(self) -> Iterator[DetectedEvent]:
        """Yield recoveries: schedules with an open alert whose latest outcome is now a success."""
        open_alerts = (
            Notification.objects.own().filter(ended_at=None).order_by().values_list("schedule")
        )
        spans = {
            pk: (first, last)
            for pk, first, last in open_alerts.annotate(first=Min("at"), last=Max("at"))
        }
        if not spans:
            return
        runs = Run.objects.filter(is_own_run(), schedule=OuterRef("pk"), finished_at__lte=_PRESENT)
        # A task's success can be older than the last scan, because it waits for ``STABLE_AFTER``.
        since = min(self._since, *(last for _first, last in spans.values()))
        succeeded = runs.filter(state=Run.State.SUCCEEDED, finished_at__gte=since)
        failed = runs.filter(state__in=Run.BROKEN_STATES, trigger__in=Run.AUTOMATIC_TRIGGERS)
        latest = Run.objects.filter(pk=latest_outcome(Run, OuterRef(OuterRef("pk")), is_own_run()))
        schedules = (
            self._schedules.filter(pk__in=inline_ids(spans))
            .annotate(
                success_at=succeeded.last_finished("finished_at"),
                success=succeeded.last_finished("pk"),
            )
            .filter(success_at__isnull=False)
            .annotate(
                fails=Exists(latest.filter(state__in=Run.BROKEN_STATES)),
                trigger=succeeded.last_finished("trigger"),
                failed_recently=Exists(failed.filter(finished_at__gt=DatabaseNow(-STABLE_AFTER))),
            )
            .values_list("pk", "success", "success_at", "failed_recently", "trigger")
            .filter(
                # A task's calls start in any order, so compare the times of their ends.
                Q(IS_TASK, success_at__gt=_last_failure())
                | Q(~IS_TASK, fails=False, success_at__gte=self._since)
            )
        )
        recovered = [each for each in schedules if each[2] > spans[each[0]][1]]
        catching_up = among_catch_ups([run_id for _pk, run_id, *_rest in recovered])
        recovered = [each for each in recovered if each[1] not in catching_up]
        ids = {pk for pk, *_rest in recovered}
        audience, history = self._audience(ids), self._history(ids)
        for pk, run_id, at, failed_recently, trigger in recovered:
            # The calls of a task are independent, so one success among failures is no recovery.
            has_calls = workload_of_trigger(trigger).has_calls
            if failed_recently and (has_calls or self._is_flapping(history[pk])):
                continue
            # Always resolve an open PagerDuty alert, even if the schedule does not notify on
            # recovery.
            alerted = {each.recipient for each in history[pk] if each.ended_at is None}
            names = [*audience[pk].of(Event.RECOVERED), *alerted & self._config.resolving_channels]
            yield DetectedEvent(
                schedule_id=pk,
                event=Event.RECOVERED,
                at=at,
                recipients=dict.fromkeys(names, spans[pk][0]),
                ended_at=at,
                run_id=run_id,
            )

    def _is_flapping(self, history: Iterable[_PastNotification]) -> bool:
        alerts = defaultdict[str, set[datetime]](set)
        for each in history:
            is_recent = each.ended_at is None or each.ended_at > self._remind_after
            if (
                is_recent
                and each.event in Notification.FAILURE_EVENTS
                and each.cause != FAILED_BACKFILL
            ):
                alerts[each.recipient].add(each.at)
        return any(len(times) >= FLAPPING_COUNT for times in alerts.values())

    def _late_events(self) -> list[DetectedEvent]:
        """Return the events for skipped and late runs, at most one per schedule and recipient."""
        catching_up = self._ended_runs().skipped_while_catching_up()
        dropped = self._ended_runs(WANTS_EVERY_CHILD).filter(IS_OVERLAPPED_CHILD)
        # The user's own settings did not ask for these skips, so also report them to recipients who
        # have selected only failures.
        either = (Event.LATE, Event.FAILED)
        events: list[DetectedEvent] = []
        for runs, selected_by, cause in (
            (catching_up, either, Run.CATCHING_UP),
            (dropped, either, DROPPED_CHILD),
            (self._late_runs(), (Event.LATE,), ""),
        ):
            told = {(each.schedule_id, name) for each in events for name in each.recipients}
            events += self._latest(runs, selected_by, cause, exclude=told)
        return events

    def _late_runs(self) -> RunQuerySet:
        """Return the skipped and late runs of the schedules that notify on them."""
        is_enabled = _notifies_late(self._config)
        if not self._subscribed.filter(is_enabled).exists():
            return Run.objects.none()
        is_skipped = Q(state=Run.State.SKIPPED, reason__in=Run.LATE_REASONS)
        has_run = Q(state__in=(Run.State.SUCCEEDED, *Run.BROKEN_STATES))
        is_late = has_run & _started_late(self._config)
        return self._ended_runs(is_enabled).filter(is_skipped | is_late)

    def _latest(
        self,
        runs: RunQuerySet,
        selected_by: Sequence[str],
        cause: str = "",
        exclude: Collection[tuple[int, str]] = (),
    ) -> Iterator[DetectedEvent]:
        """Yield a late event for each schedule's latest run in ``runs``, once per reminder period.

        Recipients are notified if they have selected any event in ``selected_by``, unless their
        (schedule id, name) pair is in ``exclude``. If ``cause`` is set, only an earlier
        notification with a cause in ``_UNASKED_SKIPS`` suppresses the event.
        """
        rows = runs.order_by("finished_at", "pk").values_list("schedule", "finished_at", "pk")
        newest = {pk: (at, run_id) for pk, at, run_id in rows}
        audience, history = self._audience(newest), self._history(newest)
        for pk, (at, run_id) in newest.items():
            told = {
                each.recipient
                for each in history[pk]
                if each.event == Event.LATE
                and (not cause or each.cause in _UNASKED_SKIPS)
                and (each.at >= at or each.at > self._remind_after)
            }
            names = [
                name
                for name in audience[pk].of(*selected_by)
                if name not in told and (pk, name) not in exclude
            ]
            if names:
                yield _notice(pk, Event.LATE, at, names, run_id=run_id, cause=cause)

    def _audience(self, ids: Collection[int]) -> Mapping[int, _Audience]:
        """Return who is notified about each schedule."""

        @functools.cache
        def resolve(notify: str, notify_on: str, alert_after: int) -> _Audience:
            names = resolve_recipients(notify, self._config)
            return _Audience(names, resolve_events(notify_on, self._config), alert_after)

        columns = ("pk", "notify", "notify_on", "alert_after")
        rows = self._schedules.filter(pk__in=inline_ids(ids)).values_list(*columns) if ids else ()
        # A schedule that was deleted during this scan has no row, and gets no recipients here. Its
        # events are reported by the search of the DeletedSchedule rows.
        return defaultdict(_Audience, {pk: resolve(*values) for pk, *values in rows})

    def _history(self, ids: Collection[int]) -> Mapping[int, list[_PastNotification]]:
        """Return each schedule's open alerts and recent notifications, to avoid repeating them."""
        history = defaultdict[int, list[_PastNotification]](list)
        if not ids:
            return history
        is_recent = Q(ended_at=None) | Q(ended_at__gte=min(self._since, self._remind_after))
        rows = Notification.objects.own().filter(
            is_recent, schedule__in=inline_ids(ids), problem=""
        )
        for pk, *values in rows.values_list("schedule", *_PastNotification._fields):
            history[pk].append(_PastNotification(*values))
        return history


class _Audience(NamedTuple):
    """The recipients of a schedule, and the events that they have selected."""

    names: Sequence[str] = ()
    events: Sequence[str] = ()
    alert_after: int = 1

    def of(self, *events: str) -> Sequence[str]:
        """Return who is notified of any of the events."""
        return self.names if any(event in self.events for event in events) else ()


def _reportable(failures: Sequence[_Failure], audience: Mapping[int, _Audience]) -> list[_Failure]:
    """Return the failures to report, without those that ``alert_after`` holds back.

    Only failed and lost automatic runs are held back, never skipped ones.
    """
    counted = {
        run.pk: run.schedule_id
        for run in failures
        if audience[run.schedule_id].alert_after > 1
        and run.state in Run.BROKEN_STATES
        and run.trigger in Run.AUTOMATIC_TRIGGERS
    }
    first_runs = {counted[run_id]: run_id for run_id in sorted(counted, reverse=True)}
    limits = {pk: audience[pk].alert_after for pk in first_runs}
    calls = [run for run in failures if run.pk in counted and run.is_call]
    calls.sort(key=lambda run: run.finished_at, reverse=True)
    task_starts = {run.schedule_id: run.finished_at for run in calls}
    held = counted.keys() - reportable_failures(first_runs, limits, task_starts)
    return [run for run in failures if run.pk not in held]


def _notice(pk: int, event: str, at: datetime, names: Iterable[str], **more: Any) -> DetectedEvent:
    """Return an event that opens no alert, and so ends at once."""
    recipients = dict.fromkeys(names)
    return DetectedEvent(
        schedule_id=pk, event=event, at=at, recipients=recipients, ended_at=at, **more
    )


def _ended_at(at: datetime, recovered_at: datetime | None) -> datetime | None:
    return recovered_at if recovered_at is not None and at <= recovered_at else None


def _opened_at(
    alerts: Iterable[_PastNotification | Notification], recipient: str
) -> datetime | None:
    times = (each.at for each in alerts if each.recipient == recipient and each.ended_at is None)
    return min(times, default=None)
