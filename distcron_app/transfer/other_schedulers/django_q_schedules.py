"""Translate django-q's schedules."""

import ast
import math
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.utils import timezone
from django.utils.translation import gettext as _

from distcron_app.models import Schedule
from distcron_app.timetable.translation import from_croniter
from distcron_app.timetable.zones import zone
from distcron_app.transfer.other_schedulers.calls import (
    Draft,
    UnsupportedRow,
    check_length,
    has_job,
    job_columns,
    with_own_job,
)

_CALENDAR_TYPES = {
    "D": (1, "days"),
    "W": (1, "weeks"),
    "BW": (2, "weeks"),
    "M": (1, "months"),
    "BM": (2, "months"),
    "Q": (3, "months"),
    "Y": (12, "months"),
}
# django-q's async_task() takes these keywords as its own options instead of passing them to the
# function, unless q_options has them too.
_TASK_OPTIONS = (
    *("hook", "group", "save", "sync", "cached", "ack_failure", "iter_count", "iter_cached"),
    *("chain", "broker", "cluster", "timeout", "task_name"),
)
# django-q's scheduler always puts these options into q_options, so keywords with these names do
# reach the function.
_SCHEDULER_OPTIONS = ("group", "cluster", "broker")


def translate_schedule(draft: Draft, row: Mapping[str, Any], jobs: Mapping[str, str]) -> None:
    """Fill in the draft from a row of django-q's schedule table."""
    draft.definition = _definition(row)
    args, kwargs = _arguments(row["args"] or "", row["kwargs"] or "")
    _translate_options(draft, row, kwargs)
    jobs = with_own_job(draft.function, jobs)
    try:
        draft.columns |= job_columns(draft.function, args, kwargs, jobs)
    except UnsupportedRow as error:
        module, _dot, name = draft.function.rpartition(".")
        if has_job(draft.function, jobs) or not (module and name.isidentifier()):
            raise
        code = f"from distcron_app import job; from {module} import {name}; job({name})"
        hint = _("To make the function a job, add this to an app's jobs.py: %s") % code
        raise UnsupportedRow(f"{error}. {hint}") from None
    if (row["repeats"] or 0) > 0 and row["schedule_type"] != "O":
        draft.columns["max_runs"] = row["repeats"]
    draft.columns["timezone"] = _zone_name()
    draft.columns |= _timing(draft, row)


def _definition(row: Mapping[str, Any]) -> dict[str, Any]:
    names = ("args", "kwargs", "hook", "schedule_type", "minutes", "cron", "cluster")
    values = {name: row[name] for name in names} | {"timezone": _zone_name()}
    kind, next_run = row["schedule_type"], row["next_run"]
    if next_run is not None and (kind == "O" or kind in _CALENDAR_TYPES):
        # django-q advances next_run with every run, but the definition must not change then.
        # Include only the parts that stay the same, such as the weekday and time of a weekly
        # schedule.
        unit = _CALENDAR_TYPES[kind][1] if kind in _CALENDAR_TYPES else ""
        day = {"days": "", "weeks": "%w", "months": "%d"}.get(unit, "%Y-%m-%d")
        values["next_run"] = _local(next_run).strftime(f"{day} %H:%M")
    return values | {"is_limited": kind != "O" and (row["repeats"] or 0) > 0}


def _zone_name() -> str:
    return (_cluster_setting("time_zone") if settings.USE_TZ else None) or settings.TIME_ZONE


def _local(at: datetime) -> datetime:
    return (timezone.make_aware(at) if timezone.is_naive(at) else at).astimezone(zone(_zone_name()))


def _cluster_setting(name: str) -> Any:
    return getattr(settings, "Q_CLUSTER", {}).get(name)


def _arguments(args_text: str, kwargs_text: str) -> tuple[tuple[Any, ...], dict[str, Any]]:
    check_length("args", args_text)
    check_length("kwargs", kwargs_text)
    try:
        args = ast.literal_eval(args_text.strip() or "()")
        kwargs = _keywords(kwargs_text.strip())
    except SyntaxError, ValueError, TypeError, MemoryError:
        message = _("args and kwargs must be Python literals, such as 1, 'a' and size=5.")
        raise UnsupportedRow(message) from None
    return args if isinstance(args, tuple) else (args,), kwargs


