"""The timeline and heatmap pages."""

from collections.abc import Collection
from datetime import UTC, date, datetime, timedelta
from typing import Any
from urllib.parse import urlencode

from django.utils.dates import WEEKDAYS_ABBR

from distcron_app.forms.filters import CalendarFilters, TimelineFilters
from distcron_app.lifecycle.history import totals
from distcron_app.models import Run, Schedule
from distcron_app.queries.history import timeline
from distcron_app.queries.history.statistics import daily_counts, with_stored_failures
from distcron_app.views.charting import heatmap
from distcron_app.views.charting import timeline as timeline_chart
from distcron_app.views.charting.heatmap import Day
from distcron_app.views.charting.labels import outcome_text, period_text
from distcron_app.views.filtered import FilteredPage
from distcron_app.views.page import SLOW_POLL_SECONDS, Page

_WEEKS = 53


class TimelinePage(Page):
    """Runs on a time axis, per node or per schedule."""

    permission = "view_run"
    section = "timeline"
    template = "distcron_app/timeline.html"
    poll_seconds = SLOW_POLL_SECONDS

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        form = TimelineFilters(self.request.GET)
        if not form.is_valid():
            return {"form": form, "timeline": None, "status": 400}
        options = form.cleaned_data
        length, page = form.LENGTHS[options["zoom"]], options["page"] or 1
        time_range = self._time_range(length, options["until"])
        if options["by"] == "schedule":
            data = timeline.schedule_timeline(time_range, page)
        else:
            data = timeline.node_timeline(time_range)
        captions = list(timeline_chart.captions(data, self.tz))
        return {
            "form": form,
            "timeline": data,
            "chart": timeline_chart.timeline(data, captions, self.tz),
            "table": timeline_chart.table(captions),
            "legend": timeline_chart.bar_legend(),
            "window": period_text(time_range.start, time_range.end, self.tz),
            "choices": {
                name: [
                    (label, value == options[name], self._query_with(**{name: value}))
                    for value, label in form.fields[name].choices  # type: ignore[attr-defined]
                ]
                for name in ("by", "zoom")
            },
            "earlier": self._query_with(until=time_range.end - length),
            "later": self._later_query(time_range, length),
            "pages": [
                self._query_with(page=page - 1) if page > 1 else "",
                self._query_with(page=page + 1),
            ],
        }

    def _time_range(self, length: timedelta, until: datetime | None) -> timeline.TimeRange:
        now = self.membership.now
        if until is not None:
            self.poll_seconds = SLOW_POLL_SECONDS if until > now else 0
            return timeline.TimeRange(start=until - length, end=until, now=now)
        # Round the current time up to 1/360 of the chart's width, which is too little to notice.
        # With the exact time, the chart and its ETag would change on every poll.
        step = length / 360
        now += -(now - datetime.fromtimestamp(0, UTC)) % step
        end = now + length / 40
        return timeline.TimeRange(start=end - length, end=end, now=now)

    def _later_query(self, time_range: timeline.TimeRange, length: timedelta) -> str:
        if time_range.end >= self.membership.now:
            return ""
        end = time_range.end + length
        return self._query_with(until=end if end < self.membership.now else None)

    def _query_with(self, **changed: Any) -> str:
        """Return this page's query string with some parameters replaced."""
        params = {name: self.request.GET.get(name) for name in ("by", "zoom", "until", "page")}
        if "page" not in changed:
            params["page"] = None
        for name, value in changed.items():
            is_datetime = isinstance(value, datetime)
            params[name] = f"{value:%Y-%m-%dT%H:%M:%S}Z" if is_datetime else value
        return "?" + urlencode({name: value for name, value in params.items() if value})


class HeatmapPage(FilteredPage):
    """A year of daily failure rates, for all schedules or one."""

    permission = "view_run"
    section = "calendar"
    template = "distcron_app/heatmap.html"
    poll_seconds = 0

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        form = CalendarFilters(self.request.GET)
        autocomplete = self.filter_context(form)
        if not form.is_valid():
            return {"form": form, "table": None, "status": 400} | autocomplete
        schedule: Schedule | None = form.cleaned_data["schedule"]
        today = self.membership.now.astimezone(UTC).date()
        monday = today - timedelta(days=today.weekday(), weeks=_WEEKS - 1)
        result = _daily_totals(schedule, self.membership.now, (today - monday).days + 1)
        weeks = [
            [
                result.get(day, Day(day=day, count=0, bad=0)) if day <= today else None
                for day in (monday + timedelta(weeks=week, days=weekday) for weekday in range(7))
            ]
            for week in range(_WEEKS)
        ]
        key = schedule.key if schedule else ""
        return {
            "form": form,
            "schedule": schedule,
            "key": key,
            "chart": heatmap.heatmap(weeks, key),
            "weekdays": [WEEKDAYS_ABBR[number] for number in range(7)],
            "table": heatmap.weeks_table(monday, weeks, key),
            "summary": _year_summary(result.values()),
            "legend": heatmap.day_legend(),
        } | autocomplete


def _daily_totals(schedule: Schedule | None, now: datetime, count: int) -> dict[date, Day]:
    if schedule is None:
        return {
            counts.day: Day(day=counts.day, count=counts.ran, bad=counts.failed + counts.lost)
            for counts in with_stored_failures(totals.per_day(now, count))
        }
    result = {}
    for counts in daily_counts(schedule.pk, count):
        ran = counts.count - counts.states["skipped"]
        bad = sum(counts.states[state] for state in Run.BROKEN_STATES)
        result[counts.day] = Day(day=counts.day, count=ran, bad=bad)
    return result


def _year_summary(days: Collection[Day]) -> str:
    """Return the run and failure totals as text, or "" if nothing ran."""
    count = sum(day.count for day in days)
    return outcome_text(count, sum(day.bad for day in days)) if count else ""
