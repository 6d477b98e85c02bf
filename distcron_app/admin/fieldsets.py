"""The layout of the schedule form.

The job and the timing are always visible, and retries and alerts if they have values. The other
fields are in collapsed sections, whose headings list the values that differ from the defaults.

``dependent_fields.js`` hides whole rows, so fields that share a row must apply together.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, cast

from django import forms
from django.contrib.admin.utils import flatten
from django.db import models
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.text import Truncator, capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.forms.chains import RUNS_AFTER
from distcron_app.forms.overrides import RESET_PREFIX
from distcron_app.forms.repeat import controls
from distcron_app.forms.repeat.form import END_FIELDS
from distcron_app.forms.repeat.layout import Layout
from distcron_app.forms.schedule import ScheduleForm
from distcron_app.models import DEFINED_FIELDS, OVERRIDABLE_FIELDS, Notification, Schedule
from distcron_app.queries.run_explanations.retries import describe_retries

# The template puts the preview after the timing fieldset, and groups the advanced fieldsets under
# "Advanced".
_TIMING_CLASS = "distcron-when"
_ADVANCED_CLASS = "distcron-advanced"
# Marks a fieldset that fold() collapses when the page is rendered. It does not get the "collapse"
# class earlier, because a subclass may drop the fieldsets that have that class.
_OPTIONAL_CLASS = "distcron-optional"

_JOB = (("name", "key"), "job", "arguments")
_HOLIDAYS = ("calendar", "calendar_action")
_TIMING = (
    "kind",
    RUNS_AFTER,
    *controls.ROWS,
    "starts_at",
    "ends",
    *END_FIELDS,
    "timezone",
    *_HOLIDAYS,
)
_RETRIES = (
    "max_attempts",
    ("backoff", "backoff_delays"),
    "backoff_jitter",
    "backoff_longest_seconds",
    "run_timeout_seconds",
    "retry_on_timeout",
)
_POLICIES = (
    (gettext_lazy("Retries and timeout"), _RETRIES),
    (gettext_lazy("Alerts"), ("notify", "notify_on", "alert_after", "fail_on_logged_error")),
)
_ADVANCED = (
    (
        gettext_lazy("Concurrency and delivery"),
        (
            "overlap",
            "max_active",
            "max_queued",
            "concurrency_key",
            "delivery",
            "max_recoveries",
            "lock_level",
        ),
    ),
    (
        gettext_lazy("Missed runs"),
        (
            "misfire",
            "misfire_grace_seconds",
            "catchup_window_seconds",
            ("catchup_max", "catchup_per_minute"),
            "start_deadline_seconds",
            "on_resume",
        ),
    ),
    (
        gettext_lazy("Retry rules and auto-pause"),
        (
            "retry_stops_at_next",
            "retry_on",
            "give_up_on",
            "auto_pause_after",
            "auto_pause_minutes",
        ),
    ),
    (
        gettext_lazy("Timeouts and isolation"),
        ("total_timeout_seconds", "kill_grace_seconds", "isolation", "memory_limit_mb"),
    ),
    (
        gettext_lazy("Start jitter and DST"),
        ("spread_seconds", "spread_by", "spread_key", "gap", "fold"),
    ),
    (
        gettext_lazy("Owner, queue and retention"),
        (
            "owner",
            "tags",
            "runbook_url",
            "notes",
            "environments",
            "queue",
            "priority",
            "keep_days",
            "keep_succeeded",
            "keep_failed",
        ),
    ),
)
_MAX_VALUE_LENGTH = 40  # The maximum length of a value in a fieldset's heading.
# A schedule defined in code has an "Overrides" section with inputs for its arguments and notes.
# These read-only fields would repeat them, so overridable() leaves them out.
_REPLACED_BY_INPUTS = ("arguments_shown", "notes")


def editable(schedule: Schedule | None) -> list[Any]:
    """Return the fieldsets of the full form."""
    return [
        (_("Job"), {"fields": [*_JOB]}),
        (_("Schedule"), {"fields": [*_TIMING], "classes": [_TIMING_CLASS]}),
        *((title, {"fields": rows, "classes": [_OPTIONAL_CLASS]}) for title, rows in _POLICIES),
        *(
            (
                _heading(title, summary(schedule, _names(fields))),
                {"fields": fields, "classes": ["collapse", _ADVANCED_CLASS]},
            )
            for title, fields in _ADVANCED
        ),
    ]


def readable(schedule: Schedule) -> list[Any]:
    """Return the read-only fieldsets, without the fields that have their default."""
    names = [name for _title, fields in (*_POLICIES, *_ADVANCED) for name in _names(fields)]
    customized = list(_non_default(schedule, ["starts_at", *END_FIELDS, *_HOLIDAYS, *names]))
    settings = {"fields": customized, "description": describe_retries(schedule)}
    return [
        (_("Job"), {"fields": ["name", "key", "job_shown", "arguments_shown"]}),
        (_("Schedule"), {"fields": ["rule_shown"], "classes": [_TIMING_CLASS]}),
        *([(_("Settings"), settings)] if customized else []),
    ]


def overridable(schedule: Schedule) -> list[Any]:
    """Return the fieldsets of a schedule defined in code.

    They are read-only, apart from a section with the fields that a user may override.
    """
    inputs: list[str] = []
    for name in OVERRIDABLE_FIELDS:
        inputs += [name, RESET_PREFIX + name] if name in (schedule.overridden or {}) else [name]
    overrides = (_("Overrides"), {"fields": inputs})
    job, *rest = [
        (title, each | {"fields": [x for x in each["fields"] if x not in _REPLACED_BY_INPUTS]})
        for title, each in readable(schedule)
    ]
    return [job, overrides, *(each for each in rest if each[1]["fields"])]


def summary(schedule: Schedule | None, names: Collection[str] | None = None) -> str:
    """List the non-default values of these fields, or of all advanced fields, in one line."""
    if schedule is None:
        return ""
    names = names or [name for _title, fields in _ADVANCED for name in _names(fields)]
    return " · ".join(_describe(schedule, name) for name in _non_default(schedule, names))


def displayable(
    fieldsets: Sequence[Any], excluded: Collection[str], read_only: Collection[str], admin: object
) -> list[Any]:
    """Drop the ``excluded`` fields from the fieldsets, except those that can be shown read-only.

    Such a field must be in ``read_only``. If it exists only on the form, the ModelAdmin ``admin``
    must also have an attribute that displays it. Read-only ``arguments`` are replaced by
    ``arguments_shown``, which masks secrets.
    """
    declared = ScheduleForm.declared_fields.keys() - DEFINED_FIELDS
    inputs_only = {name for name in declared if not hasattr(admin, name)}

    def row(_title: object, names: Sequence[str]) -> list[str]:
        return [
            "arguments_shown" if name == "arguments" and name in excluded else name
            for name in names
            if name not in excluded or (name in read_only and name not in inputs_only)
        ]

    return _map_rows(fieldsets, row)


def without_repeats(fieldsets: Sequence[Any], inputs: Collection[str]) -> list[Any]:
    """Show each of the ``inputs`` once, preferably in a section where the project has put it.

    A subclass may add a section with a field that is also in a built-in section. The browser would
    then post both inputs, and the last one would win.
    """
    homes = {name: str(title) for title, each in editable(None) for name in _names(each["fields"])}
    seen: set[str] = set()
    moved = {
        name
        for title, options in fieldsets
        for name in _names(options["fields"])
        if _plain_title(title) != homes.get(name)
    }

    def is_shown(name: str, title: object) -> bool:
        if name not in inputs:
            return True
        if name in seen or (name in moved and _plain_title(title) == homes.get(name)):
            return False
        seen.add(name)
        return True

    return _map_rows(fieldsets, lambda title, row: [name for name in row if is_shown(name, title)])


def hidden_kind(form: forms.BaseForm, layout: Layout) -> str:
    """Return a hidden radio button with the schedule's kind, if the page has no "Repeats" input.

    The style sheet looks at the checked button to decide which timing rows to show.
    """
    if "kind" not in form.fields or "kind" in layout:
        return ""
    radio = '<span hidden><input type="radio" name="kind" value="{}" checked></span>'
    return format_html(radio, form["kind"].value())


def fold(fieldsets: Sequence[Any], form: forms.BaseForm) -> list[Any]:
    """Collapse the optional fieldsets without values, and expand all that have an error."""
    return [(title, each | {"classes": _classes(each, form)}) for title, each in fieldsets]


def timing_before_job(fieldsets: Sequence[Any]) -> list[Any]:
    """Move the timing fieldset directly after "Status", so that it precedes "Job".

    Keep the order if a subclass has changed the first two fieldsets.
    """
    if [str(title) for title, _options in fieldsets[:2]] != [_("Status"), _("Job")]:
        return list(fieldsets)
    status, *rest = fieldsets
    return [status, *sorted(rest, key=lambda each: _TIMING_CLASS not in each[1].get("classes", ()))]


def has_advanced(fieldsets: Sequence[Any]) -> bool:
    """Return whether any fieldset belongs under "Advanced"."""
    return any(_ADVANCED_CLASS in options.get("classes", ()) for _name, options in fieldsets)


def is_advanced_open(fieldsets: Sequence[Any]) -> bool:
    """Return whether any advanced fieldset is expanded."""
    classes = [options.get("classes", ()) for _name, options in fieldsets]
    return any(_ADVANCED_CLASS in each and "collapse" not in each for each in classes)


def _map_rows(fieldsets: Sequence[Any], change: Callable[[Any, list[str]], list[str]]) -> list[Any]:
    """Return the fieldsets with the field names of each row passed through ``change``.

    ``change(title, names)`` returns the row's new names. Rows that become empty are dropped.
    """

    def rows(title: object, fields: Sequence[Any]) -> list[Any]:
        kept = (change(title, _names([each])) for each in fields)
        return [tuple(each) if len(each) > 1 else each[0] for each in kept if each]

    return [(title, each | {"fields": rows(title, each["fields"])}) for title, each in fieldsets]


def _classes(options: dict[str, Any], form: forms.BaseForm) -> list[str]:
    names, classes = _names(options["fields"]), [*options.get("classes", ())]
    # Expand a fieldset with errors here, because Django overlooks errors in fields that share a
    # row.
    if form.errors.keys() & names:
        return [each for each in classes if each != "collapse"]
    if _OPTIONAL_CLASS in classes and all(_has_default(form, name) for name in names):
        return [*classes, "collapse"]
    return classes


def _has_default(form: forms.BaseForm, name: str) -> bool:
    """Return whether the form field ``name`` is blank or has its default value.

    Return False for a field that the form lacks, or that is not one of a schedule's own settings
    (``DEFINED_FIELDS``), such as a field that a project has added. Its fieldset then stays
    expanded.
    """
    if name not in form.fields or name not in DEFINED_FIELDS:
        return False
    return str(form[name].value() or "") in ("", str(_field(name).get_default()))


def _heading(name: object, values: str) -> SafeString | str:
    if not values:
        return str(name)
    return format_html('{} <span class="dc-differs">{}</span>', name, values)


def _plain_title(heading: object) -> str:
    return str(heading).partition(" <span")[0]


def _names(fields: Sequence[Any]) -> list[str]:
    return cast("list[str]", flatten(list(fields)))


def _non_default(schedule: Schedule, names: Collection[str]) -> Iterator[str]:
    for name in names:
        value = getattr(schedule, name)
        if value not in (None, "") and value != _field(name).get_default():
            yield name


def _describe(schedule: Schedule, name: str) -> str:
    value = getattr(schedule, name)
    if value is True:
        return str(capfirst(_field(name).verbose_name))
    text = getattr(schedule, f"get_{name}_display", lambda: value)()
    if name == "notify_on":
        labels = dict(Notification.Event.choices)
        text = ", ".join(str(labels.get(word, word)) for word in value.split())
    return f"{capfirst(_field(name).verbose_name)}: {Truncator(text).chars(_MAX_VALUE_LENGTH)}"


def _field(name: str) -> models.Field[Any, Any]:
    return cast("models.Field[Any, Any]", Schedule._meta.get_field(name))
