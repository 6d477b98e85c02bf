"""Yearly schedules in code. Only distcron imports this module."""

from django.conf import settings

from distcron_app import cron, job


def close_books() -> None:
    """Do nothing."""


for minute in range(settings.YEARLY_SCHEDULES):
    job(name=f"host.close_books_{minute}", schedule=cron(f"{minute} 3 1 1 *"))(close_books)
