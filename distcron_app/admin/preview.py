"""The live preview of the schedule form: a description and the next scheduled times.

It uses the scheduler's own timetable, holiday and jitter code, so it shows the times that will run.
Nothing is saved.
"""

import copy
import itertools
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any, cast

from django.core.cache import cache
from django.core.exceptions import NON_FIELD_ERRORS, ValidationError
from django.db.models import Count, QuerySet
from django.forms import modelform_factory
from django.http import HttpRequest, QueryDict
from django.template.loader import render_to_string
from django.utils.safestring import SafeString
from django.utils.text import capfirst
from django.utils.translation import gettext as _

from distcron_app.admin import display, retry_preview
from distcron_app.clock import utc_now
from distcron_app.errors import TimetableError, UnknownJob
from distcron_app.forms import chains
from distcron_app.forms.arguments import build_panel
from distcron_app.forms.commands import job_name
from distcron_app.forms.repeat.controls import CONTROLS
from distcron_app.forms.repeat.layout import Layout
from distcron_app.forms.schedule import ScheduleForm, alert_notes
from distcron_app.forms.timing import CRONTAB_COMMAND, TIMING_FIELDS, TimingForm, first_valid_zone
from distcron_app.forms.values import button_value
from distcron_app.forms.widgets import zone_clock_text
from distcron_app.jobs import registry
from distcron_app.jobs.arguments import json_problem, parse_json
from distcron_app.jobs.concurrency_keys import MAX_KEY_LENGTH, key_problem, masked_key, render_key
from distcron_app.models import Maintenance, Run, Schedule, replanning
from distcron_app.models.predictions import Prediction, resumes_at
from distcron_app.queries.chains.parents import as_parents, hidden_parents
from distcron_app.queries.history.statistics import p95_duration
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.queries.run_explanations.upcoming import describe_pause
from distcron_app.queries.scheduling.schedules import calendar_warnings
from distcron_app.timetable.grammar import equivalent
from distcron_app.timetable.kinds import Timetable
from distcron_app.timetable.text.phrases import clock_time, long_date
from distcron_app.timetable.text.warnings import (
    TimetableWarning,
    spelling_warnings,
    suggest_fix,
    timetable_warnings,
)
from distcron_app.timetable.zones import changes_around, nearest_zone

_COUNT = 10
# The number of recent runs from which the p95 duration is computed.
_SAMPLE_SIZE = 50
_TEMPLATE = "admin/distcron/schedule/_preview.html"
_FRAGMENTS_TEMPLATE = "admin/distcron/schedule/_answer.html"
# The POST parameter that carries the browser's time zone.
_VIEWER_ZONE = "_viewer_zone"
# The inputs whose values follow from other inputs: the cron expression from the "Repeats" controls,
# and the JSON from the argument inputs. The preview's response carries their new values, so that
# the script can update the form.
_DERIVED_INPUTS = ("cron", "arguments")
# Only this many characters of an invalid time zone are searched for a similar name, which bounds
# the cost of the search.
_MAX_ZONE_LENGTH = 64
_YEAR_SECONDS = 366 * 86_400
# The number of previews that a user may request per minute. Normal use stays below it: the script
# debounces for 300 ms, so one form sends at most 200 requests a minute.
MAX_PER_MINUTE = 300


@dataclass(frozen=True, slots=True, kw_only=True)
class Note:
    """A note or warning in the preview, with an optional button that applies a fix.

    ``label`` is the button's text, and ``value`` encodes the form values that it sets.
    """

    text: str = ""
    label: str = ""
    value: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreviewRow:
    """One scheduled time in two time zones. ``skipped`` is the reason it will not run, or ""."""

    at: str
    local: str
    other: str
    relative: str
    notes: list[Note]
    skipped: str
    is_held: bool = False  # by maintenance mode