def _keywords(text: str) -> dict[str, Any]:
    """Parse a dict literal or ``x=1, y=2`` without evaluating anything."""
    if text.startswith("{") or text == "None":
        return {**(ast.literal_eval(text) or {})}
    call = ast.parse(f"f({text})", mode="eval").body
    if not isinstance(call, ast.Call) or call.args or not all(k.arg for k in call.keywords):
        raise ValueError(text)
    return {str(keyword.arg): ast.literal_eval(keyword.value) for keyword in call.keywords}


def _translate_options(draft: Draft, row: Mapping[str, Any], kwargs: dict[str, Any]) -> None:
    """Move django-q's own options out of ``kwargs``, into columns or notes."""
    options = kwargs.pop("q_options", None) or {}
    if not isinstance(options, dict):
        raise UnsupportedRow(_("q_options must be a dictionary."))
    options |= {name: row[name] for name in ("hook", "cluster") if row[name]}
    for name in _TASK_OPTIONS:
        if name in kwargs and name not in options and name not in _SCHEDULER_OPTIONS:
            options[name] = kwargs.pop(name)
    if hook := options.pop("hook", None):
        draft.notes.append(_("Its hook %s is not called.") % (hook,))
    cluster = options.pop("cluster", None) or options.pop("broker_name", None)
    if cluster and cluster != _cluster_setting("name"):
        draft.set_queue(str(cluster))
    timeout = options.get("timeout")
    if isinstance(timeout, int | float) and 0 < timeout < math.inf:
        draft.columns["run_timeout_seconds"] = math.ceil(options.pop("timeout"))
    dropped = [f"q_options.{name}" for name in options]
    if timeout is None and _cluster_setting("timeout"):
        dropped.append(f"Q_CLUSTER.timeout={_cluster_setting('timeout')}")
    draft.drop(dropped)
    if name := row["intended_date_kwarg"]:
        message = _("intended_date_kwarg %s is not passed. Use ctx.scheduled_at in the job.")
        draft.notes.append(message % name)


def _timing(draft: Draft, row: Mapping[str, Any]) -> dict[str, Any]:
    kind, next_run = row["schedule_type"], row["next_run"]
    if next_run is None:
        if kind != "C":
            raise UnsupportedRow(_("next_run is empty, so the start time is unknown."))
        draft.is_disabled = True  # django-q never runs a row without next_run.
        return {"kind": Schedule.Kind.CRON, "cron": from_croniter(row["cron"] or "")}
    next_run = _local(next_run)
    if kind == "C":
        return _cron_timing(draft, from_croniter(row["cron"] or ""), next_run)
    if kind == "O":
        return {"kind": Schedule.Kind.ONCE, "cron": "", "run_at": next_run.isoformat()}
    if kind in ("I", "H"):
        return {
            "kind": Schedule.Kind.INTERVAL,
            "cron": "",
            "interval_seconds": 3600 if kind == "H" else 60 * (row["minutes"] or 1),
            "interval_anchor": next_run.isoformat(),
        }
    if kind not in _CALENDAR_TYPES:
        raise UnsupportedRow(_("Unknown schedule_type %r.") % kind)
    every, unit = _CALENDAR_TYPES[kind]
    if unit == "months" and next_run.day > 28:
        message = _("After a shorter month this returns to day %d; django-q does not.")
        draft.notes.append(message % next_run.day)
    if next_run.second:
        draft.notes.append(_("next_run is rounded down to the minute."))
    return {
        "kind": Schedule.Kind.CALENDAR,
        "cron": "",
        "calendar_every": every,
        "calendar_unit": unit,
        "calendar_date": next_run.date().isoformat(),
        "calendar_time": f"{next_run:%H:%M}:00",
    }


def _cron_timing(draft: Draft, expression: str, next_run: datetime) -> dict[str, Any]:
    columns = {"kind": Schedule.Kind.CRON, "cron": expression}
    schedule, now = Schedule(cron=expression, timezone=draft.columns["timezone"]), draft.read_at
    upcoming = schedule.first_after(now)
    if upcoming is not None and next_run > upcoming:
        columns["starts_at"] = next_run.isoformat()
        draft.notes.append(_("next_run is postponed, so it starts at %s.") % columns["starts_at"])
    if next_run > now and schedule.first_after(next_run - timedelta(seconds=1)) != next_run:
        draft.notes.append(_("next_run does not match the cron expression; that run is omitted."))
    return columns
