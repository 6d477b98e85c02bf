"""Scan for new events and store their notifications exactly once.

Any node may scan. It advances its environment's cursor (``NotificationLook``) by compare-and-set in
the transaction that stores the notifications, so concurrent scans and crashes neither duplicate nor
lose events. While no node runs, the cursor stays where it is, and pruning keeps the runs after it.
"""

import hashlib
import logging
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.db import Error
from django.db.models import Exists, F, Max, OuterRef, Q, QuerySet
from django.utils.translation import gettext as _

from distcron_app.conf import Config, Environment, current_environment
from distcron_app.database.bulk import inline_ids, update_rows
from distcron_app.database.compiled import compiled
from distcron_app.database.connection import atomic, connection, db_alias
from distcron_app.database.instants import DatabaseNow, database_now
from distcron_app.lifecycle.repairs.labels import remove_label
from distcron_app.models import (
    DeletedSchedule,
    Incident,
    Notification,
    NotificationLook,
    ParallelIncident,
    Run,
    Schedule,
)
from distcron_app.models.environments import runs_elsewhere
from distcron_app.models.job_targets import job_label, job_target
from distcron_app.models.relations import unprotected
from distcron_app.notifications import storing
from distcron_app.notifications.dropped_times import describe_dropped
from distcron_app.notifications.events import (
    DROPPED_CHILD,
    FAILED_BACKFILL,
    DetectedEvent,
    find_events,
    has_recipients,
)
from distcron_app.queries.chains.dropped_children import DROPPED_ADVICE
from distcron_app.text.language import in_own_language

logger = logging.getLogger("distcron.notifications")

Event = Notification.Event

_SCAN_INTERVAL = timedelta(seconds=4)
_ABANDONED_AFTER = NotificationLook.ABANDONED_AFTER
# How long a DeletedSchedule record is kept, so that the schedule's last events can be reported. The
# maximum applies to the records of other environments, which may never clean up themselves.
_MIN_REMEMBERED, _MAX_REMEMBERED = timedelta(days=1), timedelta(days=90)
_BATCH = 500
# How often a node repeats a scan after another node has moved the cursor first. After that, it
# leaves its events to the next scan.
_MAX_RACES = 5
_CURSOR_COLUMNS = [field.attname for field in NotificationLook._meta.concrete_fields]
_UNUSED_SECONDS = 3600


@compiled
def recent_scan(environment: Environment) -> Any:
    """Return the cursor row if any node has scanned recently."""
    return NotificationLook.objects.here(environment).filter(
        until__gt=DatabaseNow(-_SCAN_INTERVAL), until__lte=DatabaseNow(_SCAN_INTERVAL)
    )


def scan_until_now(config: Config) -> None:
    """Scan even if a node has just done so, until the cursor has passed the time of this call."""
    now = database_now()
    for _race in range(_MAX_RACES):
        scan(config, interval=timedelta(0))
        cursor = read_cursor()
        if cursor is not None and cursor.until >= now:
            return


def scan(config: Config, *, interval: timedelta = _SCAN_INTERVAL) -> None:
    """Store notifications for the events since the last scan.

    Do nothing if that scan was less than ``interval`` ago, or if another node finishes a scan
    first.
    """
    cursor = open_cursor()
    now = database_now()
    if cursor.until > now + _SCAN_INTERVAL:
        _rewind(cursor.until, now)
    if cursor.until > now - interval:
        return
    until = cursor.until
    if until < now - _ABANDONED_AFTER:
        # An environment scans with either its own cursor or a shared one. This cursor is old, so
        # the other one may have been used in the meantime. Continue from the later of the two.
        until = _latest(NotificationLook.objects.own_or_shared()) or until
    events = find_events(config, until - NotificationLook.OVERLAP, now)
    if not events:
        _advance(cursor, now)
        return
    new = [each for each in events if not (each.calls and each.calls.unsent)]
    with in_own_language(settings.LANGUAGE_CODE):
        rows = _build_notifications(new, config, now)
    with atomic():
        if _advance(cursor, now) and all(map(_add_to_unsent, events)):
            _close_alerts(
                {each.schedule_id: each.at for each in events if each.event == Event.RECOVERED}
            )
            storing.insert(rows)
        else:
            connection.set_rollback(True)  # The next scan finds the same events.


