"""Validate the schedules defined in code, and compare them with the stored ones."""

import contextlib
import dataclasses
import difflib
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, cast

from django.apps import AppConfig
from django.conf import settings
from django.core.checks import CheckMessage
from django.core.exceptions import ValidationError
from django.db import models
from django.utils import timezone, translation
from django.utils.translation import gettext as _

from distcron_app import conf
from distcron_app.database.exact_json import same_value
from distcron_app.errors import InvalidArguments, TimetableError
from distcron_app.jobs import registry
from distcron_app.jobs.checks import definition_problem
from distcron_app.jobs.conversion import to_json
from distcron_app.jobs.defined import all_definitions, defined_keys, defined_parents
from distcron_app.jobs.definitions import After, Definition, default_key, default_name
from distcron_app.jobs.secrets.restoring import ExposedSecret
from distcron_app.models import DEFINED_FIELDS, Calendar, ChainLink, Schedule
from distcron_app.models.code_changes import changed_fields, split_calendar_start
from distcron_app.operations.saving import keep_arguments, validate_schedule
from distcron_app.text.formatting import field_error
from distcron_app.timetable.rules import build
lazy from distcron_app.operations.link_plans import LinkPlan

E030 = "distcron.E030"
E031 = "distcron.E031"

COLUMNS = {
    name: cast("models.Field[Any, Any]", Schedule._meta.get_field(name)) for name in DEFINED_FIELDS
}
_KEY = "key"

type SyncOutcome = Literal[
    "created", "changed", "adopted", "returned", "left", "unchanged", "refused", "unusable"
]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class CodeSchedule:
    """A definition and its unsaved ``row``.

    If the definition is invalid, ``row`` is None and ``problems`` has (field, message) pairs.
    """

    key: str
    job: registry.Job
    row: Schedule | None
    problems: tuple[tuple[str, str], ...] = ()
    after: After | None = None


def code_schedules(
    calendars: Mapping[str, Calendar] | None, only: str | None = None
) -> list[CodeSchedule]:
    """Return all definitions, validated and sorted by key, without querying the database.

    ``calendars`` maps names to calendars; None skips their validation. ``only`` selects a key.
    """
    found = [each for each in all_definitions() if only in (None, each[0])]
    uses = Counter(key for key, _job, _definition in found)
    schedules = [
        build_schedule(key, job, definition, calendars)
        for key, job, definition in found
        if uses[key] == 1
    ]
    for key in sorted(key for key, count in uses.items() if count > 1):
        jobs = [job for other, job, _definition in found if other == key]
        message = _("%(key)r is used by %(count)d definitions: %(places)s. Give each a unique key.")
        places = ", ".join(job.source for job in jobs)
        problem = (_KEY, message % {"key": key, "count": len(jobs), "places": places})
        schedules.append(CodeSchedule(key=key, job=jobs[-1], row=None, problems=(problem,)))
    return sorted(schedules, key=lambda each: each.key)


def check_definitions(app_configs: Sequence[AppConfig] | None, **kwargs: Any) -> list[CheckMessage]:
    """Report invalid definitions, without querying the database."""
    if conf.setting_errors():
        # Validating lock levels needs valid settings. Another check reports the setting errors.
        return []
    return [
        definition_problem(
            _("Schedule %(key)r: %(problem)s")
            % {"key": schedule.key, "problem": field_error(Schedule, field, problem)},
            hint=_("The schedule is not synced until its definition is fixed."),
            obj=schedule.job.source,
            id=E031 if field == _KEY else E030,
        )
        for schedule in code_schedules(calendars=None)
        for field, problem in schedule.problems
    ]


