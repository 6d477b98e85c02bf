"""The node's log events: the fields of those about runs, and the messages of the text log."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Any

from django.utils import formats
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext, ngettext_lazy

from distcron_app.clock import Clock
from distcron_app.workers.events import describe_fault, describe_growth, describe_memory_shortage
lazy from distcron_app.lifecycle import ClaimedRun, SkippedRun

type Fields = Mapping[str, Any]

_MAX_LISTED_RUNS = 10
# The messages that only need their event's fields filled in.
_MESSAGES: dict[str, Any] = {
    **dict.fromkeys(
        ("stop_asked", "lease_lost", "over_limit"), gettext_lazy("stopping run %(run)s: %(cause)s")
    ),
    "stuck": gettext_lazy("run %(run)s ignored its timeout; killing its process"),
    "worker_recycled": gettext_lazy("worker process %(pid)s recycled (%(cause)s)"),
    "database_confirmed": gettext_lazy("database confirmed, the held work is released"),
    "node_paused": gettext_lazy("node paused, no new runs will start here"),
    "node_resumed": gettext_lazy("node resumed"),
    "maintenance_on": gettext_lazy(
        "maintenance mode on, no new runs will start: %(reason)s (%(by)s)"
    ),
    "maintenance_off": gettext_lazy("maintenance mode off, scheduling resumed"),
    "retired": gettext_lazy("retired: a new node has taken over; runs left to finish: %(running)d"),
    "restart_failed": gettext_lazy("the restart failed, so this node keeps running: %(error)s"),
    "drain_asked": gettext_lazy("drain requested; see the audit log for details"),
    "database_away": gettext_lazy("database unreachable, scheduling suspended: %(cause)s"),
    "database_back": gettext_lazy("database connection restored"),
    "locks_back": gettext_lazy("lock level %(level)s available again"),
    "broker_back": gettext_lazy("Celery broker connection restored"),
    "started": gettext_lazy("node %(node)s is active"),
    "node_dead": gettext_lazy("node %(node)s declared dead: its lease expired"),
    "fenced": gettext_lazy("this node was declared dead; rejoined as node %(node)s"),
    "alive_file_unwritable": gettext_lazy(
        "cannot write %(path)s, so the liveness probe will fail: %(cause)s; "
        "set DISTCRON_ALIVE_FILE to a file in a writable directory"
    ),
    "no_trigger_interval": gettext_lazy(
        "TRIGGER_INTERVAL_SECONDS is not set, so runs that wait for the next start count as missed"
    ),
    "worker_died": gettext_lazy("%(cause)s; affected: %(runs)s"),
    "lines_dropped": ngettext_lazy(
        "%(count)d log line was dropped because the log could not be written",
        "%(count)d log lines were dropped because the log could not be written",
        "count",
    ),
    "log": "%(logger)s: %(message)s",
    "copied_work": "%(cause)s",
    "database_error": "%(cause)s",
    "locks_shared": "%(cause)s",
}
# These show a single field, whose name comes first.
_FIELD_MESSAGES: dict[str, tuple[str, Any]] = {
    "start_refused": ("runs", gettext_lazy("not started, no longer owned by this node: %s")),
    "cut": ("runs", gettext_lazy("killed while running: %s")),
    "sent_again": ("runs", gettext_lazy("not started by Celery in time, sent again: %s")),
    "time_limit": ("seconds", gettext_lazy("reached the time limit of %g s")),
    "pruned": ("runs", ngettext_lazy("pruned %d old run", "pruned %d old runs")),
    "pruned_one_offs": (
        "count",
        ngettext_lazy("deleted %d finished one-off", "deleted %d finished one-offs"),
    ),
    "handed_over": ("count", ngettext_lazy("sent %d run to Celery", "sent %d runs to Celery")),
}
# These follow the key of the event's schedule.
_SCHEDULE_MESSAGES = {
    "stood_back": gettext_lazy("claimed by another node"),
    "invalid": gettext_lazy("marked invalid; see the schedule page for the reason"),
    "reactivated": gettext_lazy("reactivated: it is valid on this node"),
    "replanned": gettext_lazy("rescheduled after a clock correction"),
    "paused": gettext_lazy("paused automatically after repeated failures"),
    "resumed": gettext_lazy("resumed: the pause has expired"),
}


def run_fields(run: ClaimedRun) -> dict[str, Any]:
    return {"run": run.run_id, "schedule": run.schedule.schedule_key, "job": run.schedule.job}


def start_fields(run: ClaimedRun) -> dict[str, Any]:
    return run_fields(run) | {
        "scheduled_at": run.scheduled_at,
        "due_at": run.due_at,
        "attempt": run.attempt_number,
    }


def failure_fields(run: ClaimedRun, traceback: str) -> dict[str, Any]:
    """Return the fields that a failed attempt's event carries in place of a log record."""
    message = f"Run {run.run_id} of schedule {run.schedule.schedule_key} failed"
    return {"message": f"{message} (attempt {run.attempt_number})", "traceback": traceback}


