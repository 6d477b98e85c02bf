"""The schedule list and the schedule page."""

import dataclasses
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from django import forms
from django.utils.translation import gettext_lazy as _

from distcron_app.conf import get_config
from distcron_app.conf.recipients import resolve_events, resolve_recipients
from distcron_app.conf.routes import admin_url, daily_runs_urls, page_url
from distcron_app.errors import TimetableError
from distcron_app.forms.fields import optional_choice
from distcron_app.forms.filters import ScheduleListFilters
from distcron_app.jobs.concurrency_keys import masked_key
from distcron_app.lifecycle import audit
from distcron_app.models import (
    AuditEntry,
    Deployment,
    Notification,
    Run,
    Schedule,
    default_timezone,
)
from distcron_app.models.zones import zone_or_default
from distcron_app.operations.permissions import (
    MANAGE_SCHEDULES,
    PAUSE_SCHEDULE,
    RUN_SCHEDULE,
)
from distcron_app.operations.reverts import can_revert
from distcron_app.queries.chains.parents import as_parents
from distcron_app.queries.cluster.nodes import deployments_since
from distcron_app.queries.history.durations import (
    RECENT_RUNS,
    period_medians,
    timed_runs,
    with_longest_recent,
)
from distcron_app.queries.history.last_outcomes import health_of, read_last_outcomes
from distcron_app.queries.history.run_search import PAGE_SIZE, RunListPage, run_page
from distcron_app.queries.history.runs import (
    count_queued,
    recent_runs,
)
from distcron_app.queries.history.statistics import (
    daily_counts,
)
from distcron_app.queries.locks.report import lock_for_schedule
from distcron_app.queries.locks.types import LockReport
from distcron_app.queries.monitoring.badges import signature
from distcron_app.queries.monitoring.stalls import Verdicts
from distcron_app.queries.run_explanations.retries import describe_waits
from distcron_app.queries.run_explanations.upcoming import (
    UpcomingRun,
    describe_pause_policy,
    upcoming_runs,
)
from distcron_app.queries.scheduling.changes import Changes, read_changes
from distcron_app.queries.scheduling.schedules import (
    Chains,
    next_effective_run,
    read_chains,
    recent_changes,
    schedule_warnings,
)
from distcron_app.timetable.text.warnings import TimetableWarning
from distcron_app.transfer.from_code.deploy_problems import problems_of
from distcron_app.views.access import usable_admin_sites
from distcron_app.views.charting import trends
from distcron_app.views.lookups import schedule_or_404, visible_locks
from distcron_app.views.navigation import navigation_context
from distcron_app.views.page import SLOW_POLL_SECONDS, Page
from distcron_app.views.schedule_rows import read_rows
from distcron_app.views.stalls import cached_verdicts

_UPCOMING_COUNT = 3
# The outcome chart covers up to _DAYS days. It covers fewer for a frequent schedule, so that it
# counts at most about _MAX_RUNS_COUNTED runs.
_DAYS, _MAX_RUNS_COUNTED = 90, 150_000
_RUNS_SHOWN = 10
# The tabs of the schedule page's run list: the states that each value of ``?show=`` selects.
_RUN_TABS: dict[str, list[str]] = {
    "ran": [state for state in Run.State.values if state != Run.State.SKIPPED],
    "skipped": [Run.State.SKIPPED],
}

# The model fields behind each row of the settings panel. A row is collapsed while its fields have
# their defaults.
_SETTINGS = {
    "timeout": ("run_timeout_seconds", "total_timeout_seconds"),
    "queue": ("queue", "priority"),
    "notify": ("notify", "notify_on", "alert_after"),
    **{name: (name,) for name in ("max_attempts", "overlap", "misfire", "delivery", "lock_level")},
}

# The pages count matching schedules and queued runs only up to this number.
_MAX_COUNT = 500


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """An item of a schedule's change history: an audit entry and the deployments after it.

    Deployments are newest first. Those older than every entry form a final item without an entry.
    """

    deployments: Sequence[Deployment]
    entry: AuditEntry | None = None
    differences: Sequence[audit.Difference] = ()
    may_revert: bool = False


