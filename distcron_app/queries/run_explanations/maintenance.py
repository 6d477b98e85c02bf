"""Find and describe the period of maintenance mode that delays a run, or made it miss its time."""

import dataclasses
from datetime import datetime, timedelta

from django.db.models import Q
from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.models import AuditEntry, Maintenance, Run
from distcron_app.queries.run_explanations.output import escape_control_characters

_VERBS = (AuditEntry.Verb.MAINTENANCE_ON, AuditEntry.Verb.MAINTENANCE_OFF)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class MaintenancePeriod:
    """A period of maintenance mode. ``by`` and ``reason`` are empty if they are hidden."""

    since: datetime | None
    until: datetime | None
    by: str
    reason: str

    def describe(self, sentence: str) -> str:
        """Return ``sentence``, followed by who began the period and why."""
        if not (self.by or self.reason):
            return sentence
        params = {
            "who": escape_control_characters(self.by) or _("an unknown user"),
            "why": escape_control_characters(self.reason),
        }
        return f"{sentence} " + _("Turned on by %(who)s: “%(why)s”.") % params


def current_period(mode: Maintenance | None) -> MaintenancePeriod | None:
    """Return the current maintenance period, or None if maintenance mode is off.

    The user and reason are always included, because every page already shows them.
    """
    if mode is None:
        return None
    return MaintenancePeriod(since=mode.at, until=mode.until, by=mode.by, reason=mode.reason)


def maintenance_behind(
    run: Run, mode: Maintenance | None, *, with_audit: bool, at: datetime | None = None
) -> MaintenancePeriod | None:
    """Return the maintenance period that delays a queued run, or caused a run to be missed.

    ``mode`` is the current maintenance mode. For a skipped run that covers several scheduled times,
    ``at`` selects one of them. Without ``with_audit``, a past period has no user or reason. This
    takes two queries for a missed run, and otherwise none.
    """
    if run.state == Run.State.QUEUED:
        return current_period(mode)
    if run.state != Run.State.SKIPPED or run.reason not in Run.MISSED_REASONS:
        return None
    due_at = at or run.due_at
    return _period_within(due_at, _deadline(run, due_at), with_audit=with_audit)


def _deadline(run: Run, due_at: datetime) -> datetime:
    """Return the last moment at which the run could have started."""
    decided_at: datetime = run.finished_at or due_at
    if run.reason == Run.Reason.EXPIRED:
        return decided_at
    own_seconds = run.schedule.misfire_grace_seconds if run.schedule else None
    grace = timedelta(seconds=get_config().allowed_delay_seconds(own_seconds))
    return min(decided_at, due_at + grace)


def _period_within(
    first: datetime, last: datetime, *, with_audit: bool
) -> MaintenancePeriod | None:
    """Return the latest maintenance period in the audit log that overlaps ``first`` to ``last``."""
    entries = AuditEntry.objects.filter(object_type="maintenance", verb__in=_VERBS).order_by("id")
    # The mode stays on after the end of one hold if there is another.
    is_on = Q(verb=AuditEntry.Verb.MAINTENANCE_ON) | Q(after__is_on=True)
    start = entries.filter(is_on, at__lte=max(first, last)).last()
    if start is None:
        return None
    planned = (start.after or {}).get("until")
    ends = [datetime.fromisoformat(planned)] if planned else []
    ends += entries.filter(pk__gt=start.pk).values_list("at", flat=True)[:1]
    if ends and min(ends) <= first:
        return None
    return MaintenancePeriod(
        since=start.at,
        until=min(ends, default=None),
        by=start.actor if with_audit else "",
        reason=start.reason if with_audit else "",
    )
