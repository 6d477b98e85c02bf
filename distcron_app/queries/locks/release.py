"""Describe the effects of force-releasing a lock, for the confirmation step."""

from collections.abc import Iterator

from django.utils.translation import gettext as _

from distcron_app.lifecycle import can_recover
from distcron_app.models import Run
from distcron_app.queries.locks.types import HeldLock


def holder_of(lock: HeldLock) -> str:
    """Return a text that changes whenever another process, run or attempt takes the lock."""
    return f"{lock.owner_prefix} {lock.run and (lock.run.pk, lock.run.fencing_token)}"


def release_effects(lock: HeldLock) -> Iterator[str]:
    """Yield how force-releasing ``lock`` now affects its holder, run, token and session."""
    if lock.schedule is not None:
        token = lock.schedule.fencing_token + 1
        yield _holder_text(lock, token)
        if run := lock.run:
            yield _run_text(run)
        yield _("The fencing token becomes %d.") % token
    elif lock.info is not None and lock.info.ttl_ms is None:
        yield _("The lock will be available immediately.")
    else:
        yield _(
            "The holder will notice at its next renewal, within a third of the TTL. Until then, "
            "two processes may hold the lock."
        )
    if lock.run and lock.job_schedule:
        text = _("Run %d holds this lock, and fails if its job checks the lock afterwards.")
        yield text % lock.run.pk
    if lock.in_session:
        yield _(
            "The holder's database session will be terminated, which releases its other session "
            "locks too. It retakes only those of lock() and locked at the default level."
        )


def _holder_text(lock: HeldLock, token: int) -> str:
    params = {"node": lock.node.name if lock.node else "", "token": token}
    if lock.run is None:
        return _("No active run holds this lock.")
    if lock.holder_is_alive:
        message = _(
            "Node %(node)s is alive and will lose the lock. Its job will be asked to stop, and "
            "updates with a fencing token below %(token)d will be rejected."
        )
        return message % params
    if lock.node is not None:
        return _("Node %(node)s is dead.") % params
    return _("It is unknown whether the holder is alive.")


def _run_text(run: Run) -> str:
    if can_recover(run, run.schedule.max_recoveries if run.schedule else 0):
        return _("Run %d will be queued again.") % run.pk
    return _("Run %d will be marked as lost and will not be restarted.") % run.pk