@dataclass(frozen=True, slots=True, kw_only=True)
class Preview:
    """The content of the preview.

    ``blank`` means that no timing has been entered yet. ``errors`` has (field label, message)
    pairs, and ``fix`` suggests a correction for them. Otherwise, ``words`` describes the schedule,
    ``rule`` is the cron expression if it differs from the input, ``moved`` is the next run before
    and after saving, and ``clocks`` is the note about daylight saving time.
    """

    blank: bool = False
    errors: list[tuple[str, str]] = field(default_factory=list)
    fix: Note | None = None
    words: str = ""
    rule: str = ""
    zone: str = ""
    other_zone: str = ""
    moved: tuple[str, str] | None = None
    clocks: str = ""
    notes: list[Note] = field(default_factory=list)
    rows: list[PreviewRow] = field(default_factory=list)

    @property
    def has_remarks(self) -> bool:
        """Return whether the table needs a notes column."""
        return any(row.notes or row.skipped for row in self.rows)

    @property
    def next_run(self) -> PreviewRow | None:
        """Return the first row that is neither skipped nor held."""
        return next((row for row in self.rows if not (row.skipped or row.is_held)), None)


def build_preview(
    data: QueryDict,
    instance: Schedule | None,
    now: datetime | None = None,
    layout: Layout = TimingForm.page_layout,
    visible: QuerySet[Schedule] | None = None,
) -> Preview:
    """Return the preview of the form data, applied to ``instance`` if one is given.

    ``instance`` is modified and must not be saved afterwards. ``layout`` has the fields that the
    page shows. Parent schedules are only named if they are in ``visible``, or if that is None.
    """
    now = now or utc_now()
    planned = None if instance is None else _next_run(instance, now)
    stored = copy.copy(instance)
    names = [name for name in TIMING_FIELDS if name in layout]
    form_class = cast("type[TimingForm]", modelform_factory(Schedule, TimingForm, names))
    form_class.page_layout = layout
    form = form_class(data, instance=instance)
    if form.is_blank:
        return Preview(blank=True)
    if not form.is_valid():
        return Preview(errors=_errors(form), fix=_suggest_fix(form.data, layout))
    edited = form.instance
    try:
        _apply_links(edited, _entered_links(data, layout), visible)
    except ValidationError as error:
        return Preview(errors=[(_("Runs after"), text) for text in error.messages])
    if stored and resumes_at(stored, now) and replanning.changed_fields(stored, edited):
        # The user is changing the timing of a schedule whose pause ends automatically. Saving may
        # skip the scheduled times that were missed so far, instead of running them on resume. Make
        # the same decision here, so that the preview lists only times that will run.
        history = replanning.History([stored])
        edited.planned_from = replanning.settle_due(stored, edited, now, history)
    return _describe(edited, form.data, now, layout, planned)


def _entered_links(data: QueryDict, layout: Layout) -> chains.Entered:
    if chains.RUNS_AFTER not in layout:
        return chains.Entered()
    return chains.RunsAfterInput().value_from_datadict(data, None, chains.RUNS_AFTER)


def _apply_links(
    schedule: Schedule, entered: chains.Entered, visible: QuerySet[Schedule] | None
) -> None:
    """Give the schedule the parents that it would have after saving."""
    offered = Schedule.objects.all() if visible is None else visible
    edit = chains.read_edit(entered, schedule.kind, schedule, offered)
    schedule.distcron_parents = as_parents(
        [*edit.kept, *edit.added], hidden_parents(edit.kept, visible)
    )


def _describe(
    schedule: Schedule,
    data: Mapping[str, Any],
    now: datetime,
    layout: Layout,
    planned: datetime | None = None,
) -> Preview:
    second_zone = _second_zone(data, schedule)
    try:
        schedule.timetable()
        times = list(itertools.islice(Prediction(schedule, now, from_now=True), _COUNT))
    except TimetableError as error:  # The form is valid, so the error is in a stored value.
        return Preview(errors=[("", str(error))])
    others = _simultaneous_counts(schedule, times)
    rows = [_row(schedule, at, second_zone, others.get(at, 0), layout) for at in times]
    held = _hold_for_maintenance(times, rows)
    return Preview(
        words=schedule.in_words(),
        rule=schedule.cron if _is_rewritten(data, schedule) else "",
        zone=schedule.timezone if schedule.has_timetable else "",
        other_zone=str(second_zone),
        moved=_next_run_change(schedule, planned, times),
        clocks=_dst_note(schedule, now),
        notes=[
            *held,
            *_crontab_notes(data),
            *_notes(data, schedule, times, second_zone, now, layout),
        ],
        rows=rows,
    )


