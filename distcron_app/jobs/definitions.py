"""Schedule definitions for ``@job(schedule=...)``, which a sync writes to the database.

    from distcron_app import cron, every, job

    @job(schedule=cron("0 2 * * *", timezone="Asia/Jakarta"))
    def nightly_report() -> None: ...

    @job(schedule=[every(5, "minutes"), cron("0 0 1 * *", key="orders-month-end")])
    def sync_orders() -> None: ...

Only the call's keywords are checked at import time. The system check and the sync validate
the values, so that a typo cannot break an import. This module uses no models or settings.
"""

import dataclasses
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, NamedTuple, TypedDict, Unpack, get_args

from distcron_app.clock import EPOCH
from distcron_app.conf.environments import environment_name
from distcron_app.jobs.option_names import suggest_option

type _DurationUnit = Literal["seconds", "minutes", "hours"]
_CalendarUnit = Literal["days", "weeks", "months"]
_SECONDS = {"seconds": 1, "minutes": 60, "hours": 3600}
_NO_SLUG = re.compile(r"[^a-z0-9]+")


class ScheduleOptions(TypedDict, total=False):
    """A schedule's options as keyword arguments, named after Schedule fields.

    The defaults are those of the form. ``calendar`` is the name of a holiday calendar.
    """

    name: str
    arguments: Mapping[str, Any]
    timezone: str
    gap: str
    fold: str
    starts_at: datetime | None
    ends_at: datetime | None
    max_runs: int | None
    calendar: str | None
    calendar_action: str
    spread_seconds: int
    spread_by: str
    spread_key: str
    delivery: str
    overlap: str
    max_active: int | None
    max_queued: int
    misfire: str
    misfire_grace_seconds: int | None
    catchup_window_seconds: int | None
    catchup_max: int
    catchup_per_minute: int | None
    start_deadline_seconds: int | None
    max_attempts: int
    backoff: str
    backoff_delays: str | Sequence[float]
    backoff_longest_seconds: int
    backoff_jitter: str
    retry_on: str | Sequence[str | type[BaseException]]
    give_up_on: str | Sequence[str | type[BaseException]]
    retry_stops_at_next: bool
    on_resume: str
    auto_pause_after: int | None
    auto_pause_minutes: int | None
    run_timeout_seconds: int | None
    total_timeout_seconds: int | None
    kill_grace_seconds: int
    retry_on_timeout: bool
    isolation: str
    memory_limit_mb: int | None
    max_recoveries: int
    concurrency_key: str
    queue: str
    priority: int
    lock_level: str
    keep_days: int | None
    keep_succeeded: int | None
    keep_failed: int | None
    notify: str | Sequence[str]
    notify_on: str | Sequence[str]
    alert_after: int
    fail_on_logged_error: bool
    notes: str
    owner: str
    tags: str
    runbook_url: str
    environments: str | Sequence[str]


class Options(ScheduleOptions, total=False):
    """Keyword arguments for ``cron``, ``every``, ``once`` and ``after``."""

    key: str


class After(NamedTuple):
    """The trigger of a chained schedule: its parent's key, and the outcome that starts it."""

    parent: str
    outcome: str


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Definition:
    """The Schedule field values defined in code.

    ``calendar_start`` combines the start date and start time of a calendar interval.
    """

    columns: Mapping[str, Any]
    after: After | None = None


def cron(*rules: str, **options: Unpack[Options]) -> Definition:
    """Define a schedule that runs whenever any of the cron expressions matches in ``timezone``.

    Raise TypeError for an unknown keyword, or an expression that is not text.
    """
    for rule in rules:
        if not isinstance(rule, str):
            raise TypeError(
                f'cron(): expected a cron expression such as "0 9 * * *", got {rule!r:.60}.'
            )
    return _definition("cron", {"kind": "cron", "cron": "\n".join(rules)}, options)


