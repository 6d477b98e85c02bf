"""Schedules: which job runs when, with which arguments and policies."""

from __future__ import annotations

import copy
from collections.abc import Collection, Mapping
from datetime import datetime, tzinfo
from typing import Any

from django.core.exceptions import ValidationError
from django.core.validators import slug_re
from django.db import models, router, transaction
from django.db.models import Q
from django.utils.translation import gettext_lazy as _

from distcron_app.clock import utc_now
from distcron_app.conf.routes import page_url
from distcron_app.database.instants import InstantField, database_now
from distcron_app.errors import StaleVersion, TimetableError
from distcron_app.jobs.concurrency_keys import render_key
from distcron_app.locks import wakeup
from distcron_app.models import replanning, schedule_validation
from distcron_app.models.calendars import Calendar, default_timezone, exclusions_of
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
from distcron_app.models.timetables import MAX_CRON_TEXT, timetable_of
from distcron_app.timetable import (
    SHORTEST_CATCHUP,
    Timetable,
    canonical,
    first_after,
    tzdata_version,
)
from distcron_app.timetable.spread import spread_instant
from distcron_app.timetable.text import describe


class Schedule(Policies):
    """A job with its arguments, scheduled times and policies."""

    class State(models.TextChoices):
        ACTIVE = "active", _("active")
        PAUSED = "paused", _("paused")  # state_reason says why
        EXHAUSTED = "exhausted", _("finished")  # no scheduled time is left
        INVALID = "invalid", _("invalid")  # cannot run; state_reason says why

    class Kind(models.TextChoices):
        CRON = "cron", _("cron expression")
        INTERVAL = "interval", _("every N seconds")
        CALENDAR = "calendar", _("every N days, weeks or months")
        ONCE = "once", _("once")
        MANUAL = "manual", _("manual or chained")

    class CalendarUnit(models.TextChoices):
        DAYS = "days", _("days")
        WEEKS = "weeks", _("weeks")
        MONTHS = "months", _("months")

    class Gap(models.TextChoices):
        SHIFT = "shift", _("run right after the clock change")
        SKIP = "skip", _("skip the run")

    class Fold(models.TextChoices):
        FIRST = "first", _("run the first time")
        SECOND = "second", _("run the second time")
        BOTH = "both", _("run both times")

    class Spread(models.TextChoices):
        HASHED = "hashed", _("same delay for every run")
        RANDOM = "random", _("random delay for each run")

    class Excluded(models.TextChoices):
        SKIP = "skip", _("skip the run")
        NEXT = "next", _("run on the next business day")
        PREVIOUS = "previous", _("run on the previous business day")

    class Delivery(models.TextChoices):
        AT_MOST_ONCE = "at_most_once", _("at most once: never started twice, may be lost")
        AT_LEAST_ONCE = "at_least_once", _("at least once: run again after a crash")
        TRANSACTIONAL = (
            "transactional",
            _("transactional: the job's writes and its outcome commit together"),
        )

    EXHAUSTED_REASON = _("No scheduled times remain.")
    # Runs with these deliveries are restarted after a crash, up to max_recoveries.
    REPEATING_DELIVERIES = (Delivery.AT_LEAST_ONCE, Delivery.TRANSACTIONAL)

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
    kind = models.CharField(_("schedule type"), max_length=10, choices=Kind, default=Kind.CRON)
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
        _("unit"), max_length=6, choices=CalendarUnit, default=CalendarUnit.DAYS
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
        choices=Gap,
        default=Gap.SHIFT,
        help_text=_("Applies if daylight saving time skips a fixed time of day."),
    )
    fold = models.CharField(
        _("DST: repeated times"),
        max_length=6,
        choices=Fold,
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
        _("on holidays"), max_length=8, choices=Excluded, default=Excluded.SKIP
    )
    spread_seconds = models.PositiveIntegerField(
        _("start jitter (seconds)"),
        default=0,
        help_text=_("Delays each run by up to this long, to spread the load."),
    )
    spread_by = models.CharField(
        _("start jitter mode"), max_length=6, choices=Spread, default=Spread.HASHED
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
        choices=Delivery,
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

    # "module:line" of the job that defines this schedule; empty if a user created it.
    defined_in = models.CharField(
        _("defined in code"), max_length=255, blank=True, default="", editable=False
    )
    left_code_at = InstantField(_("removed from code"), null=True, blank=True, editable=False)
    # The code's value for each of the OVERRIDABLE_FIELDS that a user changed; None if none.
    overridden = models.JSONField(_("values in code"), null=True, blank=True, editable=False)
    # The crontab line or foreign row that this was imported from, so that it is found again.
    imported_from = models.JSONField(_("imported from"), null=True, blank=True, editable=False)

    state = models.CharField(_("state"), max_length=10, choices=State, default=State.ACTIVE)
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
            # Partial, so that a claim, which writes next_run_at, does not write these as well.
            models.Index(
                fields=["state", "-priority", "next_run_at"],
                name="distcron_schedule_priority",
                condition=Q(priority__gt=0),
            ),
            models.Index(
                fields=["calendar"],
                name="distcron_schedule_calendar",
                condition=Q(calendar__isnull=False),
            ),
            models.Index(
                fields=["paused_until"],
                name="distcron_schedule_pause_end",
                condition=Q(paused_until__isnull=False),
            ),
            models.Index(
                fields=["auto_pause_after"],
                name="distcron_schedule_watched",
                condition=Q(auto_pause_after__isnull=False),
            ),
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
        transaction.on_commit(wakeup.wake_nodes, using=using)

    def get_absolute_url(self) -> str:
        return page_url("schedule", self.pk)

    def get_state_display(self) -> str:  # type: ignore[no-redef]
        # Django's implementation builds a dictionary of all choices on each call.
        return str(_STATES.get(self.state, self.state))

    def normalize_timing(self) -> None:
        """Convert a ZoneInfo, or a date or number given as text, as storing it would."""
        self.__dict__.update(normalized(self.__dict__))
        for name in PLANNING_FIELDS:
            value = self.__dict__.get(name)
            if isinstance(value, str | tzinfo):
                field: Any = self._meta.get_field(name)
                setattr(self, name, field.to_python(value))
        if self._state.adding and self.kind == self.Kind.INTERVAL:
            self.interval_anchor = self.interval_anchor or self.starts_at

    def clean_fields(self, exclude: Collection[str] | None = None) -> None:
        """Keep a schedule editable if application code stored it under a key that is not a slug."""
        if self.pk and not slug_re.match(str(self.key)):
            stored = Schedule.objects.filter(pk=self.pk).values_list("key", flat=True)
            if self.key in stored:
                exclude = {"key", *(exclude or ())}
        super().clean_fields(exclude)

    def clean(self) -> None:
        """Normalize the values, and reject those with which the schedule could not run."""
        self.__dict__.update(normalized(self.__dict__))
        if self.kind != self.Kind.INTERVAL:
            self.interval_seconds = None
        elif self.interval_anchor is None:
            self.interval_anchor = self.starts_at or utc_now().replace(microsecond=0)
        if errors := schedule_validation.validate(self):
            raise ValidationError(errors)

    def timetable(self) -> Timetable:
        """Return the timetable. Raise TimetableError, which names the invalid field.

        Times on holidays are moved if ``calendar_action`` says so. Skipped ones stay in the
        timetable, so that each is recorded as a skipped run.
        """
        calendar = None if self.calendar is None else (self.calendar.pk, self.calendar.revision)
        columns = tuple(getattr(self, name) for name in TIMETABLE_FIELDS)
        return timetable_of(columns, calendar, self.calendar_action)

    def excluded(self, instant: datetime) -> str:
        """Return the translated reason why the holiday calendar skips ``instant``, or ""."""
        if self.calendar is None or self.calendar_action != self.Excluded.SKIP:
            return ""
        return exclusions_of(self.calendar.pk, self.calendar.revision).excluded(instant)

    def spread(self, instant: datetime) -> datetime:
        """Return the scheduled time plus the start jitter."""
        return spread_instant(
            self.spread_by, self.spread_seconds, self.spread_key or str(self.pk), instant
        )

    @property
    def has_timetable(self) -> bool:
        """Return False for a schedule that only runs manually or in a chain."""
        return self.kind != self.Kind.MANUAL

    @property
    def effective_overlap(self) -> str:
        """Return the overlap policy that applies to its runs.

        A one-off has no later run to take the place of a skipped one, so under the default policy
        it waits. With ``max_queued=0`` it is skipped.
        """
        waits = self.kind == self.Kind.ONCE and self.overlap == self.Overlap.SKIP
        return self.Overlap.QUEUE_ALL if waits and self.max_queued else self.overlap

    @classmethod
    def explicit_skip(cls, kind: str, options: Mapping[str, Any]) -> dict[str, int]:
        """Return the values that tell a one-off's chosen "skip" from the default, if needed."""
        skips = kind == cls.Kind.ONCE and options.get("overlap") == cls.Overlap.SKIP
        return {"max_queued": 0} if skips else {}

    @property
    def is_in_code(self) -> bool:
        """Return whether the schedule is currently defined in code."""
        return bool(self.defined_in) and self.left_code_at is None

    @property
    def code_values(self) -> dict[str, Any]:
        """Return the OVERRIDABLE_FIELDS as the code defines them, ignoring overrides."""
        current = {name: getattr(self, name) for name in OVERRIDABLE_FIELDS}
        return current | (self.overridden or {})

    said_by_code = code_values  # the name in the first release

    def compare_with_code(self, said: Mapping[str, Any]) -> None:
        """Set ``overridden`` to those of the code's values that differ from the stored ones."""
        differing = {name: value for name, value in said.items() if getattr(self, name) != value}
        self.overridden = differing or None

    def detach_from_code(self) -> None:
        """Make the schedule user-managed; sync then rejects its definition. Saves nothing."""
        self.defined_in, self.left_code_at, self.overridden = "", None, None

    take_from_code = detach_from_code  # the name in the first release

    @property
    def waits_for_code(self) -> bool:
        """Return whether the state is unchanged since the schedule was removed from the code."""
        left, since = self.left_code_at, self.state_at
        return left is not None and (since is None or since <= left)

    @property
    def is_paused_by_code(self) -> bool:
        """Return whether removal from the code paused it, so that restoring it resumes it."""
        is_paused = self.state == self.State.PAUSED
        return is_paused and self.left_code_at is not None and self.state_at == self.left_code_at

    def in_words(self) -> str:
        """Return a translated description of the timetable, or the stored text if invalid."""
        try:
            return describe(self.timetable(), timezone=self.timezone)
        except TimetableError:
            return self.cron or str(self.get_kind_display())

    def scope(self, arguments: Mapping[str, Any] | None = None) -> str:
        """Return the concurrency key of a run with these arguments, or "" if there is none.

        The arguments default to the schedule's. Runs with the same key count as overlapping.
        """
        given = self.arguments if arguments is None else arguments
        return render_key(self.concurrency_key, self.job, given)

    def first_after(self, instant: datetime) -> datetime | None:
        """Return the first scheduled time after ``instant`` within the bounds, or None."""
        return first_after(
            self.timetable(),
            instant,
            starts_at=self.starts_at,
            ends_at=self.ends_at,
            max_runs=self.max_runs,
            runs_so_far=self.runs_planned,
        )

    def upcoming(self, count: int) -> list[datetime]:
        """Return up to ``count`` scheduled times, starting with ``next_run_at``."""
        times: list[datetime] = []
        if self.max_runs is not None:
            count = min(count, self.max_runs - self.runs_planned)
        instant = self.next_run_at if self.state == self.State.ACTIVE else None
        while instant is not None and len(times) < count:
            times.append(instant)
            instant = self.first_after(instant)
        return times

    def planning_start(self, now: datetime) -> datetime:
        """Return the time after which to plan, so that no scheduled time is used twice.

        A row that was changed without ``save()`` is planned from the time of the change.
        """
        is_one_off = self.kind == self.Kind.ONCE
        # Rows from loaddata or raw SQL have no planned_from.
        unknown = self.created_at - SHORTEST_CATCHUP if is_one_off else now
        start: datetime = self.planned_from or unknown
        if self.pk is None:
            return start
        runs = self.runs.all()
        if is_one_off and self.calendar_action == self.Excluded.SKIP:
            # Runs for its earlier times say nothing about this one.
            runs = runs.filter(scheduled_at=self.run_at)
        newest = runs.aggregate(at=models.Max("scheduled_at"))
        return max(start, newest["at"] or start)

    def reactivate(self) -> bool:
        """Make an invalid or finished schedule active, since an edit may have fixed it.

        Return False for the other states. Saves nothing; planning decides the final state.
        """
        if self.state not in (self.State.INVALID, self.State.EXHAUSTED):
            return False
        self.state, self.state_reason = self.State.ACTIVE, ""
        return True

    def replan(self, start: datetime) -> None:
        """Set the PLAN_FIELDS for the occurrences after ``start``. Saves nothing."""
        self.planned_from, self.next_run_at = start, None
        if self.state != self.State.PAUSED:
            self.paused_until = None
        if self.state == self.State.ACTIVE:
            self.plan_next(self.planning_start(start))

    def plan_next(self, after: datetime) -> None:
        """Set ``next_run_at`` and ``state`` of an unplanned schedule. Saves nothing.

        A schedule that cannot run becomes ``invalid``. One with no scheduled time left becomes
        ``exhausted``, unless it is manual.
        """
        problem = schedule_validation.invalid_reason(self)
        if problem:
            self.state, self.state_reason, self.next_run_at = self.State.INVALID, problem, None
            return
        self.next_run_at = self.first_after(after)
        self.planned_zones = tzdata_version()
        self.cron_canonical = self._canonical_text()
        if self.next_run_at is None and self.has_timetable:
            self.state = self.State.EXHAUSTED
            self.state_reason = str(self.EXHAUSTED_REASON)

    def _canonical_text(self) -> str:
        if self.kind != self.Kind.CRON:
            return ""
        return "\n".join(canonical(line) for line in self.cron.splitlines() if line.strip())

    def _insert(self, args: tuple[Any, ...], options: dict[str, Any]) -> None:
        now = self.updated_at = database_now(options["using"])
        self.reactivate()
        self.replan(replanning.initial_start(self, now))
        with transaction.atomic(using=options["using"], savepoint=False):
            super().save(*args, **options)
            replanning.record_missed_one_off(self, now)

    def _save_guarded(self, options: dict[str, Any]) -> None:
        fields = set(options.pop("update_fields", None) or EDITABLE_FIELDS)
        using = options["using"]
        with transaction.atomic(using=using):
            stored = Schedule.objects.using(using).select_for_update().filter(pk=self.pk).first()
            if stored is None or stored.version != self.version:
                raise StaleVersion(self.key, self.version)
            now = self.updated_at = database_now(using)
            edited = self._applied_to(stored, fields)
            if edited.reactivate() or replanning.changed_fields(stored, edited):
                edited.replan(replanning.settle_due(stored, edited, now))
                for name in PLAN_FIELDS:
                    setattr(self, name, getattr(edited, name))
                fields |= PLAN_FIELDS
            self.version += 1
            super().save(update_fields=fields | {"version", "updated_at"}, **options)

    def _applied_to(self, stored: Schedule, fields: set[str]) -> Schedule:
        """Return the row as it will be once ``fields`` are saved."""
        edited = copy.copy(stored)
        # A resume may override this policy without storing it.
        edited.on_resume = self.on_resume
        for field in self._meta.concrete_fields:
            if fields & {field.name, field.attname}:
                setattr(edited, field.attname, getattr(self, field.attname))
        return edited


_STATES = dict(Schedule.State.choices)
