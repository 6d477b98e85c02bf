"""The forecast page: the load of the next 24 hours, and the upcoming runs of a period."""

import itertools
import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.forms.forecast import MAX_PAGE, ForecastFilters
from distcron_app.models import TIMETABLE_FIELDS, Schedule
from distcron_app.queries.history.runs import newest_runs
from distcron_app.queries.history.statistics import median_duration_seconds
from distcron_app.queries.scheduling import forecast
from distcron_app.queries.scheduling.forecast import Agenda, Entry, PlannedRuns
from distcron_app.views.charting.forecast import MINUTE_COLUMNS, hour_rows, load_chart
from distcron_app.views.charting.labels import period_text
from distcron_app.views.page import Page

# Rows per page. By default, a period with more runs than this is grouped by job.
_PAGE_SIZE = 50
_MAX_PEAKS, _MAX_FREQUENT, _NAMES_PER_PEAK, _NAMES_PER_JOB = 8, 10, 4, 3
_DURATION_SAMPLE = 12  # schedules sampled to estimate the delay at a peak
# How far ahead the page announces DST changes, which is longer than its 24-hour forecast.
_DST_LOOKAHEAD = timedelta(days=14)


class ForecastPage(Page):
    """The expected runs, peaks and DST changes ahead, and a list of the runs in any period."""

    permission = "view_schedule"
    section = "forecast"
    template = "distcron_app/forecast.html"
    poll_seconds = 60

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        now = self.membership.now
        form = ForecastFilters(self.request.GET, zone=self.tz, now=now)
        result = forecast.build_forecast(now)
        entries, context = _agenda(form, result.planned) if form.is_valid() else ([], {})
        peaks, frequent = result.peaks(_MAX_PEAKS), result.frequent
        sampled = {pk for peak in peaks for pk in peak.schedules[:_DURATION_SAMPLE]}
        sampled.update(pk for pk, _count in frequent[:_MAX_FREQUENT])
        listed = {pk for entry in entries for pk in entry.schedules[:_NAMES_PER_JOB]}
        columns = ("name", "calendar", "calendar_action", "ends_at", "max_runs", *TIMETABLE_FIELDS)
        rows = Schedule.objects.select_related("calendar").only(*columns)
        schedules = rows.in_bulk(sampled | listed)
        return context | {
            "form": form,
            "status": 200 if form.is_valid() else 400,
            "periods": _periods(form),
            "entries": [_entry_row(form, entry, schedules) for entry in entries],
            **self._chart_context(result, form),
            **self._peak_context(peaks, frequent, {pk: schedules.get(pk) for pk in sampled}),
            "changes": [
                (change, change.forward > timedelta(), abs(change.forward).total_seconds())
                for change in forecast.dst_transitions(result.zones, now, now + _DST_LOOKAHEAD)
            ],
        }

    def _chart_context(self, result: forecast.Forecast, form: ForecastFilters) -> dict[str, Any]:
        loads, chosen = result.loads(), None
        if form.is_valid() and (form.data.get("since") or form.data.get("until")):
            chosen = form.cleaned_data["since"], form.cleaned_data["until"]
        return {
            "forecast": result,
            "chart": load_chart(loads, self.membership.slots, self.tz, chosen),
            "minute_columns": MINUTE_COLUMNS,
            "hours": hour_rows(loads, self.tz),
        }

    def _peak_context(
        self,
        peaks: Sequence[forecast.Peak],
        frequent: Sequence[tuple[int, int]],
        schedules: Mapping[int, Schedule | None],
    ) -> dict[str, Any]:
        """Return the template context for the busiest minutes and the most frequent schedules.

        ``frequent`` has (schedule id, run count) pairs. ``schedules`` maps ids to schedules, or to
        None if the schedule was deleted.
        """
        slots, newest = self.membership.slots, newest_runs(list(schedules))
        medians = {pk: median_duration_seconds(runs) for pk, runs in newest.items()}
        rows = []
        for peak in peaks:
            ids = peak.schedules
            named = [
                (schedules[pk], medians.get(pk)) for pk in ids[:_NAMES_PER_PEAK] if schedules[pk]
            ]
            more, is_over = max(0, len(ids) - _NAMES_PER_PEAK), 0 < slots < len(ids)
            rows.append((peak, named, more, is_over, _wait_ms(peak, medians, slots)))
        return {
            "peaks": rows,
            "frequent": [
                (schedules[pk], medians.get(pk), count)
                for pk, count in frequent[:_MAX_FREQUENT]
                if schedules[pk]
            ],
            "more_frequent": max(0, len(frequent) - _MAX_FREQUENT),
        }


