"""Raises and resolves alerts for schedules that are invalid, overdue or blocked.

Each environment in which such a schedule runs alerts its own recipients.
"""

import dataclasses
import itertools
from collections import Counter
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.db.models import OuterRef, Q, QuerySet

from distcron_app.conf import Config, Environment, current_environment
from distcron_app.conf.recipients import resolve_events, resolve_recipients
from distcron_app.database.compiled import compiled
from distcron_app.database.connection import atomic
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.models import (
    Incident,
    Notification,
    NotificationLook,
    ParallelIncident,
    Run,
    Schedule,
)
from distcron_app.models.environments import is_own_alert, schedule_runs_here
from distcron_app.models.incidents import BaseIncident
from distcron_app.notifications import storing
from distcron_app.notifications.events import FLAPPING_COUNT, STABLE_AFTER
from distcron_app.notifications.scanner import (
    alert_key,
    label_of,
    plan_delivery,
    read_cursor,
    schedule_details,
    with_targets,
)
from distcron_app.queries.cluster.nodes import Membership, read_membership
from distcron_app.queries.monitoring.stalls import classify_schedules, may_have_stalls
from distcron_app.queries.waiting.causes import CAUSES, Stall
from distcron_app.text.language import in_own_language

Event = Notification.Event

_MAX_INTERVAL_SECONDS = 10.0
# Limits the time and memory of one check. Further alerts are raised by the next checks.
_MAX_ALERTS = 2000
_CAUSED_BY_A_RUN = {cause.reason for cause in CAUSES if cause.is_caused_by_run}


@dataclasses.dataclass(slots=True)
class _Changes:
    """The pending writes of one check."""

    saved: dict[int, BaseIncident] = dataclasses.field(default_factory=dict)
    closed: list[BaseIncident] = dataclasses.field(default_factory=list)
    notifications: list[Notification] = dataclasses.field(default_factory=list)


def is_check_due(config: Config) -> bool:
    """Return whether no node has checked for stalled schedules recently. One query."""
    seconds = min(_MAX_INTERVAL_SECONDS, config.misfire_grace_seconds)
    return not _recent_check(seconds, current_environment()).exists()


@compiled
def _recent_check(seconds: float, environment: Environment) -> Any:
    since = DatabaseNow(timedelta(seconds=-seconds))
    cursor = NotificationLook.objects.here(environment)
    return cursor.filter(checked_at__gt=since, checked_at__lte=DatabaseNow())


def check_incidents(config: Config) -> None:
    """Compare stalled schedules with open incidents, and queue alerts for the differences.

    Several nodes may do this at once: only the one that advances ``checked_at`` writes.
    """
    cursor = read_cursor()
    if cursor is None or not is_check_due(config):
        return
    unchanged = NotificationLook.objects.filter(pk=cursor.pk, checked_at=cursor.checked_at)
    now = database_now()
    if not (_all_incidents().rows(1) or may_have_stalls(now, config)):
        unchanged.update(checked_at=now)
        return
    members = read_membership()
    with in_own_language(settings.LANGUAGE_CODE):
        changes = _compare(members, config)
    plan_delivery(changes.notifications, config, members.now)
    with atomic():
        if unchanged.update(checked_at=members.now):
            _write(changes)


def next_change_at(config: Config) -> datetime | None:
    """Return when ``check_incidents()`` will next have something to write, or None.

    This assumes that no run is due until then.
    """
    members = read_membership()
    now, grace = members.now, timedelta(seconds=config.allowed_delay_seconds())
    # Run the check as if the grace period had already passed. Any problem that exists now becomes a
    # stall within that period, so a write that this check would make means that a node is needed
    # now.
    with in_own_language(settings.LANGUAGE_CODE):
        changes = _compare(dataclasses.replace(members, now=now + grace), config)
    if changes.saved or changes.closed:
        return now
    times = []
    for incident in _read_incidents()[0].values():
        if incident.cleared_at is not None:
            times.append(incident.cleared_at + STABLE_AFTER)
        elif incident.alerted_at is not None:
            times.append(incident.alerted_at + timedelta(hours=config.notify_remind_hours))
    # Ignore times that have passed. The check above found nothing to write for them, for example
    # because of maintenance mode or because there are no recipients.
    return min((at for at in times if at > now), default=None)