def build_schedule(
    key: str,
    job: registry.Job,
    definition: Definition,
    calendars: Mapping[str, Calendar] | None,
) -> CodeSchedule:
    """Validate one definition. ``calendars`` is as for ``code_schedules()``."""
    columns = {"name": default_name(key), **definition.columns, "key": key, "job": job.name}
    row = None
    problems = dict(_value_problems(columns))
    problems |= _serialize_arguments(columns, job)
    problems |= _after_problems(key, definition.after)
    problems |= {} if problems else _resolve_fields(columns, calendars)
    if not problems:
        row = Schedule(**columns, defined_in=job.source)
        try:
            # Skip the calendar, because all calendars were already looked up in one query.
            validate_schedule(row, exclude={"calendar"})
        except ValidationError as error:
            problems = {field: " ".join(texts) for field, texts in error.message_dict.items()}
    listed = tuple((field, str(problem)) for field, problem in problems.items())
    return CodeSchedule(
        key=key, job=job, row=None if listed else row, problems=listed, after=definition.after
    )


def _after_problems(key: str, after: After | None) -> dict[str, object]:
    """Return the errors for an unknown outcome, or for a cycle among the definitions."""
    if after is None:
        return {}
    event = cast("models.Field[Any, Any]", ChainLink._meta.get_field("event"))
    if problem := _value_problem(event, after.outcome):
        return {"outcome": problem}
    parents, path = defined_parents(), [key, after.parent]
    while path[-1] in parents and path[-1] not in path[:-1]:
        path.append(parents[path[-1]].parent)
    if path[-1] != key:
        return {}
    message = _("these definitions form a cycle: %s. Give one of them another schedule.")
    return {"after": message % " → ".join(reversed(path))}


def _value_problems(columns: Mapping[str, Any]) -> Iterator[tuple[str, object]]:
    """Yield errors for values that the model would silently coerce or reject without detail."""
    for name, value in columns.items():
        if name in COLUMNS and value is not None:
            problem = _value_problem(COLUMNS[name], value)
            if problem:
                yield name, problem
    if columns["kind"] == Schedule.Kind.CALENDAR:
        names = ("kind", "calendar_every", "calendar_unit", "calendar_start")
        try:
            build(**{name: columns[name] for name in names})
        except TimetableError as error:
            yield error.field, error.message


def _value_problem(column: models.Field[Any, Any], value: Any) -> object:
    if column.choices:
        allowed = [each for each, _label in column.flatchoices]
        message = _("got %(value)r. Choose one of %(allowed)s.")
        is_allowed = isinstance(value, str) and value in allowed
        return "" if is_allowed else message % {"value": value, "allowed": ", ".join(allowed)}
    if isinstance(column, models.CharField | models.TextField | models.ForeignKey):
        return "" if isinstance(value, str) else _("got %r. Use a string.") % (value,)
    if isinstance(column, models.IntegerField):
        is_integer = isinstance(value, int) and not isinstance(value, bool)
        return "" if is_integer else _("got %r. Use an integer.") % (value,)
    if isinstance(column, models.DateTimeField):
        is_aware = isinstance(value, datetime) and timezone.is_aware(value)
        message = _("got %r. Use an aware datetime: datetime(..., tzinfo=UTC).")
        return "" if is_aware else message % (value,)
    return ""


def _serialize_arguments(columns: dict[str, Any], job: registry.Job) -> dict[str, object]:
    """Serialize the arguments in place and return any errors."""
    arguments = columns.get("arguments", {})
    # Resolve lazy text in the project's language, so that it does not depend on who syncs. A
    # RecursionError means that the arguments are circular, which dump() reports below.
    with translation.override(settings.LANGUAGE_CODE), contextlib.suppress(RecursionError):
        arguments = to_json(arguments)
    try:
        columns["arguments"] = job.dump(arguments)
    except InvalidArguments as error:
        parts = (
            str(text) if name == registry.ALL_ARGUMENTS else f"{name}: {text}"
            for name, text in error.problems.items()
        )
        return {"arguments": " ".join(parts)}
    return {}


def _resolve_fields(
    columns: dict[str, Any], calendars: Mapping[str, Calendar] | None
) -> dict[str, object]:
    """Replace the start time and the calendar name with field values; return any errors."""
    split_calendar_start(columns)
    name = columns.pop("calendar", None)
    if name is None or calendars is None:
        return {}
    if name not in calendars:
        return {
            "calendar": _("%r does not exist. Create the holiday calendar in the admin.") % name
        }
    columns["calendar"] = calendars[name]
    return {}