def every(
    length: int | timedelta,
    unit: _DurationUnit | _CalendarUnit = "seconds",
    *,
    start: datetime | None = None,
    **options: Unpack[Options],
) -> Definition:
    """Define a schedule that runs at an interval.

    Seconds, minutes, hours and timedeltas are elapsed time from an aware ``start``, by default the
    epoch: ``every(5, "minutes")`` runs at :00, :05 and so on. Days, weeks and months keep the time
    of day of ``start``, a naive time in the schedule's ``timezone``.

    Raise TypeError for an unknown keyword, and ValueError for an unknown unit, a unit combined
    with a timedelta, or text that is not a whole number.
    """
    if isinstance(length, timedelta) and unit != "seconds":
        raise ValueError(f"every(): got a timedelta and the unit {unit!r}. Omit the unit.")
    if unit in _SECONDS:
        interval = {
            "kind": "interval",
            "interval_seconds": _int_if_whole(_length_as_number(length) * _SECONDS[unit]),
            # A fixed default anchor gives an interval the same times in every database.
            "interval_anchor": EPOCH if start is None else start,
        }
        return _definition("every", interval, options)
    if unit not in get_args(_CalendarUnit):
        allowed = ", ".join([*_SECONDS, *get_args(_CalendarUnit)])
        raise ValueError(f"every(): got the unit {unit!r}. Choose one of {allowed}.")
    wall = {
        "kind": "calendar",
        "calendar_every": length,
        "calendar_unit": unit,
        "calendar_start": start,
    }
    return _definition("every", wall, options)


def once(at: datetime, **options: Unpack[Options]) -> Definition:
    """Define a one-off schedule for an aware datetime.

    It never runs if that time has passed at the first sync. Raise TypeError for an unknown keyword.
    """
    return _definition("once", {"kind": "once", "run_at": at}, options)


def after(
    parent: str,
    /,
    *,
    outcome: Literal["succeeded", "failed", "skipped"] = "succeeded",
    **options: Unpack[Options],
) -> Definition:
    """Define a schedule that runs whenever a run of another one ends with ``outcome``.

    ``parent`` is the key of that schedule, which may be defined in code or by a user.

    Raise TypeError for an unknown keyword, or a key that is not text.
    """
    if not isinstance(parent, str):
        raise TypeError(
            f'after(): expected the key of a schedule, such as "invoices", got {parent!r:.60}.'
        )
    manual = _definition("after", {"kind": "manual"}, options)
    return dataclasses.replace(manual, after=After(parent, outcome))


def default_key(job_name: str) -> str:
    """Return the default schedule key: the job name as a slug.

    >>> default_key("billing.close_invoices")
    'billing-close-invoices'
    """
    return _NO_SLUG.sub("-", job_name.lower()).strip("-")


def default_name(key: str) -> str:
    """Return the default schedule name for a key.

    >>> default_name("billing-close-invoices")
    'Billing close invoices'
    """
    words = key.replace("-", " ").replace("_", " ").strip()
    return words[:1].upper() + words[1:]


def _definition(function: str, rule: dict[str, Any], options: Options) -> Definition:
    known = Options.__annotations__
    for keyword in options:
        if keyword not in known:
            nearest, listed = suggest_option(keyword, known), ", ".join(known)
            hint = f"Did you mean {nearest!r}?" if nearest else f"Valid keywords: {listed}."
            raise TypeError(f"{function}(): got the unknown keyword {keyword!r}. {hint}")
    return Definition(columns=option_values(options) | rule)


def option_values(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with each sequence joined into the text that its field stores."""
    forms: dict[str, tuple[str, Callable[[Any], str]]] = {
        **dict.fromkeys(("retry_on", "give_up_on"), ("\n", _dotted_name)),
        **dict.fromkeys(("notify", "notify_on"), (" ", str)),
        "environments": (" ", _environment_name),
        "backoff_delays": (", ", str),
    }
    values = dict(options)
    for keyword, (separator, to_text) in forms.items():
        if isinstance(items := values.get(keyword), Iterable) and not isinstance(items, str):
            values[keyword] = separator.join(map(to_text, items))
    return values


def _dotted_name(error: str | type[BaseException]) -> str:
    if isinstance(error, type):
        return f"{error.__module__}.{error.__qualname__}"
    return error


def _environment_name(label: object) -> str:
    # Turn a blank or non-string label, such as the None of an unset variable, into text that
    # validation will reject.
    return environment_name(label) if isinstance(label, str) and label.strip() else f"<{label!r}>"


def _length_as_number(length: int | timedelta | str) -> float:
    if isinstance(length, timedelta):
        return length.total_seconds()
    try:
        # Convert text, which often comes from an environment variable. Multiplying it by the unit
        # would repeat the string.
        return int(length) if isinstance(length, str) else length
    except ValueError:
        raise ValueError(
            f'every(): got the length {length!r}. Give a number and a unit: every(5, "minutes").'
        ) from None


def _int_if_whole(seconds: float) -> float:
    """Convert whole numbers to int. Validation rejects fractions later."""
    return int(seconds) if seconds == int(seconds) else seconds