def _compare(members: Membership, config: Config) -> _Changes:
    now, changes = members.now, _Changes()
    incidents, taken = _read_incidents()
    verdicts = classify_schedules(members, config)
    stalls = verdicts.stalls
    if not (stalls or incidents):
        return changes
    due: dict[int, BaseIncident] = {}
    alerted: dict[int, BaseIncident] = {}
    for pk, stall in stalls.items():
        incident = incidents.pop(pk, None)
        if incident is None:
            # Open the incident without an alert. A second check has to confirm the stall.
            model = ParallelIncident if pk in taken else Incident
            changes.saved[pk] = model(schedule_id=pk, problem=stall.problem, opened_at=now)
            continue
        if incident.cleared_at is not None:
            incident.cleared_at = None
            changes.saved[pk] = incident
        if _is_alert_due(incident, stall, config, now):
            due[pk] = incident
        elif incident.alerted_at is not None:
            alerted[pk] = incident
    unsaved = {pk: schedule for pk, schedule in verdicts.unsynced.items() if pk < 0}
    names = _names_to_alert(due, alerted, unsaved, config)
    schedules = with_targets().in_bulk(list(names))
    schedules |= {pk: unsaved[pk] for pk in names if pk in unsaved}
    for pk, schedule in schedules.items():
        incident = changes.saved[pk] = due.get(pk) or alerted[pk]
        if pk in due:
            incident.alerted_at = now
        changes.notifications += _raise(incident, stalls[pk], schedule, names[pk], config, now)
    # Resolve nothing in maintenance mode, which hides overdue schedules but does not fix them.
    if incidents and members.maintenance is None:
        _resolve(incidents, changes, config, now)
    return changes


def _read_incidents() -> tuple[dict[int, BaseIncident], set[int]]:
    """Return this environment's incidents by schedule id, and a set of schedule ids.

    The set has the schedules whose Incident row belongs to another environment. A new incident for
    one of those is stored as a ParallelIncident.
    """
    parallel = ParallelIncident.objects.filter(schedule_runs_here(ParallelIncident), is_own_alert())
    own: dict[int, BaseIncident] = {each.schedule_id: each for each in parallel}
    first = Incident.objects.filter(schedule_runs_here(Incident) | Q(schedule__lt=0))
    taken = set()
    for each in first.annotate(is_own=is_own_alert()):
        if each.is_own:
            own[each.schedule_id] = each
        else:
            taken.add(each.schedule_id)
    return own, taken


@compiled
def _all_incidents() -> QuerySet[Any]:
    first = Incident.objects.order_by().values_list("schedule")
    parallel = ParallelIncident.objects.order_by().values_list("schedule")
    return first.union(parallel, all=True).order_by()


def _is_alert_due(incident: BaseIncident, stall: Stall, config: Config, now: datetime) -> bool:
    if incident.alerted_at is not None:
        return bool(now - incident.alerted_at >= timedelta(hours=config.notify_remind_hours))
    if stall.is_often_brief:
        return bool(now - incident.opened_at >= timedelta(seconds=config.misfire_grace_seconds))
    return True


def _names_to_alert(
    due: Mapping[int, BaseIncident],
    alerted: Mapping[int, BaseIncident],
    unsaved: Mapping[int, Schedule],
    config: Config,
) -> dict[int, list[str]]:
    """Return the recipients to alert, by schedule id.

    For the incidents in ``due``, these are all recipients. For those in ``alerted``, they are only
    the recipients added since the last alert. ``unsaved`` has the schedules that exist only in
    code.
    """
    ids = {*due, *alerted}
    stored = Schedule.objects.filter(pk__in=ids).order_by("pk")
    rows = [(pk, each.notify, each.notify_on) for pk, each in unsaved.items() if pk in ids]
    found = {}
    for pk, notify, notify_on in [*rows, *stored.values_list("pk", "notify", "notify_on")]:
        told = alerted[pk].recipients if pk in alerted else ()
        # For an incident that has already alerted, notify only new recipients. A non-ASCII address
        # waits for the next reminder instead: it may look new only because the database could not
        # store it in the incident's recipients.
        names = [
            name
            for name in resolve_recipients(notify, config)
            if name not in told and (pk in due or name.isascii())
        ]
        if names and resolve_events(notify_on, config):
            found[pk] = names
    return dict(itertools.islice(found.items(), _MAX_ALERTS))


