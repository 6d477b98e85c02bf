"""Sentences that say what a choice replaces or skips, for the forms, the CLI and the imports."""

import copy
from datetime import datetime

from django.utils.translation import gettext as _

from distcron_app.conf import NOBODY, Config, get_config
from distcron_app.conf.recipients import (
    events_problem,
    recipients_problem,
    resolve_events,
    resolve_recipients,
)
from distcron_app.database.instants import database_now
from distcron_app.errors import TimetableError
from distcron_app.models import Notification, Schedule
from distcron_app.models.predictions import Prediction
from distcron_app.models.replanning import TICK
from distcron_app.models.zones import zone_or_default
from distcron_app.queries.scheduling.schedules import next_effective_run
from distcron_app.timetable.text.phrases import exact_time, format_day


def describe_replaced_recipients(notify: str) -> str:
    """Name the default recipients whom a schedule's ``notify`` leaves out, or return ""."""
    config = get_config()
    if recipients_problem(notify, config):
        return ""
    chosen = resolve_recipients(notify, config)
    reached = {target for name in chosen for target in _targets(name, config)}
    left_out = ", ".join(name for name in config.notify if _targets(name, config) - reached)
    if not left_out:
        return ""
    if not chosen:
        return _("With “%(nobody)s”, no alerts go to %(default)s.") % {
            "nobody": NOBODY,
            "default": left_out,
        }
    message = _("Alerts go to %(chosen)s instead of %(default)s. To alert both, list both.")
    return message % {"chosen": ", ".join(chosen), "default": left_out}


def _targets(recipient: str, config: Config) -> set[str]:
    """Return the email addresses of a recipient, or its name if it is a webhook."""
    channel = config.channels.get(recipient)
    return {each.lower() for each in (channel and channel.addresses) or [recipient]}


def describe_replaced_events(notify_on: str) -> str:
    """Name the default events that a schedule's ``notify_on`` leaves out, or return ""."""
    config = get_config()
    chosen = resolve_events(notify_on, config)
    left_out = [str(Notification.Event(e).label) for e in config.notify_on if e not in chosen]
    if not left_out or events_problem(notify_on):
        return ""
    return _("This replaces the default events, so no alert is sent for: %s.") % ", ".join(left_out)


def describe_kept_pause() -> str:
    return _("An existing pause keeps its end time. To change that, resume and pause again.")


def describe_new_pause(schedule: Schedule, until: datetime) -> str:
    """Say what pausing the schedule until ``until`` would do."""
    if schedule.state == Schedule.State.PAUSED:
        return describe_kept_pause()
    return describe_pause_end(schedule, until)


def describe_pause_end(schedule: Schedule, until: datetime, zone_name: str = "") -> str:
    """Name the first run after a pause until ``until``, or return "" if times do not apply.

    The schedule may have that pause already. Times are in ``zone_name``, or else in its own zone.
    """
    if not (schedule.has_timetable and schedule.runs_here):
        return ""
    paused = copy.copy(schedule)
    if schedule.paused_until != until:
        paused.state, paused.paused_until = Schedule.State.PAUSED, until
        paused.planned_from = paused.state_at = database_now()
    try:
        is_due_at_end = paused.first_after(until - TICK) == until and not paused.excluded(until)
        is_skipped = is_due_at_end and until not in Prediction(paused).catch_up
    except TimetableError:
        return ""
    zone = zone_or_default(zone_name or schedule.timezone)

    def shown(at: datetime) -> str:
        local = at.astimezone(zone)
        return f"{format_day(local.date(), 'D j M Y')} {exact_time(local)} {local.tzname()}"

    first = next_effective_run(paused)
    text = _("No scheduled run follows the pause.")
    if first is not None:
        text = _("The first run after the pause is on %s.") % shown(first)
    if is_skipped:
        skipped = _("The run on %s is skipped too, unless the pause ends a minute earlier.")
        return f"{skipped % shown(until)} {text}"
    return text
