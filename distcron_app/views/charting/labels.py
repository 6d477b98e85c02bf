"""Labels shared by the charts."""

from datetime import datetime, tzinfo

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.timetable.text.phrases import cache_per_language, format_day, group_digits

LEGEND_SVG = '<svg class="{}" width="{}" height="{}" aria-hidden="true">{}</svg>'


@cache_per_language
def outcome_text(count: int, bad: int) -> str:
    """Return a summary such as "12 runs, 3 failed". ``bad`` includes lost runs."""
    runs = ngettext("%(count)s run", "%(count)s runs", count) % {"count": group_digits(count)}
    failed = _("%s failed") % group_digits(bad) if bad else _("none failed")
    return f"{runs}, {failed}"


def period_text(start: datetime, end: datetime, tz: tzinfo) -> str:
    """Return a period in local time, with the second date only if it differs."""
    start, end = start.astimezone(tz), end.astimezone(tz)
    day = "" if start.date() == end.date() else f"{format_day(end.date(), 'j M')} "
    return f"{format_day(start.date(), 'j M')} {start:%H:%M} – {day}{end:%H:%M} {end:%Z}"
