"""The query string of the forecast page: a period, and how its runs are listed."""

from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any
from urllib.parse import urlencode

from django import forms
from django.core.exceptions import ValidationError
from django.utils.translation import gettext_lazy as _

from distcron_app.forms.fields import optional_choice
from distcron_app.parsing.durations import has_duration_unit
from distcron_app.parsing.instants import (
    MAX_DATETIME_LENGTH,
    read_datetime,
    read_end,
    read_instant,
    read_relative,
)
from distcron_app.parsing.text import clean_value
from distcron_app.timetable.forecast import MAX_HOURS
from distcron_app.timetable.kinds import MICROSECOND

# Limit the page number, because computing a page also computes all pages before it.
MAX_PAGE = 200
_DAY = timedelta(days=1)


class ForecastFilters(forms.Form):
    """The forecast page's filters.

    ``since`` and ``until`` may each be a date, a date and time, a time of day or a duration. They
    are cleaned to a period that starts no earlier than ``now`` and excludes its end.
    """

    GROUPS = (("run", _("Runs")), ("schedule", _("Schedules")), ("job", _("Jobs")))

    since = forms.CharField(label=_("From"), required=False, max_length=MAX_DATETIME_LENGTH)
    until = forms.CharField(label=_("Until"), required=False, max_length=MAX_DATETIME_LENGTH)
    job = forms.CharField(label=_("Job"), required=False, max_length=500, widget=forms.HiddenInput)
    schedule_id = forms.IntegerField(
        label=_("Schedule ID"), required=False, min_value=1, widget=forms.HiddenInput
    )
    by = optional_choice(GROUPS, label=_("Group by"), widget=forms.HiddenInput)
    page = forms.IntegerField(label=_("Page"), required=False, min_value=1, max_value=MAX_PAGE)

    def __init__(self, data: Any, *, zone: tzinfo, now: datetime) -> None:
        super().__init__(data.copy())
        self.zone, self.now = zone, now
        for name in ("since", "until"):
            attrs = {"autocomplete": "off", "aria-describedby": "dc-period-help"}
            self.fields[name].widget.attrs.update(attrs)

    def clean(self) -> None:
        if self.errors:
            return
        try:
            start = self._read("since", self.now) or self.now
            end = self._read("until", start) or start + _DAY
            is_daily = self._is_time_of_day("since") and self._is_time_of_day("until")
            if is_daily and self._read("until", self.now) != start:
                # If both are times of day, use the period in progress, if any. At 23:00, "22:00 to
                # 06:00" means the current night instead of the next.
                end = self._read("until", self.now) or end
                start = self._read("since", end - MICROSECOND, direction=-1) or start
        except ValidationError as error:
            self.add_error(None, error)
            return
        if end <= start and self.cleaned_data["since"]:
            self.add_error("until", _("The end must be after the start."))
        elif end - max(start, self.now) > timedelta(hours=MAX_HOURS):
            self.add_error("until", _("Choose a period of at most %d days.") % (MAX_HOURS // 24))
        else:
            self.cleaned_data |= {"since": min(max(start, self.now), end), "until": end}

    def query(self, **changed: Any) -> str:
        """Return the query string of the first page, with some parameters replaced."""
        params = {name: self.data.get(name) for name in self.fields if name != "page"} | changed
        return "?" + urlencode({name: value for name, value in params.items() if value}, safe=":")

    def _is_time_of_day(self, name: str) -> bool:
        text = self.cleaned_data[name]
        if not text or has_duration_unit(clean_value(text)):
            return False
        return read_relative(text, self.zone, now=self.now, direction=1) is not None

    def _read(self, name: str, origin: datetime, direction: int = 1) -> datetime | None:
        if not (text := self.cleaned_data[name]):
            return None
        try:
            at = read_relative(text, self.zone, now=origin, direction=direction)
            return at or self._read_absolute(name, text)
        except (ValueError, OverflowError) as error:
            raise ValidationError({name: str(error)}) from error

    def _read_absolute(self, name: str, text: str) -> datetime:
        at = read_instant(text, self.zone).astimezone(UTC)
        if name == "until" and (last := read_end(text, self.zone)) != at:
            return last + MICROSECOND
        local = at.astimezone(self.zone)
        is_unique = local.replace(fold=1 - local.fold).utcoffset() == local.utcoffset()
        if read_datetime(text).tzinfo and is_unique:
            # Links pass UTC times. Show the local time in the field instead, unless DST makes it
            # ambiguous.
            precision = "auto" if at.second or at.microsecond else "minutes"
            self.data[name] = local.replace(tzinfo=None).isoformat(" ", precision)  # type: ignore[index]
        return at