def _hold_for_maintenance(times: list[datetime], rows: list[PreviewRow]) -> list[Note]:
    """Mark the rows whose time falls in maintenance mode, and return a note if there are any."""
    mode = Maintenance.objects.on().first() if times else None
    if mode is None or not mode.holds(times[0]):
        return []
    for index, at in enumerate(times):
        if mode.holds(at):
            rows[index] = replace(rows[index], relative=_("in maintenance"), is_held=True)
    text = _("No run starts during maintenance mode. The misfire policy applies when it ends.")
    return [Note(text=text)]


def render(
    request: HttpRequest, instance: Schedule | None, layout: Layout, visible: QuerySet[Schedule]
) -> SafeString:
    """Return the preview of the posted form as HTML, without its container element."""
    content = build_preview(request.POST, instance, layout=layout, visible=visible)
    return render_to_string(_TEMPLATE, {"preview": content}, request)


def render_stored(request: HttpRequest, schedule: Schedule, layout: Layout) -> SafeString:
    """Return the preview of a schedule as it is stored."""
    data = {"kind": schedule.kind, "cron": schedule.cron}
    content = _describe(schedule, data, utc_now(), layout)
    return render_to_string(_TEMPLATE, {"preview": content}, request)


def render_fragments(
    request: HttpRequest, instance: Schedule | None, layout: Layout, visible: QuerySet[Schedule]
) -> SafeString:
    """Render all parts of the form that depend on the input, for the script to swap in."""
    posted = request.POST
    data = ScheduleForm.normalize_data(ScheduleForm.complete_data(posted, instance, layout))
    content = build_preview(data, instance, layout=layout, visible=visible)
    derived = [name for name in _DERIVED_INPUTS if name in layout]
    if content.rule and data.get("kind") != Schedule.Kind.CRON:
        # Fill in the cron input, in case the user switches to a cron expression.
        data["cron"] = content.rule
    context: dict[str, Any] = {
        "preview": content,
        "panel": build_panel(data),
        "retries": retry_preview.sentence(data, instance, layout),
        "alerts": alert_notes(
            {"notify": data.get("notify"), "notify_on": data.getlist("notify_on")}
        ),
        "clock": zone_clock_text(data.get("timezone")),
        "values": json.dumps(
            {name: data[name] for name in derived if data.get(name) != posted.get(name)}
        ),
    }
    entered = _entered_links(data, layout)
    if entered.rows or entered.shown or data.get("kind") == Schedule.Kind.MANUAL:
        context["suggestions"] = chains.suggestions(entered, instance or Schedule(), visible)
    return render_to_string(_FRAGMENTS_TEMPLATE, context, request)


def is_rate_limited(user_id: int) -> bool:
    """Count a preview request, and return whether the user is over the limit for this minute.

    Without a shared cache, each process counts separately.
    """
    minute = int(utc_now().timestamp()) // 60
    key = f"distcron:preview:{user_id}:{minute}"
    try:
        cache.add(key, 0, timeout=120)
        return cache.incr(key) > MAX_PER_MINUTE
    except Exception:  # noqa: BLE001 - errors vary by backend, and must not block the form
        return False


def render_rate_limited(request: HttpRequest) -> SafeString:
    """Render the rate limit message in place of a preview."""
    text = _("More than %d previews in a minute. Wait a moment, then edit a field to refresh.")
    content = Preview(errors=[("", text % MAX_PER_MINUTE)])
    return render_to_string(_FRAGMENTS_TEMPLATE, {"preview": content, "values": "{}"}, request)


def _is_rewritten(data: Mapping[str, Any], schedule: Schedule) -> bool:
    """Return whether the cron expression to be stored differs from the input."""
    entered = data.get("cron", "") if data.get("kind") == schedule.kind else ""
    return schedule.kind == Schedule.Kind.CRON and entered.split() != schedule.cron.split()


def _errors(form: TimingForm) -> list[tuple[str, str]]:
    return [
        (_label(form, name), str(message))
        for name in dict.fromkeys(["kind", *CONTROLS, "ends", *TIMING_FIELDS, NON_FIELD_ERRORS])
        for message in form.errors.get(name, ())
    ]


