"""End a job that has ignored its cancellation."""

from __future__ import annotations

from typing import TYPE_CHECKING

from django.utils.translation import gettext as _

from distcron_app.database.instants import database_now
from distcron_app.errors import RunMovedOn
from distcron_app.lifecycle import audit
from distcron_app.lifecycle.attempts.execution import is_forced
from distcron_app.lifecycle.cancel import request_forced_stop
from distcron_app.models import Run
from distcron_app.operations.actor import Actor, audit_key, idempotent, require_reason
from distcron_app.operations.runs import Cancellation
from distcron_app.queries.run_explanations.stopping import forced_stop_refusal

if TYPE_CHECKING:
    from django.contrib.auth.models import AbstractBaseUser


def force_stop(
    run: Run,
    *,
    reason: str,
    actor: str,
    user: AbstractBaseUser | None = None,
    via: audit.Via,
    skips_grace: bool = False,
    idempotency_key: str | None = None,
) -> Cancellation:
    """Have the worker of a cancelled run killed, once the worker's other runs have ended.

    Raise ValueError without a reason. Raise RunMovedOn unless the job has outlasted the grace
    period of its cancellation, in a process that its node can kill. With ``skips_grace``, the grace
    period need not have ended. Repeating the call changes nothing.
    """
    require_reason(reason)
    author = Actor(actor, user, via, reason)
    key = audit_key("force_stop", run.pk, idempotency_key)
    result = Cancellation(run_id=run.pk, outcome="forced")

    def force() -> Cancellation:
        rows = Run.objects.filter(pk=run.pk)
        # Lock the run in a separate query, because a locking join would also lock the schedule and
        # the node.
        if not rows.select_for_update().values_list("pk"):
            raise RunMovedOn(run.pk, _("pruned"))
        current = rows.select_related("schedule", "node").get()
        if refusal := forced_stop_refusal(current, database_now(), skips_grace=skips_grace):
            raise RunMovedOn(run.pk, refusal)
        if not is_forced(current):
            request_forced_stop(current)
            author.record("force_stop", current, after={"run": run.pk}, idempotency_key=key)
        return result

    return idempotent(key, lambda _after: result, force)