def compare(
    definition: CodeSchedule, stored: Schedule | None, adopt: Collection[str] = ()
) -> tuple[SyncOutcome, tuple[str, ...]]:
    """Return what a sync would do with the definition, and the fields that changed in code."""
    if definition.row is None:
        return "unusable", ()
    if stored is None:
        return "created", ()
    changed = changed_fields(stored, definition.row, DEFINED_FIELDS)
    if not stored.defined_in:
        return ("adopted", changed) if definition.key in adopt else ("refused", ())
    if _exposure(definition, stored):
        return "refused", ()
    if stored.left_code_at is not None:
        return "returned", changed
    # The stored schedule is marked invalid, but its definition is valid. Treat it as changed, so
    # that the sync writes it again and thereby repairs it.
    is_broken = stored.state == Schedule.State.INVALID and not _override_error(definition, stored)
    return ("changed" if changed or is_broken else "unchanged"), changed


def is_applied(outcome: SyncOutcome) -> bool:
    """Return whether the schedule follows its definition after a sync with this outcome."""
    return outcome not in ("refused", "unusable")


def sync_errors(
    definition: CodeSchedule, stored: Schedule | None, outcome: SyncOutcome
) -> tuple[str, ...]:
    """Return the errors that prevent the definition from taking effect."""
    if outcome == "refused":
        message = _(
            "a user-created schedule already has this key. Change the key in code, or adopt "
            "the schedule: python manage.py schedulerctl sync --adopt %s"
        )
        return (_exposure(definition, stored) or message % definition.key,)
    if error := _override_error(definition, stored):
        return (error,)
    return tuple(field_error(Schedule, field, problem) for field, problem in definition.problems)


def overridden_fields(definition: CodeSchedule, stored: Schedule | None) -> tuple[str, ...]:
    """Return the fields that keep a user's value instead of the one in code."""
    overrides = (stored and stored.overridden) or {}
    return tuple(
        name
        for name in overrides
        if not same_value(getattr(stored, name), getattr(definition.row, name, None))
    )


def _override_error(definition: CodeSchedule, stored: Schedule | None) -> str:
    """Return an error if the job no longer accepts the overridden arguments, or ""."""
    if stored is None or "arguments" not in overridden_fields(definition, stored):
        return ""
    try:
        definition.job.check(stored.arguments)
    except InvalidArguments as error:
        message = _("the job does not accept the overridden values: %s Edit the schedule.")
        return f"arguments: {message % error}"
    return ""


def _exposure(definition: CodeSchedule, stored: Schedule | None) -> str:
    """Return an error if the new job would unmask a secret in the overridden arguments, or ""."""
    if stored is None or "arguments" not in overridden_fields(definition, stored):
        return ""
    try:
        keep_arguments(stored, definition.job.name)
    except ExposedSecret:
        message = _(
            "the new job would show a secret in the overridden values. Declare it as secret, or "
            "reset the arguments in the admin."
        )
        return f"arguments: {message}"
    return ""


def after_problems(plan: LinkPlan) -> dict[str, str]:
    """Return a message for each schedule whose ``after()`` has no effect, by its key."""
    problems, keys = {}, defined_keys()
    for link in plan.from_code:
        refusal, parent = plan.left_out.get(link), plan.schedules.get(link.parent)
        if refusal and refusal.reason == "cycle":
            problems[link.follower] = _(
                "after: the link would create a cycle, because the parent already runs after this "
                "schedule. Remove that link in the admin."
            )
            continue
        if refusal and refusal.reason == "task":
            problems[link.follower] = f"after: {refusal}"
            continue
        if refusal:
            message = _(
                "after: no schedule has the key %r, so this one runs only manually. Create that "
                "schedule, or correct the key."
            )
        elif parent and parent.waits_for_code and link.parent not in keys:
            message = _(
                "after: the schedule %r was removed from the code, so this one runs only manually. "
                "Restore that schedule, or correct the key."
            )
        else:
            continue
        nearest = difflib.get_close_matches(default_key(link.parent), keys - {link.follower}, n=1)
        hints = (_("Did you mean %r?") % key for key in nearest)
        problems[link.follower] = " ".join([message % link.parent, *hints])
    return problems
