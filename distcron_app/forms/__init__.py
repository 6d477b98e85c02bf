"""The forms of schedules and holiday calendars, with their fields and widgets."""

from distcron_app.forms.cron_field import CronField

__all__ = ["CronField"]
