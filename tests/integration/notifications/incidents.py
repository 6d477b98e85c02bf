"""Causing, detecting and repairing the incidents of a schedule."""

from datetime import timedelta

from distcron_app.conf import get_config
from distcron_app.database.instants import database_now
from distcron_app.models import Incident, Notification, NotificationLook, Run, Schedule
from distcron_app.notifications.incidents import check_incidents
from distcron_app.notifications.outbox import deliver

MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)


def update(schedule, **values):
    Schedule.objects.filter(pk=schedule.pk).update(**values)


def mark_invalid(schedule):
    Schedule.objects.filter(pk=schedule.pk).mark_invalid("Job 'gone': not registered.")


def repair(schedule):
    Run.objects.all().delete()
    now = database_now()
    update(schedule, state="active", queue="default", planned_from=now, next_run_at=now + HOUR)


def check_once():
    NotificationLook.objects.update_or_create(pk=1, defaults={"until": database_now()})
    NotificationLook.objects.update(checked_at=None)
    check_incidents(get_config())


def check():
    """Run two checks a minute apart, deliver, and return the kinds of all notifications."""
    check_once()
    Incident.objects.update(opened_at=database_now() - MINUTE)
    check_once()
    deliver(get_config())
    return [row.kind for row in Notification.objects.order_by("pk")]