def _agenda(
    form: ForecastFilters, planned: Iterable[PlannedRuns]
) -> tuple[list[Entry], dict[str, Any]]:
    """Return one page of the upcoming runs that ``form`` selects, and the list's context.

    The form must be valid.
    """
    data = form.cleaned_data
    job, pk, page = data["job"], data["schedule_id"], data["page"] or 1
    matching = (runs for runs in planned if job in ("", runs.job) and pk in (None, runs.pk))
    agenda = Agenda(matching, data["since"], data["until"])
    by = data["by"] or ("run" if job or pk or agenda.runs <= _PAGE_SIZE else "job")
    listing = {"run": agenda.by_run, "schedule": agenda.by_schedule, "job": agenda.by_job}[by]
    entries = list(itertools.islice(listing(), (page - 1) * _PAGE_SIZE, page * _PAGE_SIZE + 1))
    has_more = len(entries) > _PAGE_SIZE
    return entries[:_PAGE_SIZE], {
        "agenda": agenda,
        "period": period_text(data["since"], data["until"], form.zone)
        if data["until"] > form.now
        else _("This period is over. Choose a later one."),
        "by": by,
        "groups": [(label, value == by, form.query(by=value)) for value, label in form.GROUPS],
        "unfiltered": form.query(job="", schedule_id="", by="") if job or pk else "",
        "previous": form.query(by=by, page=page - 1) if page > 1 else "",
        "next": form.query(by=by, page=page + 1) if has_more and page < MAX_PAGE else "",
        "has_more": has_more,
    }


def _entry_row(
    form: ForecastFilters, entry: Entry, schedules: Mapping[int, Schedule]
) -> dict[str, Any]:
    only = {"schedule_id": entry.schedules[0]} if len(entry.schedules) == 1 else {}
    return {
        "entry": entry,
        "schedules": [schedules[pk] for pk in entry.schedules[:_NAMES_PER_JOB] if pk in schedules],
        "more": max(0, len(entry.schedules) - _NAMES_PER_JOB),
        "job_query": form.query(job=entry.job, by="run"),
        "runs_query": form.query(job=entry.job, by="run", **only),
        "schedules_query": form.query(job=entry.job, by="schedule"),
    }


def _periods(form: ForecastFilters) -> list[tuple[str, bool, str]]:
    """Return ``(label, is selected, query string)`` for each preset period."""
    tomorrow = str(form.now.astimezone(form.zone).date() + timedelta(days=1))
    shown = form.data.get("since", ""), form.data.get("until", "")
    return [
        (label, (since, until) == shown, form.query(since=since, until=until, by=""))
        for label, since, until in (
            (_("24 hours"), "", ""),
            (_("Tonight"), "22:00", "06:00"),
            (_("Tomorrow"), tomorrow, tomorrow),
            (_("7 days"), "", "7d"),
        )
    ]


def _wait_ms(peak: forecast.Peak, medians: Mapping[int, float | None], slots: int) -> int | None:
    """Estimate how long the last run of a busy minute waits for a free slot, in ms.

    The result is rounded up to a second, and is None without durations or slots. ``medians`` has
    the median durations of only a sample of the schedules; they are reused for the rest.
    """
    durations = [seconds for pk in peak.schedules if (seconds := medians.get(pk)) is not None]
    if not durations or not slots:
        return None
    lengths = itertools.islice(itertools.cycle(durations), len(peak.schedules))
    return math.ceil(forecast.longest_wait(lengths, slots)) * 1000
