"""The limits of policy fields, and the rules between them."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from django.utils.translation import gettext_lazy as _

from distcron_app.conf import get_config
from distcron_app.lazy import deferred

if TYPE_CHECKING:
    from distcron_app.locks import levels
    from distcron_app.models.policies import Policies
else:
    levels = deferred("distcron_app.locks.levels")

MAX_BACKOFF_SECONDS = 30 * 86_400
_DOTTED = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)+")
# These fields must not be 0, which would prevent the job from running.
_AT_LEAST_ONE = (
    "max_active",
    "max_attempts",
    "misfire_grace_seconds",
    "catchup_max",
    "catchup_per_minute",
    "start_deadline_seconds",
    "auto_pause_after",
    "auto_pause_minutes",
    "run_timeout_seconds",
    "total_timeout_seconds",
)
# These maximums match those of the project's retention settings with the same names.
_MAX_RETENTION = {"keep_days": 36_500, "keep_succeeded": 10_000_000, "keep_failed": 10_000_000}
# Priorities range from -MAX_PRIORITY to MAX_PRIORITY.
MAX_PRIORITY = 100
_MAX_VALUES = {
    "auto_pause_after": 100,
    "auto_pause_minutes": 525_600,
    "run_timeout_seconds": 31_536_000,
    "total_timeout_seconds": 31_536_000,
}
_MAX_RECOVERIES = 100
_MAX_KILL_GRACE_SECONDS = 3600
# The minimum and maximum memory limit. A process with Django and a few libraries needs about half
# of the minimum.
_MEMORY_MB = (64, 1_048_576)


def policy_errors(policies: Policies) -> dict[str, list[Any]]:
    """Return the validation errors by field."""
    errors = _range_errors(policies) | _limit_errors(policies) | _retry_errors(policies)
    problem = levels.level_problem(policies.lock_level)
    return errors | ({"lock_level": [problem]} if problem else {})


def _range_errors(policies: Policies) -> dict[str, list[Any]]:
    errors: dict[str, list[Any]] = {}
    for name in _AT_LEAST_ONE:
        if getattr(policies, name) == 0:
            errors[name] = [_("Enter at least 1, or leave this blank.")]
    for name, maximum in _MAX_VALUES.items():
        if (getattr(policies, name) or 0) > maximum:
            errors[name] = [_("Enter at most %(most)d, or leave this blank.") % {"most": maximum}]
    if not -MAX_PRIORITY <= policies.priority <= MAX_PRIORITY:
        message = _("Enter a number from %(low)d to %(high)d (got %(priority)d).")
        params = {"priority": policies.priority, "low": -MAX_PRIORITY, "high": MAX_PRIORITY}
        errors["priority"] = [message % params]
    if policies.auto_pause_minutes and not policies.auto_pause_after:
        errors["auto_pause_minutes"] = [
            _("Auto-resume requires auto-pause. Set the number of failures, or leave this blank.")
        ]
    if (policies.max_recoveries or 0) > _MAX_RECOVERIES:
        message = _("Enter at most %(most)d, or 0 to disable recovery.")
        errors["max_recoveries"] = [message % {"most": _MAX_RECOVERIES}]
    for name, maximum in _MAX_RETENTION.items():
        if (getattr(policies, name) or 0) > maximum:
            errors[name] = [_("Enter at most %(most)d, or 0 for no limit.") % {"most": maximum}]
    return errors


def _limit_errors(policies: Policies) -> dict[str, list[Any]]:
    errors: dict[str, list[Any]] = {}
    if not 0 <= policies.kill_grace_seconds <= _MAX_KILL_GRACE_SECONDS:
        message = _("Enter a number from 0 to %(most)d.")
        errors["kill_grace_seconds"] = [message % {"most": _MAX_KILL_GRACE_SECONDS}]
    has_limit = policies.run_timeout_seconds or policies.total_timeout_seconds
    if policies.retry_on_timeout and not has_limit:
        errors["retry_on_timeout"] = [_("No timeout is set. Set one, or turn this option off.")]
    if (
        policies.isolation == policies.Isolation.OWN
        and policies.queue in get_config().celery_queues
    ):
        message = _(
            "Queue %(queue)s runs on Celery, which cannot start a separate process. "
            "Select a shared worker or another queue."
        )
        errors["isolation"] = [message % {"queue": policies.queue}]
    if policies.memory_limit_mb is None:
        return errors
    minimum, maximum = _MEMORY_MB
    if policies.isolation != policies.Isolation.OWN:
        errors["memory_limit_mb"] = [
            _(
                "A memory limit requires a separate process. Change the isolation, or "
                "leave this blank."
            )
        ]
    elif not minimum <= policies.memory_limit_mb <= maximum:
        errors["memory_limit_mb"] = [
            _("Enter a number from %(least)d to %(most)d, or leave this blank.")
            % {"least": minimum, "most": maximum}
        ]
    return errors


def _retry_errors(policies: Policies) -> dict[str, list[Any]]:
    errors: dict[str, list[Any]] = {}
    try:
        delays = policies.delays()
    except ValueError:
        message = _("Enter numbers from 0 to %(most)d, such as 10 or 10, 60, 300.")
        errors["backoff_delays"] = [message % {"most": MAX_BACKOFF_SECONDS}]
    else:
        if len(delays) > 1 and policies.backoff != policies.Backoff.LIST:
            errors["backoff_delays"] = [
                _("Enter one delay, or set the retry backoff to “list of delays”.")
            ]
    for name in ("retry_on", "give_up_on"):
        invalid = [each for each in getattr(policies, name).split() if not _DOTTED.fullmatch(each)]
        if invalid:
            message = _("%(wrong)r is not a dotted path such as builtins.TimeoutError.")
            errors[name] = [message % {"wrong": invalid[0]}]
    return errors
