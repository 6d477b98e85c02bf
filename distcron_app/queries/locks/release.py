"""Describe the effects of force-releasing a lock, for the confirmation step."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from django.utils.translation import gettext as _

from distcron_app.lifecycle import can_recover
from distcron_app.models import Run
from distcron_app.queries.locks.types import HeldLock


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseEffects:
    """Descriptions of how a forced release affects the holder, run and fencing token."""

    holder: str
    run: str = ""
    fencing: str = ""
    session: str = ""

    def __iter__(self) -> Iterator[str]:
        texts = (self.holder, self.run, self.fencing, self.session)
        return iter(text for text in texts if text)


def release_effects(lock: HeldLock) -> ReleaseEffects:
    """Describe the effects of force-releasing ``lock`` now."""
    session = ""
    if lock.in_session:
        session = _(
            "The holder's database session will be terminated, which releases its other session "
            "locks too. It retakes only those of lock() and locked at the default level."
        )
    if lock.schedule is None and lock.info is not None and lock.info.ttl_ms is None:
        return ReleaseEffects(session=session, holder=_("The lock will be available immediately."))
    if lock.schedule is None:
        return ReleaseEffects(
            session=session,
            holder=_(
                "The holder will notice at its next renewal, within a third of the TTL. "
                "Until then, two processes may hold the lock."
            ),
        )
    token = lock.schedule.fencing_token + 1
    return ReleaseEffects(
        holder=_holder_text(lock, token),
        run=_run_text(lock.run),
        fencing=_("The fencing token becomes %d.") % token,
        session=session,
    )


def _holder_text(lock: HeldLock, token: int) -> str:
    params = {"node": lock.node.name if lock.node else "", "token": token}
    if lock.run is None:
        return _("No active run holds this lock.")
    if lock.holder_is_alive:
        return (
            _(
                "Node %(node)s is alive and will lose the lock. Its job will be asked to "
                "stop, and updates with a fencing token below %(token)d will be rejected."
            )
            % params
        )
    if lock.node is not None:
        return _("Node %(node)s is dead.") % params
    return _("It is unknown whether the holder is alive.")


def _run_text(run: Run | None) -> str:
    if run is None:
        return ""
    if can_recover(run, run.schedule.max_recoveries if run.schedule else 0):
        return _("Run %d will be queued again.") % run.pk
    return _("Run %d will be marked as lost and will not be restarted.") % run.pk
