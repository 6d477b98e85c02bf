"""The health check for holiday calendars that are running out of dates."""

from __future__ import annotations

from django.utils.translation import gettext as _

from distcron_app.database.instants import database_now
from distcron_app.models import Calendar, Schedule
from distcron_app.queries.findings import WARNING, Finding


def check_calendars() -> list[Finding]:
    """Warn about each calendar of an active schedule whose last day is near or past."""
    active = Schedule.objects.here().filter(state=Schedule.State.ACTIVE)
    used = Calendar.objects.filter(pk__in=active.values("calendar"))
    return [
        Finding(
            code="calendars.expiring",
            level=WARNING,
            subject=calendar.name,
            text=warning,
            consequence=_("Its schedules will run on later holidays."),
            fix=_("Import the next holidays, or delete the old days if no more are needed."),
        )
        for calendar in used
        if (warning := calendar.expiry_warning(database_now()))
    ]
