"""Take over the alerts of an ENVIRONMENT label that is no longer in use.

In a project that restricts no schedule, ENVIRONMENT may change with a deploy, such as from "blue"
to "green". Without a handover, the old nodes' unreported events and open alerts would be lost.
"""

from __future__ import annotations

from datetime import timedelta

from django.db.models import Exists, OuterRef

from distcron_app.conf import Config, current_environment
from distcron_app.database.instants import DatabaseNow
from distcron_app.db import atomic
from distcron_app.lifecycle.repairs.labels import remove_label
from distcron_app.models import Incident, Notification, NotificationLook, ParallelIncident, Schedule

_UNUSED_SECONDS = 3600


def release_unused_labels(config: Config) -> None:
    """Clear abandoned ENVIRONMENT labels from runs and alerts.

    Any environment can then handle them. A label is abandoned if no node has scanned for events
    under it for about an hour.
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