def _raise(
    incident: BaseIncident,
    stall: Stall,
    schedule: Schedule,
    names: list[str],
    config: Config,
    now: datetime,
) -> list[Notification]:
    incident.problem = stall.problem
    incident.recipients = list(dict.fromkeys([*incident.recipients, *names]))
    incident.facts = schedule_details(schedule) | {
        "alert": alert_key(schedule, "stalled", config),
        "since": incident.opened_at.isoformat(),
        "problem": stall.problem.value,
        "reason": stall.reason,
    }
    details: dict[str, Any] = {"error": stall.describe(schedule), "run": stall.run_id}
    if stall.full_slots:
        details["slots_taken_by"] = ", ".join(stall.full_slots.names)
    return _notifications(incident, schedule, Event.LATE, names, details, now)


def _resolve(
    incidents: Mapping[int, BaseIncident], changes: _Changes, config: Config, now: datetime
) -> None:
    stored = with_targets().only("key", "state", "notify_on", "job")
    schedules = stored.in_bulk(list(incidents))
    # A schedule that is defined in code but has no row gets a negative id in its incident. Look
    # such schedules up by key, because a sync may have created the row since.
    keys = {each.facts["key"]: pk for pk, each in incidents.items() if pk < 0 and each.facts}
    schedules |= {keys[each.key]: each for each in stored.filter(key__in=keys) if each.key in keys}
    flapping, hanging = _flapping(config, now), _still_hanging(incidents)
    for pk, incident in incidents.items():
        schedule = schedules.get(pk)
        state = schedule.state if schedule else "deleted"
        if pk in hanging and state not in (Schedule.State.PAUSED, "deleted"):
            continue
        if incident.alerted_at and pk in flapping and state == Schedule.State.ACTIVE:
            if incident.cleared_at is None:
                incident.cleared_at = now
                changes.saved[pk] = incident
            if now - incident.cleared_at < STABLE_AFTER:
                continue
        is_wanted = Event.RECOVERED in resolve_events(
            schedule.notify_on if schedule else "", config
        )
        names = [
            name
            for name in incident.recipients
            if name in config.resolving_channels or (is_wanted and resolve_recipients(name, config))
        ]
        details = {"schedule_state": state}
        changes.notifications += _notifications(
            incident, schedule, Event.RECOVERED, names, details, now
        )
        changes.closed.append(incident)


def _still_hanging(incidents: Mapping[int, BaseIncident]) -> set[int]:
    """Return the schedules whose alert is about an attempt that is still running.

    Their incidents must stay open, even if an edit of the schedule hides the stall without ending
    it. While that attempt runs, only a success after the alert shows that the stall is over.
    """
    alerted_at = {
        pk: incident.alerted_at
        for pk, incident in incidents.items()
        if incident.alerted_at and incident.facts.get("reason") in _CAUSED_BY_A_RUN
    }
    successes = Run.objects.filter(schedule=OuterRef("schedule"), state=Run.State.SUCCEEDED)
    running = Run.objects.filter(schedule__in=alerted_at, state=Run.State.RUNNING).order_by()
    rows = running.values_list("schedule", "started_at", successes.last_finished("finished_at"))
    return {
        pk
        for pk, started_at, succeeded_at in rows
        if started_at and max(started_at, succeeded_at or started_at) <= alerted_at[pk]
    }


def _flapping(config: Config, now: datetime) -> set[int]:
    since = now - timedelta(hours=config.notify_remind_hours)
    alerts = Notification.objects.own().filter(event=Event.LATE, at__gt=since).exclude(problem="")
    counts = Counter(pk for pk, _at in alerts.values_list("schedule", "at").distinct())
    return {pk for pk, count in counts.items() if count >= FLAPPING_COUNT}


def _notifications(
    incident: BaseIncident,
    schedule: Schedule | None,
    event: str,
    names: list[str],
    details: dict[str, Any],
    now: datetime,
) -> list[Notification]:
    return [
        Notification(
            schedule_id=incident.schedule_id,
            event=event,
            problem=incident.problem,
            at=now,
            ended_at=now,
            recipient=name,
            facts=incident.facts | details,
            job_label=label_of(schedule) if schedule else incident.facts.get("job", ""),
            cause=incident.facts.get("reason", ""),
        )
        for name in names
    ]


def _write(changes: _Changes) -> None:
    saved = changes.saved.values()
    for incident in saved:
        incident.environment = current_environment().stamp
    for model in (Incident, ParallelIncident):
        if ids := [each.schedule_id for each in (*changes.closed, *saved) if type(each) is model]:
            model.objects.filter(is_own_alert(), schedule__in=ids).delete()
        storing.insert([each for each in saved if type(each) is model])
    storing.insert(changes.notifications)