def skip_fields(run: SkippedRun) -> dict[str, Any]:
    # Stored times are parsed, so that they are logged in the same format as all others.
    details = run.details and {
        name: datetime.fromisoformat(value) if name in ("first_at", "last_at") else value
        for name, value in run.details.items()
    }
    return {
        "schedule": run.schedule_key,
        "reason": run.reason,
        "run": run.run_id,
        "scheduled_at": run.scheduled_at,
        "details": details,
    }


def describe_lock_outage(level: str, cause: str, *, waits: bool) -> str:
    values = {"level": level, "cause": cause}
    if waits:
        return _("lock level %(level)s unavailable, its schedules are waiting: %(cause)s") % values
    return _("locks unavailable, falling back to the database: %(cause)s") % values


def describe_shared_locks(level: str, holder: str, *, waits: bool) -> str:
    if waits:
        text = _(
            "runs at lock level %(level)s wait for a lock of node %(holder)s that has outlived "
            "its run or belongs to another database; if this persists, give each database its own "
            "NAMESPACE"
        )
    else:
        text = _(
            "a lock of node %(holder)s has outlived its run or belongs to another database; if "
            "this persists, give each database its own NAMESPACE"
        )
    return text % {"level": level, "holder": holder or "?"}


def describe_broker_outage(cause: str) -> str:
    return _("Celery broker unavailable, its runs are waiting: %s") % cause