def _add_to_unsent(detected: DetectedEvent) -> bool:
    """Add an event's calls to their unsent notification. Return False if it is being sent."""
    if detected.calls is None or (row := detected.calls.unsent) is None:
        return True
    unsent = Notification.objects.filter(pk=row.pk, tries=0)
    return bool(
        unsent.update(at=max(row.at, detected.at), facts=row.facts | detected.calls.facts())
    )


def _advance(cursor: NotificationLook, now: datetime) -> bool:
    """Move the cursor. Return False if another node has moved it since it was read."""
    unchanged = NotificationLook.objects.filter(pk=cursor.pk, until=cursor.until)
    return bool(unchanged.update(until=now, environment=current_environment().stamp))


def open_cursor() -> NotificationLook:
    """Return this environment's scan cursor, creating it or turning it on if necessary.

    If alerts were off, they apply from now on.
    """
    cursors = NotificationLook.objects
    cursor = read_cursor()
    if cursor is None:
        # A new cursor continues from the shared cursor's position. If the shared one has long been
        # abandoned, it starts at the latest position of any cursor.
        latest = _latest(cursors.all()) or database_now() - _SCAN_INTERVAL
        shared = cursors.own_or_shared().filter(until__gt=latest - _ABANDONED_AFTER)
        return cursors.begin(_latest(shared) or latest)
    if cursor.until == NotificationLook.OFF:
        cursor.until = database_now() - _SCAN_INTERVAL
        cursors.filter(pk=cursor.pk, until=NotificationLook.OFF).update(until=cursor.until)
    return cursor


def read_cursor() -> NotificationLook | None:
    """Return this environment's cursor, if it has one."""
    for row in _own_cursor(current_environment()).rows():
        return NotificationLook.from_db(db_alias(), _CURSOR_COLUMNS, row)
    return None


@compiled
def _own_cursor(environment: Environment) -> QuerySet[Any]:
    return NotificationLook.objects.here(environment).values_list(*_CURSOR_COLUMNS)


def _latest(cursors: Any) -> datetime | None:
    until: datetime | None = cursors.scanning().aggregate(latest=Max("until"))["latest"]
    return until


def clean_up(config: Config) -> None:
    """Remove the scan state that is no longer needed.

    This turns off an old cursor if there are no recipients, releases abandoned ENVIRONMENT labels,
    and deletes the records of deleted schedules whose events have all been reported.
    """
    now, cursors = database_now(), NotificationLook.objects
    if not has_recipients(config):
        limit = now - _ABANDONED_AFTER - timedelta(seconds=config.trigger_interval_seconds)
        cursors.own_or_shared().scanning().filter(until__lt=limit).update(
            until=NotificationLook.OFF
        )
    _release_unused_labels(config)
    since = min(cursors.unscanned_since() or now, now - _MIN_REMEMBERED)
    runs = Run.objects.filter(schedule=OuterRef("pk"))
    reported = DeletedSchedule.objects.here().filter(
        ~Exists(runs.open()),
        ~Exists(runs.filter(finished_at__gte=since)),
        ~Exists(Notification.objects.waiting().filter(schedule=OuterRef("pk"))),
        deleted_at__lt=since,
    )
    old = DeletedSchedule.objects.filter(runs_elsewhere(), deleted_at__lt=now - _MAX_REMEMBERED)
    for rows in (reported, old):
        unprotected(rows).delete()


def rescan_from(finished_at: datetime, now: datetime) -> None:
    """Rewind the cursor to include an outcome that was stored long after its run finished.

    A node may wait for a row lock or be cut off from the database, while other nodes scan past the
    time at which the run finished.
    """
    if now - finished_at < NotificationLook.OVERLAP / 2:
        return
    try:
        NotificationLook.objects.filter(until__gt=finished_at).update(until=finished_at)
    except Error:
        logger.exception("notifications_failed")


