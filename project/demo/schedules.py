"""The schedules of the demo."""

from typing import Any

from distcron_app import lifecycle
from distcron_app.database.instants import database_now
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import ChainLink, Run, Schedule

HEARTBEAT = "heartbeat"
SLOW_REPORT = "slow-report"

_SCHEDULES: dict[str, dict[str, Any]] = {
    HEARTBEAT: {
        "name": "Heartbeat",
        "job": "project.demo.heartbeat",
        "kind": "interval",
        "interval_seconds": 5,
        "notes": "The demo verifies that each scheduled time has exactly one run.",
    },
    SLOW_REPORT: {
        "name": "Slow report",
        "job": "project.demo.slow_report",
        "arguments": {"seconds": 15},
        "kind": "interval",
        "interval_seconds": 60,
        "delivery": "at_least_once",
        "notes": "Reports progress. The demo kills its node, and another node recovers the run.",
    },
    "flaky-mail": {
        "name": "Flaky mail",
        "job": "project.demo.flaky_mail",
        "kind": "interval",
        "interval_seconds": 20,
        "notes": "Fails two out of three runs.",
    },
    "mail-alarm": {
        "name": "Mail alarm",
        "job": "project.demo.tell_failure",
        "kind": "manual",
        "overlap": "queue_all",
        "notes": "Triggered when Flaky mail fails.",
    },
    "overlap": {
        "name": "Longer than its interval",
        "job": "project.demo.slow_report",
        "arguments": {"seconds": 14},
        "kind": "interval",
        "interval_seconds": 10,
        "notes": "Takes 14 s and is due every 10 s, so overlapping runs are skipped.",
    },
    "new-york-clock-change": {
        "name": "New York, 01:30",
        "job": "project.demo.greet",
        "arguments": {"name": "New York"},
        "kind": "cron",
        "cron": "30 1 * * *",
        "timezone": "America/New_York",
        "notes": "01:30 occurs twice when daylight saving time ends; the job runs once.",
    },
    "jakarta-invoices": {
        "name": "Jakarta, weekdays at 09:00",
        "job": "project.demo.invoice_close",
        "kind": "cron",
        "cron": "0 9 * * mon-fri",
        "timezone": "Asia/Jakarta",
    },
    "greeting": {
        "name": "Greeting",
        "job": "project.demo.greet",
        "arguments": {"name": "Jakarta", "language": "id"},
        "kind": "cron",
        "cron": "*/2 * * * *",
        "timezone": "Asia/Jakarta",
    },
    "paused-sync": {
        "name": "Paused",
        "job": "project.demo.greet",
        "arguments": {"name": "nobody"},
        "kind": "interval",
        "interval_seconds": 30,
        "state": "paused",
        "state_reason": "Shows what a paused schedule looks like.",
        "state_by": "demo",
    },
}
# (schedule, event, follower)
_LINKS = (("flaky-mail", "failed", "mail-alarm"),)
# The demo depends on these. Other schedules keep the user's edits.
_RESET = (HEARTBEAT, SLOW_REPORT)


def seed(lock_level: str) -> int:
    """Create the demo schedules and reset those in ``_RESET``. Return the total count."""
    known = set(Schedule.objects.values_list("key", flat=True))
    for key, values in _SCHEDULES.items():
        schedule = Schedule.objects.filter(key=key).first()
        if schedule is None:
            schedule = Schedule(key=key)
        elif key not in _RESET:
            continue
        for field, value in values.items():
            setattr(schedule, field, value)
        if schedule.kind == Schedule.Kind.INTERVAL:
            # Restart the interval, so that the time between two demos has no missed runs.
            schedule.interval_anchor = database_now().replace(microsecond=0)
            schedule.state = values.get("state", Schedule.State.ACTIVE)
        if key in _RESET:
            schedule.lock_level = lock_level
        schedule.full_clean()
        schedule.save()
    # A report that an earlier demo left would be recovered, and delay this demo's.
    left = Run.objects.open().filter(schedule__key=SLOW_REPORT).values_list("pk", flat=True)
    lifecycle.request_cancel(list(left), cause="the demo was restarted")
    for source, event, target in _LINKS:
        if target not in known:
            _link(source, event, target)
    return Schedule.objects.of(SCHEDULES).count()


def _link(source: str, event: str, target: str) -> None:
    ends = Schedule.objects.in_bulk([source, target], field_name="key")
    ChainLink.objects.create(schedule=ends[source], event=event, follower=ends[target])
