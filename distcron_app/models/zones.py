"""The time zone in which a schedule's times are shown and entered."""

import contextlib
from datetime import UTC, tzinfo

from django.conf import settings

from distcron_app.errors import TimetableError
lazy from distcron_app.timetable import zones


def zone_or_default(name: str) -> tzinfo:
    """Return the named zone, or the project's if the name is empty or unknown on this host.

    An invalid schedule must stay viewable. The result is UTC if ``TIME_ZONE`` is unknown too.
    """
    for each in filter(None, (name, settings.TIME_ZONE)):
        with contextlib.suppress(TimetableError):
            return zones.zone(each)
    return UTC