class _SortedFilters(ScheduleListFilters):
    """The list's filters, with the order as a visible field, because a phone shows no headers."""

    ORDERS = {**ScheduleListFilters.ORDERS, "duration": ("-longest", "name", "pk")}

    sort = optional_choice(
        [("", _("Name")), ("next", _("Next run")), ("duration", _("Duration"))], label=_("Sort by")
    )

    def folded_fields(self) -> list[forms.BoundField]:
        return [*super().folded_fields(), self["sort"]]

    def _matching(self, text: str = "") -> Any:
        matches = super()._matching(text)
        return with_longest_recent(matches) if self.cleaned_data["sort"] == "duration" else matches


class SchedulesPage(Page):
    permission = "view_schedule"
    section = "schedules"
    template = "distcron_app/schedules.html"
    poll_seconds = SLOW_POLL_SECONDS

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        form = _SortedFilters(self.request.GET)
        if not form.is_valid():
            return {"form": form, "rows": None, "status": 400}
        number = form.cleaned_data["page"] or 1
        first, last = (number - 1) * PAGE_SIZE, number * PAGE_SIZE
        form.verdicts = verdicts = cached_verdicts(self.membership)
        # Fetch the sorted ids once, and take both the page and the (capped) count from them.
        # Separate queries would repeat the sorting, which is the expensive part.
        matches = form.schedules().values_list("pk", flat=True)
        ids = list(matches[: max(_MAX_COUNT, last) + 1])
        listed: Any = Schedule.objects.with_failing().select_related("calendar")
        if form.cleaned_data["sort"] == "duration":
            listed = with_longest_recent(listed)
        rows, now = listed.in_bulk(ids[first:last]), self.membership.now
        in_admin = bool(
            admin_url("distcron_schedule_export", sites=usable_admin_sites(self.request))
        )
        return {
            "form": form,
            "in_admin": in_admin,
            "default_zone": default_timezone(),
            "can_select": in_admin
            or any(map(self.request.user.has_perm, (RUN_SCHEDULE, PAUSE_SCHEDULE))),
            "rows": [
                dataclasses.replace(row, hindrance=_hindrance(row.schedule, verdicts, now))
                for row in read_rows([rows[pk] for pk in ids[first:last] if pk in rows])
            ],
            "count": len(ids),
            "most": _MAX_COUNT,
            "previous": number - 1,
            "next": number + 1 if len(ids) > last else None,
            "query": form.query(),
            "searched_tag": None if self.is_poll else form.searched_tag(),
            "by_name": form.query(sort=""),
            "by_next": form.query(sort="next"),
            "by_duration": form.query(sort="duration"),
        }


