"""Translate django-celery-beat's periodic tasks, and the entries of ``beat_schedule``."""

import contextlib
import json
import shlex
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from django.conf import settings
from django.utils import timezone
from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.errors import TimetableError
from distcron_app.jobs.arguments import json_problem
from distcron_app.jobs.sending.celery_app import project_app
from distcron_app.jobs.sending.celery_tasks import CELERY_TASK, EXTRA_OPTIONS
from distcron_app.jobs.sending.sent_tasks import is_allowed
from distcron_app.models import Schedule
from distcron_app.runtime.private_apis import has_private
from distcron_app.timetable.translation import from_celery
from distcron_app.transfer.other_schedulers.calls import (
    Draft,
    UnsupportedRow,
    check_length,
    find_job,
    has_job,
    job_columns,
    with_own_job,
)

CRONTAB_FIELDS = ("minute", "hour", "day_of_month", "month_of_year", "day_of_week")
ROUTING_FIELDS = ("queue", "exchange", "routing_key", "priority")
BACKEND_CLEANUP = "celery.backend_cleanup"
# These built-in Celery tasks run whichever tasks their arguments name.
_WORKFLOWS = frozenset(
    f"celery.{name}" for name in ("chain", "group", "chord", "chunks", "map", "starmap")
)
_SECOND = 1_000_000
_MICROSECONDS = {
    "microseconds": 1,
    "seconds": _SECOND,
    "minutes": 60 * _SECOND,
    "hours": 3600 * _SECOND,
    "days": 86_400 * _SECOND,
}


def translate_task(draft: Draft, task: Mapping[str, Any], jobs: Mapping[str, str]) -> None:
    """Fill in the draft from a periodic task, or raise UnsupportedRow.

    ``task`` is its database row, and includes its interval, crontab or clocked row.
    """
    draft.definition = _definition(task)
    if draft.function == BACKEND_CLEANUP and not needs_backend_cleanup():
        draft.is_unneeded = True
        raise UnsupportedRow(_("This task only cleans up Celery's result backend."))
    args, kwargs = _json(task, "args", list), _json(task, "kwargs", dict)
    app = project_app()
    jobs = with_own_job(draft.function, jobs, app and app.tasks.get(draft.function))
    if _is_sent_to_celery(draft, jobs):
        _check_not_workflow(draft.function)
        _send_to_celery(draft, task, args, kwargs)
    else:
        try:
            draft.columns |= job_columns(draft.function, args, kwargs, jobs)
        except UnsupportedRow as error:
            if has_job(draft.function, jobs):
                raise
            raise UnsupportedRow(f"{_celery_hint()} {error}") from None
        _run_as_job(draft, task)
    draft.initial["tags"] = "celery-beat"
    draft.columns |= _timing(task)
    draft.columns |= {
        "starts_at": _instant(task["start_time"]),
        "ends_at": _instant(task["expires"]),
        "start_deadline_seconds": task["expire_seconds"] or None,
        "notes": task["description"] or "",
    }
    if task["one_off"] and draft.columns["kind"] != Schedule.Kind.ONCE:
        draft.columns["max_runs"] = 1


def needs_backend_cleanup() -> bool:
    """Return whether the result backend relies on beat to delete expired results."""
    app = project_app()
    if app is None or not (app.conf.result_backend and app.conf.result_expires):
        return False
    return not app.backend.supports_autoexpire


