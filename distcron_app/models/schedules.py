"""Schedules: which job runs when, with which arguments and policies."""

import copy
import itertools
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime, tzinfo
from typing import Any

from django.core.exceptions import ValidationError
from django.core.validators import slug_re
from django.db import models, router
from django.db.models import Q
from django.utils.translation import pgettext

from distcron_app.clock import utc_now
from distcron_app.conf import current_environment
from distcron_app.conf.environments import unnamed_problem
from distcron_app.conf.routes import page_url
from distcron_app.database.connection import atomic
from distcron_app.database.exact_json import same_value
from distcron_app.database.instants import InstantField, database_now
from distcron_app.errors import StaleVersion, TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.concurrency_keys import render_key
from distcron_app.jobs.workloads import Workload, workload_of
from distcron_app.models import normalization, replanning, schedule_validation
from distcron_app.models.base import Choices
from distcron_app.models.calendars import Calendar, default_timezone
from distcron_app.models.deletions import DeletedSchedule
from distcron_app.models.environments import HAS_OWN_ENVIRONMENTS
from distcron_app.models.fields import KeptId
from distcron_app.models.indexes import partial_index
from distcron_app.models.normalization import normalized
from distcron_app.models.policies import Policies
from distcron_app.models.schedule_fields import (
    EDITABLE_FIELDS,
    OVERRIDABLE_FIELDS,
    PLAN_FIELDS,
    PLANNING_FIELDS,
    TIMETABLE_FIELDS,
)
from distcron_app.models.schedule_queryset import ScheduleQuerySet
from distcron_app.models.timetables import UsedCalendar, skipped_days, timetable_of
from distcron_app.models.wakeups import wake_host_on_commit, wake_nodes_on_commit
from distcron_app.text.language import gettext_lazy as _
from distcron_app.timetable.limits import MAX_CRON_TEXT
lazy from distcron_app.models import predictions
lazy from distcron_app.timetable import calendars, grammar, kinds, rules, spread, zones
lazy from distcron_app.timetable import text as timetable_text
lazy from distcron_app.timetable.text import chains as chain_text