def _suggest_fix(data: Mapping[str, Any], layout: Layout) -> Note | None:
    """Suggest a correction for an invalid time zone or cron expression."""
    zone = data.get("timezone", "")
    if zone and not zone_clock_text(zone):
        nearest = nearest_zone(zone[:_MAX_ZONE_LENGTH])
        return Note(label=nearest, value=button_value({"timezone": nearest})) if nearest else None
    expression = equivalent(data.get("cron", "").strip())
    if data.get("kind") != Schedule.Kind.CRON or not expression:
        return None
    value = button_value({"kind": Schedule.Kind.CRON, "cron": expression}, layout)
    return Note(label=_("Use %s") % expression, value=value)


def _label(form: TimingForm, name: str) -> str:
    return str(capfirst(form.fields[name].label or name)) if name in form.fields else ""


def _notes(
    data: Mapping[str, Any],
    schedule: Schedule,
    times: list[datetime],
    second_zone: tzinfo,
    now: datetime,
    layout: Layout,
) -> list[Note]:
    """Return the notes that apply to the whole schedule."""
    timetable = schedule.timetable()
    runs = Run.objects.of_schedule(schedule.pk) if schedule.pk else None
    p95 = None if runs is None else p95_duration(runs.newest_few(_SAMPLE_SIZE))
    warnings = timetable_warnings(timetable, after=now, p95=p95, timezone=schedule.timezone)
    notes = [_note(mark, timetable, layout) for mark in warnings]
    if schedule.kind == Schedule.Kind.CRON:
        notes += [Note(text=mark.text) for mark in spelling_warnings(data.get("cron", ""))]
    notes += [Note(text=mark.text) for mark in calendar_warnings(schedule, now)]
    texts = _concurrency_key_notes(data, schedule)
    if schedule.state == Schedule.State.PAUSED:
        texts.insert(0, describe_pause(schedule))
    if environment := schedule.environment_note():
        texts.insert(0, environment)
    if times:
        texts = [
            *_midnight_notes(schedule, times[0], second_zone),
            *_jitter_notes(schedule, times[0]),
            *texts,
        ]
    elif not notes and not texts and schedule.has_timetable:
        texts = [_("No scheduled times remain.")]
    return [*notes, *(Note(text=text) for text in texts)]


def _note(warning: TimetableWarning, timetable: Timetable, layout: Layout) -> Note:
    found = suggest_fix(warning.code, timetable)
    if found is None:
        return Note(text=warning.text)
    return Note(text=warning.text, label=found.label, value=button_value(found.values, layout))


def _crontab_notes(data: Mapping[str, Any]) -> list[Note]:
    """Return a note about the command of a pasted crontab line, suggesting a similar job."""
    command = data.get(CRONTAB_COMMAND, "")
    if not command:
        return []
    message = _("The cron expression was taken from a crontab line. Its command was: %s")
    text = message % escape_control_characters(command[:200])
    job = registry.suggest_for_command(command)
    if job is None or job.name == data.get("job"):
        return [Note(text=text)]
    label = _("Select the job %s") % job.name
    return [Note(text=text, label=label, value=button_value({"job": job.name}))]


def _second_zone(data: Mapping[str, Any], schedule: Schedule) -> tzinfo:
    """Return the browser's time zone, or UTC if it is unknown or the same as the schedule's."""
    viewer = data.get(_VIEWER_ZONE, "")
    return first_valid_zone(viewer if viewer != schedule.timezone else "", "UTC")


def _next_run(stored: Schedule, now: datetime) -> datetime | None:
    """Return the next run of the stored schedule, before the form data is applied."""
    try:
        return stored.first_after(now) if stored.state == Schedule.State.ACTIVE else None
    except TimetableError:
        return None


def _next_run_change(
    schedule: Schedule, planned: datetime | None, times: list[datetime]
) -> tuple[str, str] | None:
    """Return the next run before and after saving, if they differ."""
    if planned is None or (times and times[0] == planned):
        return None
    zone = display.display_zone(schedule)
    after = display.local_time(times[0], zone) if times else "–"
    return display.local_time(planned, zone), after


def _dst_note(schedule: Schedule, now: datetime) -> str:
    """Describe the next DST change, if the schedule follows the local clock."""
    if schedule.kind not in (Schedule.Kind.CRON, Schedule.Kind.CALENDAR):
        return ""
    # Call changes_around() with the same arguments as the schedule's timetable does, so that the
    # zone's clock changes come from the cache instead of being computed again.
    start = int(now.timestamp())
    found = changes_around(schedule.timezone, start, start).at
    change = next((at for at in found if start < at <= start + _YEAR_SECONDS), None)
    params = {"zone": schedule.timezone}
    if change is None:
        return _("%(zone)s has no daylight saving time (DST) change in the next year.") % params
    at = datetime.fromtimestamp(change, display.display_zone(schedule))
    return _("The next daylight saving time (DST) change in %(zone)s is on %(date)s.") % (
        params | {"date": long_date(at)}
    )