class SchedulePage(Page):
    """One schedule's health, recent runs and upcoming runs.

    The sidebar with settings, charts and change history is not refreshed by polls.
    """

    permission = "view_schedule"
    section = "schedules"
    template = "distcron_app/schedule.html"

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        schedule = schedule_or_404(kwargs["schedule_id"])
        can_view_runs = self.request.user.has_perm("distcron.view_run")
        shown = self.request.GET.get("show", "")
        states = _RUN_TABS.get(shown, [])
        runs = recent_runs(schedule.pk, states)
        page = run_page(runs if can_view_runs else Run.objects.none())
        verdicts, now = cached_verdicts(self.membership), self.membership.now
        hindrance = _hindrance(schedule, verdicts, now)
        stall = verdicts.stalls[schedule.pk] if hindrance == "blocked" else None
        last = read_last_outcomes(schedule.pk)
        problems = problems_of(schedule)
        chains = read_chains([schedule.pk])
        schedule.distcron_parents = as_parents(chains.started_by.get(schedule.pk, ()))
        is_active = schedule.state == Schedule.State.ACTIVE and schedule.runs_here
        is_blocked = is_active and any(problem.is_fatal for problem in problems)
        context = {
            "schedule": schedule,
            "health": "blocked" if is_blocked else hindrance or health_of(schedule, last, now),
            "last": last,
            "queued": count_queued(schedule.pk, _MAX_COUNT + 1) if can_view_runs else 0,
            "most": _MAX_COUNT,
            "next_run_at": next_effective_run(schedule),
            "blocked_cause": stall.describe(schedule) if stall else "",
            "problems": problems,
            "held": self._lock_report(schedule),
            "description": schedule.in_words(),
            "overridden": _overridden(schedule),
            "pause_policy": describe_pause_policy(schedule),
            "upcoming": _upcoming(schedule),
            "warnings": _warnings(schedule, now, page.rows),
            "page": _first_rows(page),
            "run_tab": shown if states else "",
            "run_tab_states": " ".join(states),
        }
        if self.is_poll:
            return context
        context |= navigation_context(self.request.user, schedule.workload.name)
        since = now - timedelta(days=_DAYS)
        deployments = deployments_since(self.membership, since)
        context |= self._sidebar_context(schedule, deployments, chains)
        return context | (self._chart_context(schedule, deployments) if can_view_runs else {})

    def _sidebar_context(
        self, schedule: Schedule, deployments: Sequence[Deployment], chains: Chains
    ) -> dict[str, Any]:
        config = get_config()
        events = resolve_events(schedule.notify_on, config)
        return {
            "starts": chains.starts.get(schedule.pk, ()),
            "started_by": chains.started_by.get(schedule.pk, ()),
            "is_set": {row: _is_set(schedule, names) for row, names in _SETTINGS.items()},
            "retries": describe_waits(schedule),
            "recipients": resolve_recipients(schedule.notify, config),
            "alert_events": [
                label for event, label in Notification.Event.choices if event in events
            ],
            "scope": schedule.concurrency_key
            if schedule.workload.has_calls
            else masked_key(schedule.scope(), schedule.job, schedule.arguments),
            "badge": self._signed_url("badge", schedule),
            "feed": self._signed_url("feed", schedule),
            "changes": _changes(schedule, deployments),
        }

    def _chart_context(
        self, schedule: Schedule, deployments: Sequence[Deployment]
    ) -> dict[str, Any]:
        """Return the duration and outcome charts."""
        timed = timed_runs(schedule.pk)
        days = daily_counts(schedule.pk, _chart_days(timed), self.membership.now)
        outcomes = trends.outcomes(days)
        releases = trends.releases_by_day(deployments, days)
        urls = daily_runs_urls((day.day for day in days), schedule.pk)
        # Chart the long-term trend only if the schedule has enough runs to fill the duration chart.
        # With fewer, that chart already shows the whole history.
        medians = period_medians(schedule.pk) if len(timed) == RECENT_RUNS else []
        return {
            "drift": trends.Drift(medians) if len(medians) > 1 else None,
            "durations": trends.durations(timed, deployments),
            "day_count": len(days),
            "strip": trends.daily_strip(days, schedule.pk, releases),
            "outcomes": outcomes,
            "outcomes_bar": trends.outcomes_bar(outcomes) if outcomes else "",
            "has_releases": bool(releases),
            "day_rows": [
                (
                    day.day,
                    releases.get(day.day, ""),
                    urls[day.day],
                    [(each.label, day.states[each.state]) for each in outcomes],
                )
                for day in reversed(days)
                if day.count or day.day in releases
            ],
        }

    def _signed_url(self, name: str, schedule: Schedule) -> str:
        """Return the signed badge or feed URL, or "" if the user may not share it."""
        if not self.request.user.has_perm(MANAGE_SCHEDULES):
            return ""
        path = f"{page_url(name, schedule.key)}?sign={signature(name, schedule)}"
        return self.request.build_absolute_uri(path)

    def _lock_report(self, schedule: Schedule) -> LockReport | None:
        """Return the schedule's lock status, if the user may view locks."""
        if schedule.active_limit != 1:
            return None  # runs that may overlap do not hold their schedule's lock
        return visible_locks(self.request, lambda: lock_for_schedule(schedule, self.membership.now))


