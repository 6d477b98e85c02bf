"""Force the release of a lock."""

import dataclasses
from collections.abc import Sequence
from typing import Any, Unpack

from django.db import IntegrityError
from django.utils.translation import gettext as _

from distcron_app import lifecycle
from distcron_app.conf import STANDARD
from distcron_app.database.connection import atomic
from distcron_app.errors import LockUnavailable, RunMovedOn
from distcron_app.lifecycle.repairs.recovery import Released
from distcron_app.locks import wakeup
from distcron_app.locks.base import is_scope_lock, schedule_id_of, scope_lock_name
from distcron_app.locks.levels import get_level
from distcron_app.models import Run, Schedule
from distcron_app.operations.actor import Actor, Request, audit_key, identify, previous_result


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LockRelease:
    """The result of a forced release.

    If the backend was unavailable, ``was_held`` is None, ``problem`` has the error, and the lock
    expires with its TTL. ``fencing_token`` is None unless the lock belongs to a schedule.
    """

    name: str
    was_held: bool | None = None
    problem: str = ""
    fencing_token: int | None = None
    requeued: tuple[int, ...] = ()
    lost: tuple[int, ...] = ()

    def in_words(self) -> str:
        """Return a message for the user."""
        parts = [self._lock_message()]
        parts += [_("Run %d is queued again.") % run for run in self.requeued]
        parts += [_("Run %d is marked as lost.") % run for run in self.lost]
        if self.fencing_token is not None:
            parts.append(_("The fencing token is %d.") % self.fencing_token)
        return " ".join(parts)

    def _lock_message(self) -> str:
        if self.problem:
            text = _("The lock backend is unavailable, so the lock will expire with its TTL: %s.")
            return text % self.problem
        if self.was_held is None:
            return _("The lock was already released.")
        return _("The lock is released.") if self.was_held else _("The lock was no longer held.")


def release_lock(
    name: str, *, level: str = STANDARD, run: Run | None = None, **by: Unpack[Request]
) -> LockRelease:
    """Release a lock by its full name, regardless of its holder.

    For a schedule's lock, the schedule's own level overrides ``level``. The active runs of the
    schedule or concurrency key first get a higher fencing token, so that their node can neither
    start nor finish them. The node notices on the wake-up message or its next sweep.

    Blocks for one call to the backend. Raise ValueError without a reason, and ConfigurationError
    for an unknown level. ``run`` is the holder that the user has confirmed; raise RunMovedOn if
    that attempt has ended.
    """
    author = identify(**by, requires_reason=True)
    key = author.key("release_lock:" + name)
    if earlier := previous_result(key, _release_from_audit):
        return earlier
    scope = _concurrency_key(name)
    schedule = Schedule.objects.filter(pk=schedule_id_of(name) or 0).first()
    backend = get_level(level if schedule is None else schedule.lock_level).backend
    try:
        with atomic():
            if run is not None:
                _keep_active(run)
            if scope:
                released = lifecycle.release_scope(scope)
            else:
                released = [(schedule, lifecycle.release(schedule.pk))] if schedule else []
            result = _record_release(name, released, author, key)
    except IntegrityError, RunMovedOn:
        # A concurrent request with the same idempotency key may have committed first. If so, return
        # its result.
        if earlier := previous_result(key, _release_from_audit):
            return earlier
        raise
    try:
        result = dataclasses.replace(result, was_held=backend.force_release(name))
    except LockUnavailable as error:
        result = dataclasses.replace(result, problem=error.cause)
    backend.disconnect_if_idle()
    wakeup.wake_nodes()
    return result


def earlier_release(name: str, idempotency_key: str) -> LockRelease | None:
    """Return the result of an earlier release with this idempotency key, or None."""
    return previous_result(
        audit_key("release_lock:" + name, 0, idempotency_key), _release_from_audit
    )


def _keep_active(run: Run) -> None:
    """Lock the run's row, so that it cannot finish and pass its lock to the next run."""
    same = Run.objects.filter(pk=run.pk, fencing_token=run.fencing_token)
    if not same.filter(state__in=Run.ACTIVE_STATES).select_for_update().values_list("pk"):
        raise RunMovedOn(run.pk, _("it no longer holds the lock, so nothing was released."))


def _concurrency_key(name: str) -> str:
    """Return the concurrency key of the active runs under the lock ``name``, else ""."""
    if not is_scope_lock(name):
        return ""
    active = Run.objects.filter(state__in=Run.ACTIVE_STATES).exclude(concurrency_key="")
    keys = set(active.values_list("concurrency_key", flat=True))
    return next((key for key in keys if scope_lock_name(key) == name), "")


def _record_release(
    name: str, released: Sequence[tuple[Schedule, Released]], author: Actor, key: str | None
) -> LockRelease:
    after = {
        "lock": name,
        "fencing_token": max((each.fencing_token for _schedule, each in released), default=None),
        "requeued": [run for _schedule, each in released for run in each.runs.requeued],
        "lost": [run for _schedule, each in released for run in each.runs.lost],
    }
    # Write one audit entry per schedule, because the run page looks up the release by schedule.
    targets: list[Schedule | str] = [schedule for schedule, _each in released]
    for number, target in enumerate(targets or [name]):
        author.record("release_lock", target, after=after, idempotency_key=None if number else key)
    return _release_from_audit(after)


def _release_from_audit(after: dict[str, Any]) -> LockRelease:
    return LockRelease(
        name=after["lock"],
        fencing_token=after["fencing_token"],
        requeued=tuple(after["requeued"]),
        lost=tuple(after["lost"]),
    )
