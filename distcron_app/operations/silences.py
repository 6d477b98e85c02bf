"""Silence an error of one schedule, or of all schedules of a job."""

from datetime import datetime
from typing import Any, Unpack

from django.db.models import Q

from distcron_app.conf import get_config
from distcron_app.database.instants import DatabaseNow
from distcron_app.lifecycle import audit
from distcron_app.models import (
    FailureKey,
    FailureSilence,
    JobSilence,
    Notification,
    NotificationLook,
    Schedule,
)
from distcron_app.models.job_targets import job_label
from distcron_app.models.relations import unprotected
from distcron_app.operations.actor import (
    Request,
    check_until,
    idempotent,
    identify,
)


def silence_failure(
    schedule: Schedule, fingerprint: str, *, until: datetime, **by: Unpack[Request]
) -> None:
    """Silence the schedule's failures with this fingerprint until an aware time.

    This replaces an existing silence. Raise ValueError without a reason or if ``until`` is in the
    past.
    """
    author = identify(**by, requires_reason=True)
    check_until(until)
    key = author.key("silence", schedule.pk)

    def begin() -> bool:
        unprotected(FailureSilence.objects.filter(_obsolete())).delete()
        values = {"until": until, "reason": author.reason, "by": author.name}
        FailureSilence.objects.update_or_create(
            schedule=schedule, fingerprint=fingerprint, defaults=values
        )
        after = {"failure": fingerprint, "until": audit.json_value(until)}
        author.record("silence", schedule, after=after, idempotency_key=key)
        return True

    idempotent(key, lambda _after: True, begin)


def end_silence(schedule: Schedule, fingerprint: str, **by: Unpack[Request]) -> bool:
    """End a silence early. Return False if there was none."""
    author = identify(**by)
    key = author.key("end_silence", schedule.pk)

    def end() -> bool:
        silences = FailureSilence.objects.filter(schedule=schedule, fingerprint=fingerprint)
        count, _by_model = silences.filter(until__gt=DatabaseNow()).delete()
        if count:
            author.record(
                "end_silence", schedule, after={"failure": fingerprint}, idempotency_key=key
            )
        return count > 0

    return idempotent(key, lambda _after: True, end)


def silence_job_error(error: FailureKey, *, until: datetime, **by: Unpack[Request]) -> None:
    """Like ``silence_failure()``, for every schedule of the job, including later ones."""
    author = identify(**by, requires_reason=True)
    check_until(until)
    key = author.key(f"silence:{error}")

    def begin() -> bool:
        unprotected(JobSilence.objects.filter(_obsolete())).delete()
        values = {"until": until, "reason": author.reason, "by": author.name}
        silence, _is_new = JobSilence.objects.update_or_create(**error._asdict(), defaults=values)
        _drop_unsent_alerts(error)
        after = _audit_details(error) | {"until": audit.json_value(until)}
        author.record("silence", silence, after=after, idempotency_key=key)
        return True

    idempotent(key, lambda _after: True, begin)


def end_job_silence(error: FailureKey, **by: Unpack[Request]) -> bool:
    """End a job's silence early. Return False if there was none.

    Silences of single schedules continue.
    """
    author = identify(**by)
    key = author.key(f"end_silence:{error}")

    def end() -> bool:
        silences = JobSilence.objects.filter(**error._asdict(), until__gt=DatabaseNow())
        silence = silences.first()
        if silence is None or not silences.delete()[0]:
            return False
        author.record("end_silence", silence, after=_audit_details(error), idempotency_key=key)
        return True

    return idempotent(key, lambda _after: True, end)


def _obsolete() -> Q:
    """Return the condition for expired silences that can be deleted.

    An expired silence is kept until the alert scan has passed its end, because it still applies to
    the failures before that. If the same error is silenced again in the meantime, the kept row is
    extended and keeps its start.
    """
    expired, since = Q(until__lte=DatabaseNow()), NotificationLook.objects.unscanned_since()
    return expired if since is None else expired & Q(until__lt=since)


def _drop_unsent_alerts(error: FailureKey) -> None:
    """Delete the unsent emails and chat alerts about a job's error that is being silenced.

    During an outage, they may have been held back for up to an hour.
    """
    programs = [name for name, each in get_config().channels.items() if each.is_for_programs]
    alerts = (
        Notification.objects.here()
        .waiting()
        .filter(
            tries=0,
            event__in=Notification.FAILURE_EVENTS,
            job_label=job_label(error.job, error.target),
            cause=error.fingerprint,
        )
    )
    unprotected(alerts.exclude(recipient__in=programs)).delete()


def _audit_details(error: FailureKey) -> dict[str, Any]:
    return {"job": error.job, "target": error.target, "failure": error.fingerprint}