def _midnight_notes(schedule: Schedule, instant: datetime, second_zone: tzinfo) -> list[str]:
    """Return a note if a run at midnight falls on another date in the second time zone."""
    local = instant.astimezone(display.display_zone(schedule))
    there = instant.astimezone(second_zone)
    if (local.hour, local.minute) != (0, 0) or there.date() == local.date():
        return []
    params = {"local": _clock(local), "there": _clock(there)}
    if there.date() < local.date():
        return [_("%(local)s is %(there)s the day before.") % params]
    return [_("%(local)s is %(there)s the day after.") % params]


def _clock(local: datetime) -> str:
    return f"{clock_time(local.hour * 60 + local.minute)} {local.tzname()}"


def _row(
    schedule: Schedule, instant: datetime, second_zone: tzinfo, herd: int, layout: Layout
) -> PreviewRow:
    skipped, timetable = schedule.excluded(instant), schedule.timetable()
    notes = [
        _note(warning, timetable, layout)
        for warning in timetable_warnings(timetable, instant, herd=herd)
    ]
    if not skipped and _has_own_delays(schedule):
        delay = _("Starts %(seconds)d s later.") % {"seconds": _delay(schedule, instant)}
        notes.append(Note(text=delay))
    return PreviewRow(
        at=instant.astimezone(UTC).isoformat(),
        local=display.local_time(instant, display.display_zone(schedule)),
        other=display.local_time(instant, second_zone),
        relative=display.relative_text(instant),
        notes=notes,
        skipped=skipped,
    )


def _jitter_notes(schedule: Schedule, instant: datetime) -> list[str]:
    """Describe the start jitter, unless each row shows its own delay."""
    if not schedule.spread_seconds or _has_own_delays(schedule):
        return []
    if _is_keyed(schedule):
        delay = _delay(schedule, instant)
        return [_("Each run starts %(seconds)d s later.") % {"seconds": delay}]
    message = _("Each run starts up to %(seconds)d s later.")
    return [message % {"seconds": schedule.spread_seconds}]


def _concurrency_key_notes(data: Mapping[str, Any], schedule: Schedule) -> list[str]:
    """Return the concurrency key with the entered arguments filled in, if there is one."""
    template = data.get("concurrency_key", "").strip()
    try:
        arguments = parse_json(data.get("arguments", "") or "{}")
        found = registry.get(job_name(data.get("job", "")) or schedule.job)
    except ValueError, RecursionError, UnknownJob:
        return []
    if not 0 < len(template) <= MAX_KEY_LENGTH or json_problem(arguments):
        return []
    if problem := key_problem(template, found, arguments):
        return [_("Concurrency key: %s") % problem]
    key = masked_key(render_key(template, found.name, arguments), found.name, arguments)
    return [_("Concurrency key: %s") % escape_control_characters(key)]


def _has_own_delays(schedule: Schedule) -> bool:
    is_random = schedule.spread_by == Schedule.Spread.RANDOM
    return bool(schedule.spread_seconds and is_random and _is_keyed(schedule))


def _is_keyed(schedule: Schedule) -> bool:
    # Return whether the exact jitter delay can be computed. It is derived from the jitter key
    # (``spread_key``) or else from the schedule's id, and a new schedule has no id yet.
    return bool(schedule.pk is not None or schedule.spread_key)


def _delay(schedule: Schedule, instant: datetime) -> int:
    return (schedule.spread(instant) - instant) // timedelta(seconds=1)


def _simultaneous_counts(schedule: Schedule, times: list[datetime]) -> dict[datetime, int]:
    """Count the other active schedules that are next due at each time. One query."""
    rows = Schedule.objects.here().filter(state=Schedule.State.ACTIVE, next_run_at__in=times)
    counted = rows.exclude(pk=schedule.pk).order_by().values_list("next_run_at")
    return {at: count for at, count in counted.annotate(Count("pk")) if at is not None}