class EventFormatter:
    """Words an event by a table or an ``_on_<event>`` method, or else as key=value pairs."""

    def __init__(self, clock: Clock, zone: tzinfo = UTC) -> None:
        self._clock = clock
        self._zone = zone

    def format(self, event: str, fields: Fields) -> str:
        shown = {**fields, "node": str(fields.get("node"))[:8]}
        if isinstance(fields.get("runs"), Sequence):
            shown["runs"] = _run_list(fields["runs"])
        if event in _MESSAGES:
            return str(_MESSAGES[event] % shown)
        if event in _FIELD_MESSAGES:
            name, message = _FIELD_MESSAGES[event]
            return str(message % shown[name])
        if event in _SCHEDULE_MESSAGES:
            return _about_schedule(fields, str(_SCHEDULE_MESSAGES[event]))
        if describe := getattr(self, f"_on_{event}", None):
            return str(describe(fields))
        return " ".join([event, *(f"{name}={value}" for name, value in fields.items())])

    # Runs

    def _on_run_started(self, fields: Fields) -> str:
        delay = (self._clock.now() - fields["due_at"]).total_seconds()
        attempt = "" if fields["attempt"] == 1 else _("  attempt %d") % fields["attempt"]
        return _about_run(fields, _("start delay %s") % _duration(delay) + attempt)

    def _on_run_finished(self, fields: Fields) -> str:
        late = _("  reported late") if fields["late"] else ""
        error = f"  {fields['error']}" if fields["error"] else ""
        # This is the time in the job's code. The run's duration also includes the worker's work
        # before and after it.
        spent = _("%s in the job") % _duration(fields["duration_seconds"])
        return _about_run(fields, spent + error + late)

    def _on_retry_planned(self, fields: Fields) -> str:
        delay = (fields["due_at"] - self._clock.now()).total_seconds()
        return _about_run(fields, _("retrying in %s") % _duration(delay) + f"  {fields['error']}")

    def _on_report_rejected(self, fields: Fields) -> str:
        return _about_run(fields, _("result rejected: this node no longer owns the run"))

    def _on_skipped(self, fields: Fields) -> str:
        messages = {
            "overlap": _("skipped: run %(blocked_by)s is still active"),
            "misfire": _("skipped: missed its scheduled time (%(count)s)"),
            "coalesced": _("skipped: coalesced into a later run (%(count)s)"),
            "paused": _("skipped: the schedule is paused"),
        }
        values = {"count": 1, "blocked_by": "?", "why": fields["reason"]} | (
            fields["details"] or {}
        )
        return _about_run(fields, messages.get(fields["reason"], _("skipped: %(why)s")) % values)

    def _on_recovered(self, fields: Fields) -> str:
        parts = []
        if fields["requeued"]:
            parts.append(_("requeued: %s") % _run_list(fields["requeued"]))
        if fields["lost"]:
            parts.append(_("lost: %s") % _run_list(fields["lost"]))
        return _("recovered runs; %s") % "; ".join(parts)

    def _on_work_left(self, fields: Fields) -> str:
        causes = {
            "time_limit": _("the time limit was reached"),
            "stopped": _("the node was asked to stop"),
            "maintenance": _("maintenance mode is on"),
            "paused": _("the node is paused"),
            "shared_locks": _(
                "the lock has outlived its run or belongs to another database; if this persists, "
                "give each database its own NAMESPACE"
            ),
            "blocked": _("a lock or a row is held by another process"),
        }
        count: int = fields["count"]
        text = ngettext(
            "due runs of %(count)d schedule are left for the next start (%(keys)s): %(cause)s",
            "due runs of %(count)d schedules are left for the next start (%(keys)s): %(cause)s",
            count,
        )
        keys = ", ".join(fields["schedules"]) + (" …" if count > len(fields["schedules"]) else "")
        cause = fields["cause"] or causes[fields["reason"]]
        return text % {"count": count, "keys": keys, "cause": cause}

    def _on_sleeping(self, fields: Fields) -> str:
        until: str = fields["until"].astimezone(self._zone).time().isoformat("seconds")
        return _("sleeping until %s, or until something changes") % until

    def _on_stays_awake(self, fields: Fields) -> str:
        if fields["reason"] == "unreachable_node":
            text = _("staying awake for now: node %s is out of reach and may leave work behind")
            return text % str(fields["cause"])
        causes = {
            "windows": _("it is not supported on Windows"),
            "reload": _("it is not supported with --reload"),
            "script": _("it only works from the command line"),
        }
        cause = causes.get(fields["reason"]) or fields["cause"]
        return _("the node stays awake despite --sleep: %s") % cause

    # Nodes and workers

    def _on_node_hung(self, fields: Fields) -> str:
        text = _("node unresponsive for %(seconds)g s, exiting: %(stack)s")
        return text % {**fields, "stack": " < ".join(reversed(fields["stack"]))}

    def _on_worker_broken(self, fields: Fields) -> str:
        cause = describe_fault(fields["fault"], fields["schedules"])
        return _("worker process %(pid)s gets no more runs: %(cause)s") % {**fields, "cause": cause}

    def _on_worker_growing(self, fields: Fields) -> str:
        return describe_growth(fields["pid"], fields["grown_mb"], fields["jobs"])

    def _on_memory_full(self, fields: Fields) -> str:
        return describe_memory_shortage(fields["process_mb"])

    def _on_draining(self, fields: Fields) -> str:
        text = ngettext(
            "draining: waiting up to %(seconds)g s for %(running)d run; signal again to stop now",
            "draining: waiting up to %(seconds)g s for %(running)d runs; signal again to stop now",
            fields["running"],
        )
        return text % fields + _named_runs(fields)

    _on_still_draining = _on_draining

    def _on_handing_over(self, fields: Fields) -> str:
        return _("stopping the runs that another node may repeat") + _named_runs(fields)

    def _on_left(self, fields: Fields) -> str:
        labels = {
            "succeeded": _("%d succeeded"),
            "failed": _("%d failed"),
            "cancelled": _("%d cancelled"),
        }
        counts = fields["ended"]
        summary = ", ".join(text % counts[state] for state, text in labels.items() if counts[state])
        stopped = _("node %(node)s stopped") % {"node": str(fields["node"])[:8]}
        return f"{stopped}: {summary}" if summary else stopped

    # Database, locks and Celery

    def _on_clock_stepped(self, fields: Fields) -> str:
        return _("the database clock jumped by %+d s") % round(float(fields["seconds"]))

    def _on_locks_away(self, fields: Fields) -> str:
        return describe_lock_outage(fields["level"], fields["cause"], waits=fields["waits"])

    def _on_broker_away(self, fields: Fields) -> str:
        return describe_broker_outage(fields["cause"])


def _about_schedule(fields: Fields, message: str) -> str:
    return f"{fields['schedule']:<24} {message}"


def _about_run(fields: Fields, message: str) -> str:
    return _about_schedule(fields, f"{_run_list([fields['run']])}  {message}")


def _named_runs(fields: Fields) -> str:
    names = fields.get("names", ())
    more = ", …" if fields["running"] > len(names) else ""
    return f" ({', '.join(names)}{more})" if names else ""


def _run_list(run_ids: Sequence[int]) -> str:
    shown = ", ".join(map(str, run_ids[:_MAX_LISTED_RUNS]))
    more = " …" if len(run_ids) > _MAX_LISTED_RUNS else ""
    return _("run %(numbers)s") % {"numbers": shown + more}


def _duration(seconds: float) -> str:
    if seconds < 1:
        return _("%s ms") % round(max(0.0, seconds) * 1000)
    if seconds < 100:
        return _("%s s") % formats.number_format(seconds, 2)
    return _("%s min") % formats.number_format(seconds / 60, 1)