def _definition(task: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values from which the task's digest is computed.

    They are the same for an entry in the settings and for the row that beat creates from it.
    """
    values = {name: task[name] for name in (*ROUTING_FIELDS, "expire_seconds", "description")}
    for name in ("args", "kwargs", "headers"):
        values[name] = task[name]
        with contextlib.suppress(TypeError, ValueError):
            values[name] = json.loads(task[name])
    with contextlib.suppress(UnsupportedRow, TimetableError):
        values |= _timing(task) | {"interval_anchor": None}
    options = {name: task.get("options", {}).get(name) for name in EXTRA_OPTIONS}
    values |= {} if json_problem(options) else options
    times = {name: _instant(task[name]) for name in ("start_time", "expires")}
    return values | times | {"one_off": task["one_off"] or None}


def _check_not_workflow(name: str) -> None:
    if name in _WORKFLOWS and not is_allowed(name, get_config().celery_tasks):
        message = _(
            "The entry is a Celery workflow (%s), and allowing that would allow every task. "
            "Write a task that starts the workflow, and schedule that task."
        )
        raise UnsupportedRow(message % name)


def _is_sent_to_celery(draft: Draft, jobs: Mapping[str, str]) -> bool:
    if has_job(draft.function, jobs):
        return False
    app = project_app()
    return app is not None and (
        draft.function in app.tasks or draft.function in get_config().celery_tasks
    )


def _celery_hint() -> str:
    """Return advice for sending a task to Celery if it is neither a job nor known to Celery."""
    if project_app() is None:
        return _("No Celery app was found. Import it in the project's __init__.py.")
    return _("If it is a Celery task of another service, add its name to CELERY_TASKS.")


def _send_to_celery(draft: Draft, task: Mapping[str, Any], args: Any, kwargs: Any) -> None:
    options = task.get("options", {})
    # Set the same headers as beat does. django-celery-results stores the periodic task's name.
    headers = {"periodic_task_name": draft.name, "celery_beat_task": True}
    given = {
        "task": draft.function,
        "args": args,
        "kwargs": kwargs,
        **{name: task[name] for name in ROUTING_FIELDS},
        "headers": _json(task, "headers", dict) | headers,
        "expire_seconds": task["expire_seconds"] or None,
        "expires_at": _instant(task["expires"]),
        "options": {name: options[name] for name in EXTRA_OPTIONS if options.get(name) is not None},
    }
    arguments = {name: value for name, value in given.items() if value or value == 0}
    if problem := json_problem(arguments):
        raise UnsupportedRow(f"arguments: {problem}")
    draft.columns |= {"job": CELERY_TASK, "arguments": arguments}
    # Allow overlap, because beat does not wait for the previous task either.
    draft.initial["overlap"] = Schedule.Overlap.ALLOW.value
    draft.drop([f"options.{name}" for name in options if name not in EXTRA_OPTIONS])


def _run_as_job(draft: Draft, task: Mapping[str, Any]) -> None:
    draft.notes.append(_("It runs as a job, without Celery's retries and self.request."))
    draft.drop([f"options.{name}" for name in task.get("options", ())])
    if task["queue"]:
        draft.set_queue(task["queue"])
    # A priority is not copied: a higher number wins on RabbitMQ, a lower one on Redis.
    routing = ("exchange", "routing_key", "priority")
    dropped = [f"{name}={task[name]}" for name in routing if task[name] not in (None, "")]
    draft.drop(dropped + [f"headers.{name}" for name in _json(task, "headers", dict)])


def _json(task: Mapping[str, Any], field: str, expected: type) -> Any:
    text = (task[field] or "").strip() or "null"
    check_length(field, text)
    message = _("%(field)s must be JSON such as %(example)s.")
    message %= {"field": field, "example": '[1, "a"]' if expected is list else '{"size": 5}'}
    try:
        value = json.loads(text) or expected()
    except ValueError:
        raise UnsupportedRow(message) from None
    if not isinstance(value, expected):
        raise UnsupportedRow(message)
    return value


def _timing(task: Mapping[str, Any]) -> dict[str, Any]:
    if interval := task["interval"]:
        return _interval(interval, task)
    if crontab := task["crontab"]:
        zone = task.get("timezone") or (crontab["timezone"] if _is_zone_aware() else None)
        return {
            "kind": Schedule.Kind.CRON,
            "cron": from_celery([crontab[name] or "" for name in CRONTAB_FIELDS]),
            "timezone": zone or getattr(settings, "CELERY_TIMEZONE", None) or settings.TIME_ZONE,
        }
    if task["solar_id"]:
        raise UnsupportedRow(_("Solar schedules are not supported. Use a fixed time of day."))
    if clocked := task["clocked"]:
        return {"kind": Schedule.Kind.ONCE, "cron": "", "run_at": _instant(clocked["clocked_time"])}
    raise UnsupportedRow(_("The task has no interval, crontab or clocked schedule."))


def _interval(interval: Mapping[str, Any], task: Mapping[str, Any]) -> dict[str, Any]:
    length = (interval["every"] or 0) * _MICROSECONDS.get(interval["period"], 0)
    if length < _SECOND or length % _SECOND:
        message = _("An interval of %(every)s %(period)s is not a whole number of seconds.")
        raise UnsupportedRow(message % interval)
    last_run = task["last_run_at"]
    if last_run and timezone.is_naive(last_run) and not _is_zone_aware():
        last_run = last_run.replace(tzinfo=UTC)
    known = [at for at in (_instant(last_run), _instant(task["start_time"])) if at]
    return {
        "kind": Schedule.Kind.INTERVAL,
        "cron": "",
        "interval_seconds": length // _SECOND,
        "interval_anchor": max(known, default=_instant(task["date_changed"])),
    }


def _is_zone_aware() -> bool:
    return bool(getattr(settings, "DJANGO_CELERY_BEAT_TZ_AWARE", True))


def _instant(at: datetime | None) -> str | None:
    if at is None:
        return None
    return (timezone.make_aware(at) if timezone.is_naive(at) else at).astimezone(UTC).isoformat()


def static_entries() -> dict[str, Any]:
    """Return ``beat_schedule`` by name, including the entry that beat adds itself."""
    app = project_app()
    if app is None:
        return dict(getattr(settings, "CELERY_BEAT_SCHEDULE", None) or {})
    entries = dict(app.conf.beat_schedule or {})
    if needs_backend_cleanup():
        from celery.schedules import crontab

        cleanup = {"schedule": crontab("0", "4"), "options": {"expires": 12 * 3600}}
        entries.setdefault(BACKEND_CLEANUP, {"task": BACKEND_CLEANUP, **cleanup})
    return entries


def has_settings() -> bool:
    """Return whether ``beat_schedule`` can be read, from a Celery app or from the settings."""
    return project_app() is not None or hasattr(settings, "CELERY_BEAT_SCHEDULE")


def translate_entry(draft: Draft, row: Mapping[str, Any], jobs: Mapping[str, str]) -> None:
    """Fill in the draft from the ``beat_schedule`` entry in ``row["entry"]``.

    The entry's values override those of the database row, as they do in beat.
    """
    entry = row["entry"]
    if not draft.function or not isinstance(entry.get("options") or {}, Mapping):
        raise UnsupportedRow(_("The entry must be a dict with a task, and its options a dict."))
    options = dict(entry.get("options") or {})
    expires = options.pop("expires", options.pop("expire_seconds", None))
    if isinstance(expires, timedelta):
        expires = expires.total_seconds()
    try:
        timing = _entry_timing(entry.get("schedule"))
    except UnsupportedRow as error:
        raise UnsupportedRow(f"{error} {_add_advice(draft, jobs)}") from None
    task = {
        **row,
        **dict.fromkeys(("interval", "crontab", "clocked", "solar_id")),
        **timing,
        **{name: options.pop(name, None) for name in ROUTING_FIELDS},
        "args": _dump("args", entry.get("args")),
        "kwargs": _dump("kwargs", entry.get("kwargs")),
        "headers": _dump("headers", options.pop("headers", None)),
        "options": options,
    }
    task["expires" if isinstance(expires, datetime) else "expire_seconds"] = (
        round(expires) if isinstance(expires, float) else expires
    )
    translate_task(draft, task, jobs)
    if entry.get("relative") or getattr(entry["schedule"], "relative", False):
        draft.drop(["relative"])
    draft.notes.append(_("Defined in beat_schedule, which --disable-source does not edit."))


def _add_advice(draft: Draft, jobs: Mapping[str, str]) -> str:
    """Return advice with the command that schedules the entry's task.

    The task's arguments are left out, because they may be secret.
    """
    app = project_app()
    jobs = with_own_job(draft.function, jobs, app and app.tasks.get(draft.function))
    try:
        words = [find_job(draft.function, jobs).name, "CRON"]
    except UnsupportedRow:
        words = [CELERY_TASK, "CRON", "--arg", f"task={draft.function}"]
    message = _("Choose a key and a cron expression, pass any arguments with --arg, and run: %s")
    return message % f"python manage.py schedulerctl add KEY {shlex.join(words)}"


def _dump(field: str, value: object) -> str:
    try:
        return json.dumps(value)
    except (TypeError, ValueError) as error:
        raise UnsupportedRow(f"{field}: {error}") from None


def _entry_timing(schedule: Any) -> dict[str, Any]:
    # Compare exact class names in order to reject subclasses. A subclass can have its own timing
    # logic, which cannot be translated.
    kind = f"{type(schedule).__module__}.{type(schedule).__name__}"
    if kind == "celery.schedules.schedule":
        schedule = schedule.run_every
    if isinstance(schedule, timedelta):
        schedule = schedule.total_seconds()
    if isinstance(schedule, int | float):
        every = schedule if schedule % 1 else int(schedule)
        return {"interval": {"every": every, "period": "seconds"}}
    if kind == "celery.schedules.solar":
        return {"solar_id": True}
    if kind not in ("celery.schedules.crontab", "django_celery_beat.tzcrontab.TzAwareCrontab"):
        raise UnsupportedRow(_("Schedules of the type %s are not supported.") % kind)
    fields = {name: _crontab_field(schedule, name) for name in CRONTAB_FIELDS}
    # nowfun is the usual way to give one entry its own time zone.
    zone = schedule.nowfun().tzinfo if schedule.nowfun else project_app() and schedule.tz
    return {"crontab": fields | {"timezone": None}, "timezone": zone and str(zone)}


def _crontab_field(schedule: Any, name: str) -> str:
    private = f"_orig_{name}"
    if has_private(schedule, private) and isinstance(original := getattr(schedule, private), str):
        return original
    return ",".join(map(str, sorted(getattr(schedule, name))))