def _rewind(until: datetime, now: datetime) -> None:
    """Move the cursor and future times back after the database clock was set back.

    Without this, nothing would be sent until the clock had caught up.
    """
    step = until - now
    fields = ("at", "ended_at", "planned_at", "due_at", "sent_at", "retry_after")
    with atomic():
        if not NotificationLook.objects.filter(until=until).update(until=now):
            return
        ahead = Q(*((f"{name}__gt", now) for name in fields), _connector=Q.OR)
        rows = list(Notification.objects.select_for_update().filter(ahead))
        for row in rows:
            for name in fields:
                if (value := getattr(row, name)) and value > now:
                    setattr(row, name, value - step)
        Notification.objects.bulk_update(rows, fields, _BATCH)
        for incidents in (Incident.objects, ParallelIncident.objects):
            for name in ("opened_at", "alerted_at", "cleared_at"):
                incidents.filter(**{f"{name}__gt": now}).update(**{name: now})


def _close_alerts(ended: Mapping[int, datetime]) -> None:
    """Close the open alerts of these schedules at the given times."""
    if not ended:
        return
    rows = Notification.objects.own().filter(schedule__in=inline_ids(ended), ended_at=None)
    times = {pk: [ended[schedule_id]] for pk, schedule_id in rows.values_list("pk", "schedule")}
    # An alert that was held back must not arrive after its recovery.
    rows.waiting().filter(tries=0).update(due_at=F("planned_at"))
    update_rows(Notification, ["ended_at"], times)


def _build_notifications(
    events: Sequence[DetectedEvent], config: Config, now: datetime
) -> list[Notification]:
    """Return an unsaved notification for each event and recipient."""
    schedules = _read_schedules({detected.schedule_id for detected in events})
    runs = (
        Run.objects.select_related("node", "chain_start")
        .defer("result", "arguments", "checkpoint")
        .annotate(target=job_target())
        .in_bulk({detected.run_id for detected in events if detected.run_id is not None})
    )
    rows = [
        Notification(
            schedule_id=detected.schedule_id,
            event=detected.event,
            at=detected.at,
            recipient=recipient,
            facts=facts | {"since": since.isoformat() if since else None},
            job_label=label_of(run or schedule),
            cause=detected.cause or _cause_of(run),
            ended_at=detected.ended_at,
            due_at=detected.calls.held_until if detected.calls and not detected.ended_at else None,
        )
        for detected in events
        if (schedule := schedules.get(detected.schedule_id)) is not None
        for run in (runs.get(detected.run_id or 0),)
        for facts in (_event_details(detected, schedule, run, config),)
        for recipient, since in detected.recipients.items()
    ]
    plan_delivery(rows, config, now)
    return rows


def _cause_of(run: Run | None) -> str:
    return (run.fingerprint or run.reason) if run and run.state != Run.State.SUCCEEDED else ""


def _read_schedules(ids: Collection[int]) -> dict[int, Schedule]:
    """Return the schedules by id, with unsaved stand-ins for the deleted ones."""
    schedules = {each.pk: each for each in with_targets().filter(pk__in=inline_ids(ids)).order_by()}
    if missing := [pk for pk in ids if pk not in schedules]:
        for each in DeletedSchedule.objects.filter(pk__in=inline_ids(missing)):
            schedule: Any = Schedule(pk=each.pk, created_at=each.created_at, **each.details)
            schedule.target = ""
            schedules[each.pk] = schedule
    return schedules


def with_targets() -> QuerySet[Schedule]:
    """Return the schedules with the ``target`` annotation that ``label_of()`` needs."""
    return Schedule.objects.annotate(target=job_target("name"))


def label_of(row: Any) -> str:
    """Return the job's name for messages about a run or schedule.

    For a built-in job, that is its command, program or task if ``target`` is annotated.
    """
    return job_label(row.job, getattr(row, "target", ""))


def plan_delivery(rows: Sequence[Notification], config: Config, now: datetime) -> None:
    """Set each unsaved notification's due time, unless it is later, and its environment."""
    if not rows:
        return
    environment = current_environment().stamp
    send_times = _next_send_times({row.recipient for row in rows}, config, now)
    for row in rows:
        row.planned_at = send_times[row.recipient]
        row.due_at = max(row.planned_at, row.due_at or now)
        row.environment = environment


def _next_send_times(names: Collection[str], config: Config, now: datetime) -> dict[str, datetime]:
    """Return each recipient's next send time, keeping messages NOTIFY_GATHER_SECONDS apart."""
    gather = timedelta(seconds=config.notify_gather_seconds)
    planned = Notification.objects.own().filter(recipient__in=names, planned_at__gt=now - gather)
    last = dict(planned.order_by().values_list("recipient").annotate(Max("planned_at")))
    return {
        name: now if name not in last else last[name] if last[name] > now else last[name] + gather
        for name in names
    }