class Schedule(Policies):
    """A job with its arguments, scheduled times and policies."""

    class State(Choices):
        ACTIVE = "active", _("active")
        PAUSED = "paused", _("paused")  # state_reason says why
        EXHAUSTED = "exhausted", _("finished")  # no scheduled time is left
        INVALID = "invalid", _("invalid")  # cannot run; state_reason says why

    class Kind(Choices):
        CRON = "cron", _("cron expression")
        INTERVAL = "interval", _("every N seconds")
        CALENDAR = "calendar", _("every N days, weeks or months")
        ONCE = "once", _("once")
        MANUAL = "manual", _("manual or chained")

    class CalendarUnit(Choices):
        DAYS = "days", _("days")
        WEEKS = "weeks", _("weeks")
        MONTHS = "months", _("months")

    class Gap(Choices):
        SHIFT = "shift", _("run right after the clock change")
        SKIP = "skip", _("skip the run")

    class Fold(Choices):
        FIRST = "first", _("run the first time")
        SECOND = "second", _("run the second time")
        BOTH = "both", _("run both times")

    class Spread(Choices):
        HASHED = "hashed", _("same delay for every run")
        RANDOM = "random", _("random delay for each run")

    class Excluded(Choices):
        SKIP = "skip", _("skip the run")
        NEXT = "next", _("run on the next business day")
        PREVIOUS = "previous", _("run on the previous business day")

    class Delivery(Choices):
        AT_MOST_ONCE = "at_most_once", _("at most once: never started twice, may be lost")
        AT_LEAST_ONCE = "at_least_once", _("at least once: run again after a crash")
        TRANSACTIONAL = (
            "transactional",
            _("transactional: the job's writes and its outcome commit together"),
        )

    # The name in ``state_by`` and in the audit log for a change that a node makes by itself.
    SCHEDULER_ACTOR = "distcron"
    EXHAUSTED_REASON = _("No scheduled times remain.")
    # Runs with these deliveries are restarted after a crash, up to max_recoveries.
    REPEATING_DELIVERIES = (Delivery.AT_LEAST_ONCE, Delivery.TRANSACTIONAL)
    # A caller of clean() that has already read the stored row sets it here, which saves
    # ``stored_row()`` a query.
    known_row: Schedule | None = None
    # The schedules that trigger this one in a chain, if ``queries.chains.parents`` has loaded them.
    # The prefix avoids a clash with a project's annotations.
    distcron_parents: Sequence[chain_text.Parent] | None = None

    id = KeptId(auto_created=True, primary_key=True, verbose_name="ID")
    key = models.SlugField(
        _("key"),
        max_length=100,
        # Unique through a constraint, which creates one index on PostgreSQL instead of two.
        db_index=False,
        help_text=_("Identifier for the CLI and API. Letters, digits, hyphens and underscores."),
    )
    name = models.CharField(_("name"), max_length=200)
    job = models.CharField(_("job"), max_length=100)
    arguments = models.JSONField(
        _("arguments"),
        default=dict,
        blank=True,
        help_text=_('A JSON object of keyword arguments, for example {"batch": 100}.'),
    )
    kind = models.CharField(
        _("schedule type"), max_length=10, choices=Kind.pairs, default=Kind.CRON
    )
    cron = models.CharField(
        _("cron expression"),
        max_length=MAX_CRON_TEXT,
        blank=True,
        help_text=_(
            "Five fields: minute hour day month weekday, for example 30 2 * * mon-fri. To "
            "combine several expressions, enter one per line."
        ),
    )
    # The normalized form of the cron expression.
    cron_canonical = models.CharField(max_length=MAX_CRON_TEXT, blank=True, editable=False)
    timezone = models.CharField(_("time zone"), max_length=64, default=default_timezone)
    interval_seconds = models.PositiveIntegerField(
        _("interval (seconds)"), null=True, blank=True, help_text=_("1 to 31,536,000.")
    )
    interval_anchor = InstantField(
        _("interval start"),
        null=True,
        blank=True,
        help_text=_("The start of the first interval. Defaults to now."),
    )
    run_at = InstantField(_("run once at"), null=True, blank=True)
    calendar_every = models.PositiveSmallIntegerField(_("every"), null=True, blank=True)
    calendar_unit = models.CharField(
        _("unit"), max_length=6, choices=CalendarUnit.pairs, default=CalendarUnit.DAYS
    )
    calendar_date = models.DateField(
        _("first day"),
        null=True,
        blank=True,
        help_text=_("The date of the first run. Day 31 becomes the last day of shorter months."),
    )
    calendar_time = models.TimeField(_("time of day"), null=True, blank=True)
    gap = models.CharField(
        _("DST: skipped times"),
        max_length=6,
        choices=Gap.pairs,
        default=Gap.SHIFT,
        help_text=_("Applies if daylight saving time skips a fixed time of day."),
    )
    fold = models.CharField(
        _("DST: repeated times"),
        max_length=6,
        choices=Fold.pairs,
        default=Fold.FIRST,
        help_text=_("Applies if the end of daylight saving time repeats a fixed time of day."),
    )
    starts_at = InstantField(_("start date"), null=True, blank=True)
    ends_at = InstantField(_("end date"), null=True, blank=True)
    max_runs = models.PositiveIntegerField(
        _("maximum runs"),
        null=True,
        blank=True,
        help_text=_("The schedule finishes after this many runs. Manual runs do not count."),
    )
    calendar = models.ForeignKey(
        Calendar,
        on_delete=models.PROTECT,
        null=True,
        blank=True,
        db_index=False,
        related_name="schedules",
        verbose_name=_("holiday calendar"),
    )
    calendar_action = models.CharField(
        _("on holidays"), max_length=8, choices=Excluded.pairs, default=Excluded.SKIP
    )
    spread_seconds = models.PositiveIntegerField(
        _("start jitter (seconds)"),
        default=0,
        help_text=_("Delays each run by up to this long, to spread the load."),
    )
    spread_by = models.CharField(
        _("start jitter mode"), max_length=6, choices=Spread.pairs, default=Spread.HASHED
    )
    spread_key = models.CharField(
        _("start jitter key"),
        max_length=100,
        blank=True,
        help_text=_(
            "Schedules with the same key get the same delay. Leave blank for an independent delay."
        ),
    )
    delivery = models.CharField(
        _("delivery guarantee"),
        max_length=20,
        choices=Delivery.pairs,
        default=Delivery.AT_MOST_ONCE,
        help_text=_(
            "Applies after a crash. At most once: the run is marked as lost. At least "
            "once: the run restarts, so the job must be idempotent. Transactional: the "
            "job's writes to this database are rolled back and the run restarts; other "
            "side effects may repeat."
        ),
    )
    notes = models.TextField(_("notes"), blank=True)
    owner = models.CharField(
        _("owner"),
        max_length=150,
        blank=True,
        default="",
        help_text=_("The person or team responsible for this schedule."),
    )
    tags = models.CharField(
        _("tags"),
        max_length=200,
        blank=True,
        default="",
        help_text=_("Separate tags with spaces."),
    )
    runbook_url = models.URLField(
        _("runbook"),
        blank=True,
        default="",
        help_text=_("A link to instructions for handling failures."),
    )
    environments = models.CharField(
        _("environments"),
        max_length=200,
        blank=True,
        default="",
        db_default="",
        help_text=_(
            "The schedule starts and alerts only in these environments. Separate names with "
            "spaces, or enter * for all. Leave blank to use the project setting."
        ),
    )

    # "module:line" of the job that defines this schedule; empty if a user created it.
    defined_in = models.CharField(
        _("defined in code"), max_length=255, blank=True, default="", editable=False
    )
    left_code_at = InstantField(_("removed from code"), null=True, blank=True, editable=False)
    # The code's value for each of the OVERRIDABLE_FIELDS that a user changed; None if none.
    overridden = models.JSONField(_("values in code"), null=True, blank=True, editable=False)
    # The crontab line or other scheduler's row that the schedule was imported from, so that a later
    # import can match it.
    imported_from = models.JSONField(_("imported from"), null=True, blank=True, editable=False)
    # The key of a schedule that used to trigger this one, if their chain link disappeared without a
    # user removing it, such as when that schedule was deleted.
    lost_parent = models.CharField(
        max_length=100, blank=True, default="", db_default="", editable=False
    )

    state = models.CharField(_("state"), max_length=10, choices=State.pairs, default=State.ACTIVE)
    state_reason = models.CharField(_("reason"), max_length=500, blank=True)
    state_by = models.CharField(_("changed by"), max_length=150, blank=True)
    state_at = InstantField(_("changed at"), null=True, blank=True)
    paused_until = InstantField(_("paused until"), null=True, blank=True)

    next_run_at = InstantField(_("next run"), null=True, blank=True, editable=False)
    planned_from = InstantField(null=True, blank=True, editable=False)
    # The tzdata version that next_run_at was computed with. A newer version recomputes it.
    planned_zones = models.CharField(max_length=10, blank=True, default="", editable=False)
    runs_planned = models.PositiveIntegerField(_("runs so far"), default=0, editable=False)
    fencing_token = models.BigIntegerField(_("fencing token"), default=0, editable=False)
    version = models.PositiveIntegerField(_("version"), default=1, editable=False)
    created_at = InstantField(_("created"), default=utc_now, editable=False)
    updated_at = InstantField(_("updated"), default=utc_now, editable=False)

    objects = ScheduleQuerySet.as_manager()  # type: ignore[misc]

    class Meta:
        verbose_name = _("schedule")
        verbose_name_plural = _("schedules")
        ordering = ["name", "id"]
        permissions = [
            ("run_schedule", _("Can run a schedule now")),
            ("backfill_schedule", _("Can backfill a schedule")),
            ("pause_schedule", _("Can pause and resume a schedule")),
            ("view_lock", _("Can view locks")),
            ("force_release_lock", _("Can force-release a lock")),
        ]
        indexes = [
            # Includes the priority, so that many low-priority rows are skipped within the index.
            models.Index(fields=["state", "next_run_at", "priority"], name="distcron_schedule_due"),
            # The following indexes are partial, so that a claim, which writes next_run_at, does not
            # have to update them for most schedules.
            partial_index(
                "distcron_schedule_priority",
                ["state", "-priority", "next_run_at"],
                Q(priority__gt=0),
            ),
            partial_index("distcron_schedule_calendar", ["calendar"], Q(calendar__isnull=False)),
            partial_index(
                "distcron_schedule_pause_end", ["paused_until"], Q(paused_until__isnull=False)
            ),
            partial_index(
                "distcron_schedule_watched", ["auto_pause_after"], Q(auto_pause_after__isnull=False)
            ),
            partial_index("distcron_schedule_limited", ["environments"], HAS_OWN_ENVIRONMENTS),
        ]
        constraints = [
            models.UniqueConstraint(fields=["key"], name="distcron_schedule_key"),
            models.CheckConstraint(
                name="distcron_schedule_state",
                condition=Q(state__in=["active", "paused", "exhausted", "invalid"]),
            ),
            models.CheckConstraint(
                name="distcron_schedule_kind",
                condition=Q(kind__in=["cron", "interval", "calendar", "once", "manual"]),
            ),
            models.CheckConstraint(
                name="distcron_schedule_delivery",
                condition=Q(delivery__in=["at_most_once", "at_least_once", "transactional"]),
            ),
        ]

    def __init__(self, *args: Any, **values: Any) -> None:
        if "overlap" in values:
            values |= normalization.implied_limit(values, None)
        super().__init__(*args, **values)

    def __str__(self) -> str:
        return self.name or self.key

    def save(self, *args: Any, **options: Any) -> None:
        """Save the editable fields, and recompute the next run if they affect it.

        Raise StaleVersion if the row was edited since it was read. An occurrence that is
        already due stays due or is recorded as skipped. Nodes are woken on commit.
        """
        using = options["using"] = options.get("using") or router.db_for_write(
            type(self), instance=self
        )
        if options.get("update_fields") is not None and not options["update_fields"]:
            return
        self.normalize_timing()
        if self._state.adding:
            self._insert(args, options)
        else:
            self._save_guarded(options)
        wake_nodes_on_commit(using)

    def delete(self, using: Any = None, keep_parents: bool = False) -> tuple[int, dict[str, int]]:
        """Delete the schedule. Its runs are kept, and their failures are still reported."""
        using = using or router.db_for_write(type(self), instance=self)
        with atomic(using=using):
            DeletedSchedule.objects.using(using).record(
                Schedule.objects.using(using).filter(pk=self.pk)
            )
            wake_host_on_commit(using)
            return super().delete(using, keep_parents)

    def get_absolute_url(self) -> str:
        return page_url("schedule", self.pk)

    def natural_key(self) -> tuple[str]:
        return (self.key,)

    def get_state_display(self) -> str:  # type: ignore[no-redef]
        # Overridden for speed. Django's version builds a dictionary of all choices on each call.
        return str(_STATES.get(self.state, self.state))

    def normalize_timing(self) -> None:
        """Convert a ZoneInfo, or a date or number given as text, to the value that is stored."""
        self.__dict__.update(normalized(self.__dict__))
        for name in PLANNING_FIELDS:
            value = self.__dict__.get(name)
            if isinstance(value, str | tzinfo):
                field: Any = self._meta.get_field(name)
                setattr(self, name, field.to_python(value))
        if self._state.adding and self.kind == self.Kind.INTERVAL:
            self.interval_anchor = self.interval_anchor or self.starts_at

    def clean_fields(self, exclude: Collection[str] | None = None) -> None:
        """Validate the fields, but accept an unchanged key that is not a slug.

        Application code can store such a key, and the schedule must stay editable.
        """
        if self.pk and not slug_re.match(str(self.key)):
            stored = self.stored_row()
            if stored is not None and stored.key == self.key:
                exclude = {"key", *(exclude or ())}
        super().clean_fields(exclude)

    def stored_row(self) -> Schedule | None:
        """Return the schedule as it is stored, or None if it is new."""
        if self.pk is None:
            return None
        return self.known_row or Schedule.objects.filter(pk=self.pk).first()

    def clean(self) -> None:
        """Normalize the values, and reject those with which the schedule could not run."""
        self.__dict__.update(normalized(self.__dict__))
        if self.kind != self.Kind.INTERVAL:
            self.interval_seconds = None
        elif self.interval_anchor is None and not self._keeps_unanchored_interval():
            self.interval_anchor = self.starts_at or utc_now().replace(microsecond=0)
        if errors := schedule_validation.validate(self):
            raise ValidationError(errors)

    def timetable(self) -> kinds.Timetable:
        """Return the object that computes the scheduled times, or raise TimetableError.

        The error names the invalid field. Times on holidays are moved if ``calendar_action`` says
        so. Times that it skips are still produced, so that each is recorded as a skipped run.
        """
        columns = tuple(getattr(self, name) for name in TIMETABLE_FIELDS)
        return timetable_of(columns, self._used_calendar(), self.calendar_action)

    def skipped_days(self) -> calendars.Exclusions | None:
        """Return the calendar's holidays if runs on them are skipped, or else None."""
        return skipped_days(self._used_calendar(), self.calendar_action)

    def excluded(self, instant: datetime) -> str:
        """Return the translated reason why the holiday calendar skips ``instant``, or ""."""
        days = self.skipped_days()
        return "" if days is None else days.excluded(instant)

    def spread(self, instant: datetime) -> datetime:
        """Return the scheduled time plus the start jitter."""
        return spread.with_jitter(self, self.pk, instant)

    @property
    def has_timetable(self) -> bool:
        """Return False for a schedule that only runs manually or in a chain."""
        return self.kind != self.Kind.MANUAL

    @property
    def runs_here(self) -> bool:
        """Return whether the schedule starts automatically and alerts in this environment."""
        return current_environment().runs(self.environments)

    @property
    def effective_environments(self) -> tuple[str, ...]:
        """Return the schedule's environments, or the project's default. Empty means everywhere."""
        return current_environment().limit(self.environments)

    @property
    def request_environment(self) -> str | None:
        """Return the environment that must execute a run or backfill requested now, or None.

        The result is stored as ``requested_in``.
        """
        return request_environment(self.environments)

    def environment_note(self) -> str:
        """Return a translated explanation of why the schedule does not run here, or ""."""
        if self.runs_here:
            return ""
        limit = (
            _("This schedule is limited to: %s.")
            if self.environments
            else _("DEFAULT_ENVIRONMENTS limits this schedule to: %s.")
        )
        name = current_environment().name
        here = _("This environment is “%s”.") % name if name else unnamed_problem()
        return f"{limit % ', '.join(self.effective_environments)} {here}"

    def effective_overlap(self, *, is_chained: bool = False) -> str:
        """Return the overlap policy that applies to one of the schedule's runs.

        No other run does the work of a one-off or a chained run, so these wait under the policies
        that have no queue. With ``max_queued=0`` they are skipped.
        """
        is_unique = is_chained or self.kind == self.Kind.ONCE
        has_no_queue = self.overlap in (self.Overlap.SKIP, self.Overlap.ALLOW)
        waits = is_unique and has_no_queue and self.max_queued
        return self.Overlap.QUEUE_ALL if waits else self.overlap

    @property
    def workload(self) -> Workload:
        return workload_of(str(self.job))

    @property
    def handle(self) -> str:
        """Return what a user types in a command: the key, or a task's dotted path."""
        return self.name if self.workload.has_calls else self.key

    @property
    def is_generated(self) -> bool:
        """Return whether ``migrate`` creates this row in a new database."""
        return self.is_in_code or not self.workload.allows("edit")

    @property
    def is_in_code(self) -> bool:
        """Return whether the schedule is currently defined in code."""
        return bool(self.defined_in) and self.left_code_at is None

    @property
    def place_in_code(self) -> str:
        """Return where the code currently defines this schedule or task, or "".

        Such a row must not be deleted, because it would return without its pause.
        """
        return self.defined_in if self.is_in_code else registry.task_source(self.job)

    @property
    def task_limits(self) -> str:
        """Return the options that limit a task's calls, as they are written in code."""
        limits = (
            registry.get(self.job).limits(self.max_active) if self.job in registry.names() else {}
        )
        return ", ".join(f"{name}={value}" for name, value in limits.items())

    @property
    def code_values(self) -> dict[str, Any]:
        """Return the OVERRIDABLE_FIELDS as the code defines them, ignoring overrides."""
        current = {name: getattr(self, name) for name in OVERRIDABLE_FIELDS}
        return current | (self.overridden or {})

    def compare_with_code(self, said: Mapping[str, Any]) -> None:
        """Record which fields a user has overridden. Saves nothing.

        ``said`` has the values that the code defines. Those that differ from this instance's are
        put in ``overridden``.
        """
        differing = {
            name: said[name] for name in said if not same_value(getattr(self, name), said[name])
        }
        self.overridden = differing or None

    def detach_from_code(self) -> None:
        """Turn a schedule from code into one that users manage. Saves nothing.

        A later sync rejects a definition in code that has the same key.
        """
        self.defined_in, self.left_code_at, self.overridden = "", None, None

    @property
    def waits_for_code(self) -> bool:
        """Return whether the schedule's state is unchanged since it was removed from the code.

        Such a schedule stays paused, even if its pause had an end time.
        """
        left, since = self.left_code_at, self.state_at
        return left is not None and (since is None or since <= left)

    @property
    def is_removed(self) -> bool:
        """Return whether the schedule has been paused ever since it was removed from the code."""
        return self.state == self.State.PAUSED and self.waits_for_code

    @property
    def state_label(self) -> str:
        """Return the state as lists show it. "Removed" is not a stored state."""
        return self.get_state_label()

    def get_state_label(self) -> str:
        """Return the state as lists show it.

        Unlike ``state_label``, this method cannot be shadowed by a queryset annotation, such as one
        in a project's admin subclass.
        """
        is_removed = self.state == self.State.PAUSED and self.waits_for_code
        return pgettext("state", "removed") if is_removed else self.get_state_display()

    def pause_ended_at(self, now: datetime) -> datetime | None:
        """Return ``paused_until`` if it has passed but no node has resumed the schedule yet.

        Otherwise, return None.
        """
        end: datetime | None = self.paused_until if self.state == self.State.PAUSED else None
        return end if end is not None and end <= now and not self.waits_for_code else None

    def is_paused_at(self, now: datetime) -> bool:
        """Return whether the schedule is paused and the pause has not ended by ``now``."""
        return self.state == self.State.PAUSED and self.pause_ended_at(now) is None

    @property
    def is_paused_by_code(self) -> bool:
        """Return whether the schedule was paused by its removal from the code.

        Restoring the definition then resumes the schedule.
        """
        is_paused = self.state == self.State.PAUSED
        return is_paused and self.left_code_at is not None and self.state_at == self.left_code_at

    def in_words(self) -> str:
        """Describe in words when the schedule runs, without a query.

        The text includes the end date or run limit, and the schedules that trigger this one if
        ``distcron_parents`` is loaded. If the timing is invalid, return the stored cron expression
        or the schedule type.
        """
        if self.workload.timing:
            return str(self.workload.timing)
        if self.distcron_parents is None:
            return self._times_in_words()
        times = self._times_in_words() if self.has_timetable else ""
        return chain_text.with_parents(times, self.distcron_parents)

    def _times_in_words(self) -> str:
        try:
            words = timetable_text.describe(self.timetable(), timezone=self.timezone)
            if self.kind in (self.Kind.ONCE, self.Kind.MANUAL):
                return words
            return timetable_text.with_end(words, self.ends_at, self.max_runs, self.timezone)
        except TimetableError:
            return self.cron or str(self.get_kind_display())

    def scope(self, arguments: Mapping[str, Any] | None = None) -> str:
        """Return the concurrency key of a run with these arguments, or "" if there is none.

        The arguments default to the schedule's. Runs with the same key count as overlapping.
        """
        given = self.arguments if arguments is None else arguments
        return render_key(self.concurrency_key, self.job, given)

    def first_after(self, instant: datetime) -> datetime | None:
        """Return the first scheduled time after ``instant``, or None if there is none.

        The start date, the end date and ``max_runs`` apply.
        """
        return rules.first_after(
            self.timetable(),
            instant,
            starts_at=self.starts_at,
            ends_at=self.ends_at,
            max_runs=self.max_runs,
            runs_so_far=self.runs_planned,
        )

    def upcoming(self, count: int) -> list[datetime]:
        """Return up to ``count`` of the next scheduled times, if the schedule runs here.

        The times start at ``next_run_at``, or with the runs after a timed pause. Times that the
        holiday calendar skips are included, and do not count towards ``max_runs``.
        """
        if count <= 0 or not self.runs_here:
            return []
        return list(itertools.islice(predictions.Prediction(self), count))

    def planning_start(self, now: datetime, history: replanning.History | None = None) -> datetime:
        """Return the time after which to look for the next run, so that no time is used twice.

        A row that was changed without ``save()`` continues from the time of the change. Pass the
        ``history`` of a batch to share one query among its schedules.
        """
        is_one_off = self.kind == self.Kind.ONCE
        # Rows from loaddata or raw SQL may have no planned_from. Plan such a schedule from now.
        # Plan a one-off from shortly before it was created, so that it still runs if its time has
        # passed since.
        unknown = self.created_at - rules.SHORTEST_CATCHUP if is_one_off else now
        start: datetime = self.planned_from or unknown
        if self.pk is None:
            return start
        history = history or replanning.History([self])
        if is_one_off and self.calendar_action == self.Excluded.SKIP:
            # A one-off may have runs for the times it was set to before. Only a run for its current
            # time means that it must not be planned again.
            at: datetime = self.run_at or start
            return at if at > start and history.has_run(self, at) else start
        return max(start, history.newest(self) or start)

    def reactivate(self) -> bool:
        """Make an invalid or finished schedule active, since an edit may have fixed it.

        Return False for the other states. Saves nothing; planning decides the final state.
        """
        if self.state not in (self.State.INVALID, self.State.EXHAUSTED):
            return False
        self.state, self.state_reason = self.State.ACTIVE, ""
        return True

    def replan(self, start: datetime, history: replanning.History | None = None) -> None:
        """Recompute the next run after ``start``, and the other PLAN_FIELDS. Saves nothing."""
        self.planned_from, self.next_run_at = start, None
        if self.state != self.State.PAUSED:
            self.paused_until = None
        if self.state == self.State.ACTIVE:
            self.plan_next(self.planning_start(start, history))

    def plan_next(self, after: datetime) -> None:
        """Set ``next_run_at`` to the first scheduled time after ``after``. Saves nothing.

        A schedule that cannot run becomes ``invalid``. One with no scheduled time left becomes
        ``exhausted``, unless it is manual.
        """
        problem = schedule_validation.invalid_reason(self)
        if problem:
            self.state, self.state_reason, self.next_run_at = self.State.INVALID, problem, None
            return
        self.next_run_at = self.first_after(after)
        self.planned_zones = zones.tzdata_version()
        self.cron_canonical = self._canonical_text()
        if self.next_run_at is None and self.has_timetable:
            self.state = self.State.EXHAUSTED
            self.state_reason = str(self.EXHAUSTED_REASON)

    def prepare_insert(self, now: datetime) -> None:
        """Compute the first run and the state of a new schedule. Saves nothing."""
        self.updated_at = now
        self.reactivate()
        start = replanning.initial_start(self, now)
        is_over = start < now and replanning.may_have_expired(self, now)
        self.replan(now if is_over else start)

    def prepare_update(
        self,
        stored: Schedule,
        names: Collection[str] | None,
        now: datetime,
        history: replanning.History,
        calendar: Calendar | None = None,
    ) -> frozenset[str]:
        """Prepare to save an edit, and return the names of all fields to write.

        This increments the version, and recomputes the next run if the edit affects it. ``stored``
        is the locked row, and ``names`` the edited fields, or None for all. Pass the schedule's
        ``calendar`` if it has already been read in this transaction.
        """
        fields = set(names or EDITABLE_FIELDS)
        self.updated_at = now
        edited = self._applied_to(stored, fields)
        if calendar is not None and calendar.pk == edited.calendar_id:
            edited.calendar = calendar
        if stored.waits_for_code and edited.pause_ended_at(now):
            # The schedule stayed paused past paused_until because it had been removed from the
            # code, so the pause really ends now.
            self.paused_until = edited.paused_until = now
            fields.add("paused_until")
        if edited.reactivate() or replanning.changed_fields(stored, edited):
            edited.replan(replanning.settle_due(stored, edited, now, history), history)
            for name in PLAN_FIELDS:
                setattr(self, name, getattr(edited, name))
            fields |= PLAN_FIELDS
        self.version += 1
        return frozenset(fields | {"version", "updated_at"})

    def _used_calendar(self) -> UsedCalendar | None:
        calendar = self.calendar
        return None if calendar is None else (calendar.pk, calendar.revision, self.timezone)

    def _keeps_unanchored_interval(self) -> bool:
        """Return whether the interval was stored without a start, and is unchanged.

        The ORM allows this. Adding a start now would move the scheduled times.
        """
        stored = self.stored_row()
        if stored is None or stored.interval_anchor is not None:
            return False
        names = ("kind", "interval_seconds", "starts_at")
        return all(getattr(stored, name) == getattr(self, name) for name in names)

    def _canonical_text(self) -> str:
        if self.kind != self.Kind.CRON:
            return ""
        return "\n".join(grammar.canonical(line) for line in self.cron.splitlines() if line.strip())

    def _insert(self, args: tuple[Any, ...], options: dict[str, Any]) -> None:
        now = database_now(options["using"])
        self.prepare_insert(now)
        with atomic(using=options["using"], savepoint=False):
            super().save(*args, **options)
            replanning.record_missed_one_offs([self], now)

    def _save_guarded(self, options: dict[str, Any]) -> None:
        names = options.pop("update_fields", None)
        using = options["using"]
        with atomic(using=using):
            stored = Schedule.objects.using(using).select_for_update().filter(pk=self.pk).first()
            if stored is None or stored.version != self.version:
                raise StaleVersion(self.key, self.version)
            names = self._imply_limit(stored, names)
            history = replanning.History([stored])
            fields = self.prepare_update(stored, names, database_now(using), history)
            history.write()
            super().save(update_fields=fields, **options)

    def _imply_limit(self, stored: Schedule, names: Iterable[str] | None) -> set[str] | None:
        """Update ``max_queued`` if the edit chooses or revokes overlap="skip" for a one-off.

        That choice is stored as ``max_queued=0``. Leave the field alone if ``names`` includes it.
        Return the fields to save, or None for all.
        """
        fields = None if names is None else set(names)
        if fields and "max_queued" in fields:
            return fields
        changed = [x for x in normalization.FIELDS if getattr(self, x) != getattr(stored, x)]
        given = {x: getattr(self, x) for x in normalization.FIELDS if x in (fields or changed)}
        implied = normalization.implied_limit(given, vars(stored))
        vars(self).update(implied)
        return fields and fields | implied.keys()

    def _applied_to(self, stored: Schedule, fields: set[str]) -> Schedule:
        """Return a copy of ``stored`` with this instance's values for ``fields``."""
        edited = copy.copy(stored)
        # Copy on_resume even if it is not saved, because a resume may override it without storing
        # it.
        edited.on_resume = self.on_resume
        for field in self._meta.concrete_fields:
            if field.name in fields or field.attname in fields:
                setattr(edited, field.attname, getattr(self, field.attname))
        return edited


_STATES = dict(Schedule.State.choices)


def request_environment(environments: str) -> str | None:
    """Return ``Schedule.request_environment`` for a schedule with these ``environments``."""
    environment = current_environment()
    is_restricted = bool(environment.name) and Schedule.objects.are_restricted()
    return environment.binding(environments, is_restricted=is_restricted)
