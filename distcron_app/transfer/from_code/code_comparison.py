"""Compare a definition in code with its stored schedule. Nothing is written."""

from __future__ import annotations

import difflib
from collections.abc import Collection
from typing import Literal

from django.utils.translation import gettext as _

from distcron_app.database.exact_json import same_value
from distcron_app.errors import InvalidArguments
from distcron_app.jobs.defined import defined_keys
from distcron_app.jobs.definitions import default_key
from distcron_app.jobs.secrets.restoring import ExposedSecret
from distcron_app.models import DEFINED_FIELDS, Schedule
from distcron_app.models.code_changes import changed_fields
from distcron_app.operations.link_plans import LinkPlan
from distcron_app.operations.saving import keep_arguments
from distcron_app.text.formatting import field_error
from distcron_app.transfer.from_code.code_schedules import CodeSchedule

SyncOutcome = Literal[
    "created", "changed", "adopted", "returned", "left", "unchanged", "refused", "unusable"
]


def compare(
    definition: CodeSchedule, stored: Schedule | None, adopt: Collection[str] = ()
) -> tuple[SyncOutcome, tuple[str, ...]]:
    """Return what a sync would do with the definition, and the fields that changed in code."""
    if definition.row is None:
        return "unusable", ()
    if stored is None:
        return "created", ()
    changed = changed_fields(stored, definition.row, DEFINED_FIELDS)
    if not stored.defined_in:
        return ("adopted", changed) if definition.key in adopt else ("refused", ())
    if _exposure(definition, stored):
        return "refused", ()
    if stored.left_code_at is not None:
        return "returned", changed
    # The stored schedule is marked invalid, but its definition is valid. Treat it as changed, so
    # that the sync writes it again and thereby repairs it.
    is_broken = stored.state == Schedule.State.INVALID and not _override_error(definition, stored)
    return ("changed" if changed or is_broken else "unchanged"), changed


def is_applied(outcome: SyncOutcome) -> bool:
    """Return whether the schedule follows its definition after a sync with this outcome."""
    return outcome not in ("refused", "unusable")


def sync_errors(
    definition: CodeSchedule, stored: Schedule | None, outcome: SyncOutcome
) -> tuple[str, ...]:
    """Return the errors that prevent the definition from taking effect."""
    if outcome == "refused":
        return (_exposure(definition, stored) or _key_conflict_message(definition.key),)
    if error := _override_error(definition, stored):
        return (error,)
    return tuple(field_error(Schedule, field, problem) for field, problem in definition.problems)


def overridden_fields(definition: CodeSchedule, stored: Schedule | None) -> tuple[str, ...]:
    """Return the fields that keep a user's value instead of the one in code."""
    overrides = (stored and stored.overridden) or {}
    return tuple(
        name
        for name in overrides
        if not same_value(getattr(stored, name), getattr(definition.row, name, None))
    )


def _override_error(definition: CodeSchedule, stored: Schedule | None) -> str:
    """Return an error if the job no longer accepts the overridden arguments, or ""."""
    if "arguments" not in overridden_fields(definition, stored):
        return ""
    assert stored is not None  # noqa: S101 - else nothing is overridden
    try:
        definition.job.check(stored.arguments)
    except InvalidArguments as error:
        message = _("the job does not accept the overridden values: %s Edit the schedule.")
        return f"arguments: {message % error}"
    return ""


def _exposure(definition: CodeSchedule, stored: Schedule | None) -> str:
    """Return an error if the new job would unmask a secret in the overridden arguments, or ""."""
    if stored is None or "arguments" not in overridden_fields(definition, stored):
        return ""
    try:
        keep_arguments(stored, definition.job.name)
    except ExposedSecret:
        message = _(
            "the new job would show a secret in the overridden values. Declare it as secret, or "
            "reset the arguments in the admin."
        )
        return f"arguments: {message}"
    return ""


def _key_conflict_message(key: str) -> str:
    message = _(
        "a user-created schedule already has this key. Change the key in code, or adopt "
        "the schedule: python manage.py schedulerctl sync --adopt %s"
    )
    return message % key


def after_problems(plan: LinkPlan) -> dict[str, str]:
    """Return a message for each schedule whose ``after()`` has no effect, by its key."""
    problems, keys = {}, defined_keys()
    for link in plan.from_code:
        refusal, parent = plan.left_out.get(link), plan.schedules.get(link.parent)
        if refusal and refusal.reason == "cycle":
            problems[link.follower] = _(
                "after: the link would create a cycle, because the parent already runs after this "
                "schedule. Remove that link in the admin."
            )
            continue
        if refusal and refusal.reason == "task":
            problems[link.follower] = f"after: {refusal}"
            continue
        if refusal:
            message = _(
                "after: no schedule has the key %r, so this one runs only manually. Create that "
                "schedule, or correct the key."
            )
        elif parent and parent.waits_for_code and link.parent not in keys:
            message = _(
                "after: the schedule %r was removed from the code, so this one runs only manually. "
                "Restore that schedule, or correct the key."
            )
        else:
            continue
        nearest = difflib.get_close_matches(default_key(link.parent), keys - {link.follower}, n=1)
        hints = (_("Did you mean %r?") % key for key in nearest)
        problems[link.follower] = " ".join([message % link.parent, *hints])
    return problems
