"""Read celery beat's static schedule in the shape of django-celery-beat's rows."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from django.conf import settings
from django.utils.translation import gettext as _

from distcron_app.jobs.tasks.celery_app import project_app
from distcron_app.jobs.tasks.celery_tasks import CELERY_TASK
from distcron_app.private_apis import has_private
from distcron_app.transfer.other_schedulers.calls import (
    Draft,
    UnsupportedRow,
    find_job,
    with_own_job,
)
from distcron_app.transfer.other_schedulers.celery_beat_tasks import (
    BACKEND_CLEANUP,
    CRONTAB_FIELDS,
    ROUTING_FIELDS,
    needs_backend_cleanup,
    translate_task,
)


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
        timing = _timing(entry.get("schedule"))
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


def _timing(schedule: Any) -> dict[str, Any]:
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