def alert_key(schedule: Schedule, topic: str, config: Config) -> str:
    """Return the deduplication key for an alert and its resolution. It survives renaming."""
    parts = (config.namespace, config.environment, schedule.pk, schedule.created_at.timestamp())
    return f"distcron-{topic}-{hashlib.sha256(repr(parts).encode()).hexdigest()[:32]}"


def schedule_details(schedule: Schedule) -> dict[str, Any]:
    """Return the schedule fields used in messages. Arguments are omitted: they may be secret."""
    return {
        "key": schedule.key,
        "name": schedule.name,
        "job": schedule.job,
        "timezone": schedule.timezone,
        "owner": schedule.owner,
        "runbook": schedule.runbook_url,
    }


def _event_details(
    detected: DetectedEvent, schedule: Schedule, run: Run | None, config: Config
) -> dict[str, Any]:
    details = schedule_details(schedule) | {
        "alert": alert_key(schedule, "late" if detected.event == Event.LATE else "failing", config),
    }
    if detected.event == Event.PAUSED:
        until = schedule.paused_until
        details |= {"error": schedule.state_reason, "until": until.isoformat() if until else None}
    if run is not None:
        scheduled_at = run.instant if run.trigger == Run.Trigger.MANUAL else run.scheduled_time
        node = run.node
        details |= {
            "run": run.pk,
            "scheduled_at": scheduled_at.isoformat() if scheduled_at else None,
            "state": run.state,
            "reason": run.reason,
            "error": run.error,
            "attempt": run.attempt,
            "node": node.name if node else "",
            "node_id": str(node.pk) if node else "",
        }
    if detected.calls is not None:
        details |= detected.calls.facts()
    if detected.dropped is not None:
        details |= describe_dropped(schedule, detected.dropped)
    if detected.cause == Run.CATCHING_UP:
        # Store the advice as the error, because every format shows that field.
        details["error"] = _(
            "A catch-up or backfill started several runs in a row, so this one overlapped and was "
            'skipped. To run them all, set overlap="queue_all" and a large enough max_queued.'
        )
    if detected.cause == FAILED_BACKFILL and run is not None:
        details["backfill"] = run.backfill_id
        details["alert"] = alert_key(schedule, f"backfill-{run.backfill_id}", config)
        params = {"id": run.backfill_id, "error": run.error or run.get_reason_display()}
        details["error"] = _("A run of backfill %(id)s has failed: %(error)s") % params
    if detected.cause == DROPPED_CHILD:
        details["error"] = str(DROPPED_ADVICE)
    return details


def _release_unused_labels(config: Config) -> None:
    """Clear abandoned ENVIRONMENT labels from runs and alerts.

    Any environment can then handle them. A label is abandoned if no node has scanned for events
    under it for about an hour. In a project that restricts no schedule, ENVIRONMENT may change with
    a deploy, such as from "blue" to "green". Without this handover, the old nodes' unreported
    events and open alerts would be lost.
    """
    limit = DatabaseNow(-timedelta(seconds=config.allowed_delay_seconds(_UNUSED_SECONDS)))
    cursors = NotificationLook.objects.scanning()
    others = cursors.exclude(environment__in=["", current_environment().stamp])
    unused = list(others.filter(until__lt=limit))
    if not unused or Schedule.objects.are_restricted():
        return
    for cursor in unused:
        with atomic():
            if cursors.filter(pk=cursor.pk, until=cursor.until).delete()[0]:
                _release(cursor)


def _release(cursor: NotificationLook) -> None:
    name = cursor.environment
    remove_label(name, cursor.until - NotificationLook.OVERLAP)
    same = {field: OuterRef(field) for field in ("schedule", "event", "at", "recipient")}
    rows = Notification.objects.filter(environment=name)
    twins = rows.filter(Exists(Notification.objects.filter(environment="", **same)))
    rows.filter(pk__in=list(twins.values_list("pk", flat=True))).delete()
    rows.update(environment="")
    Incident.objects.filter(environment=name).update(environment="")
    ParallelIncident.objects.filter(environment=name).delete()
    NotificationLook.objects.here().filter(until__gt=cursor.until).update(until=cursor.until)