def _hindrance(schedule: Schedule, verdicts: Verdicts, now: datetime) -> str:
    """Return the state that keeps a schedule from running on time, or ""."""
    if verdict := verdicts.state_of(schedule.pk):
        return verdict
    if schedule.pause_ended_at(now):
        return "pause_ended"
    if schedule.state != Schedule.State.ACTIVE:
        return str(schedule.state)
    return "" if schedule.runs_here else "elsewhere"


def _is_set(schedule: Schedule, names: Sequence[str]) -> bool:
    """Return whether any of the fields differs from its default."""
    fields = (field for field in Schedule._meta.fields if field.name in names)
    return any(field.value_from_object(schedule) != field.get_default() for field in fields)


def _overridden(schedule: Schedule) -> list[audit.Difference]:
    """Return the fields in which a schedule differs from its definition in code."""
    in_code = schedule.overridden or {}
    current = {name: getattr(schedule, name) for name in in_code}
    before, after = (audit.masked(values, schedule.job) for values in (in_code, current))
    return audit.differences(before, after, zone_or_default(schedule.timezone))


def _changes(schedule: Schedule, deployments: Sequence[Deployment]) -> list[Change]:
    """Return recent audit entries, interleaved with deployments."""
    changes = []
    remaining = [each for each in reversed(deployments) if each.at > schedule.created_at]
    entries = recent_changes(schedule)
    described = read_changes(entries)
    for entry in entries:
        since = [each for each in remaining if each.at > entry.at]
        remaining = remaining[len(since) :]
        changes.append(
            Change(
                deployments=since,
                entry=entry,
                differences=_differences(entry, described[entry.pk], schedule),
                may_revert=can_revert(entry) and schedule.workload.allows("edit"),
            )
        )
    return [*changes, Change(deployments=remaining)] if remaining else changes


def _differences(entry: AuditEntry, changes: Changes, schedule: Schedule) -> list[audit.Difference]:
    """Return the fields that an audit entry changed, for the schedule's change history.

    For an action other than an edit, such as a pause, ``state`` and ``state_reason`` are omitted,
    because the action already implies them.
    """
    if entry.before is None or entry.after is None:
        return []
    is_edit = entry.verb == AuditEntry.Verb.CHANGE
    implied = () if is_edit else ("state", "state_reason")
    before, after = (
        {name: value for name, value in each.items() if name not in implied}
        for each in (changes.before, changes.after)
    )
    return Changes(changes.rows, before, after).differences(zone_or_default(schedule.timezone))


def _chart_days(runs: Sequence[Run]) -> int:
    """Return how many days to chart, which is fewer for a frequent schedule.

    The frequency is estimated from scheduled times, which a backfill does not distort.
    """
    if len(runs) < RECENT_RUNS:
        return _DAYS
    times = [run.scheduled_at or run.due_at for run in runs]
    interval: timedelta = (max(times) - min(times)) / (len(times) - 1)
    return max(1, min(_DAYS, interval * _MAX_RUNS_COUNTED // timedelta(days=1)))


def _first_rows(page: RunListPage) -> RunListPage:
    """Return ``page`` cut down to the ``_RUNS_SHOWN`` runs that the schedule page lists."""
    shown = page.rows[:_RUNS_SHOWN]
    has_more = len(page.rows) > len(shown)
    return dataclasses.replace(page, rows=shown, older=shown[-1].pk if has_more else None)


def _upcoming(schedule: Schedule) -> list[UpcomingRun]:
    try:
        times = schedule.upcoming(_UPCOMING_COUNT)
        return list(upcoming_runs(schedule, times))
    except TimetableError:
        return []


def _warnings(schedule: Schedule, now: datetime, runs: Sequence[Run]) -> list[TimetableWarning]:
    try:
        return schedule_warnings(schedule, now, runs) if schedule.next_run_at else []
    except TimetableError:
        return []
