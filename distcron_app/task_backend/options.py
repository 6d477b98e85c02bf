"""Read a task's options, and the ``OPTIONS`` of distcron's backends in ``TASKS``."""

import dataclasses
import difflib
import functools
from collections.abc import Collection, Mapping
from typing import Any

from django.conf import settings
from django.utils.module_loading import import_string
from django.utils.translation import gettext as _

from distcron_app.conf import clean_queues
from distcron_app.errors import ConfigurationError
from distcron_app.jobs.definitions import ScheduleOptions, option_values
from distcron_app.jobs.option_names import suggest_option

_OPTIONS = ("MODULES", "POLICIES")
# The options of a task. All but ``unique`` are schedule options. The other schedule options concern
# scheduled times, would drop calls, assume that runs end in order, or are chosen by each call.
POLICY_OPTIONS = (
    *("max_attempts", "backoff", "backoff_delays", "backoff_longest_seconds", "backoff_jitter"),
    *("retry_on", "give_up_on", "retry_on_timeout", "delivery", "max_recoveries"),
    *("run_timeout_seconds", "total_timeout_seconds", "kill_grace_seconds"),
    *("unique", "max_active", "concurrency_key", "lock_level", "isolation", "memory_limit_mb"),
    *("keep_days", "keep_succeeded", "keep_failed"),
    *("notify", "notify_on", "alert_after", "fail_on_logged_error"),
    *("notes", "owner", "tags", "runbook_url"),
)


@dataclasses.dataclass(slots=True, kw_only=True)
class Options:
    """The usable part of one backend's ``OPTIONS``, and a message for each mistake in the rest."""

    modules: list[str] = dataclasses.field(default_factory=list)
    # Schedule options by pattern. A later pattern overrides an earlier one.
    policies: dict[str, dict[str, Any]] = dataclasses.field(default_factory=dict)
    problems: list[str] = dataclasses.field(default_factory=list)


def read_options() -> dict[str, Options]:
    """Return the options of each backend that is distcron's, by alias."""
    backends = settings.TASKS
    return {
        alias: _parse(entry.get("OPTIONS", {}))
        for alias, entry in backends.items()
        if _is_own_backend(entry.get("BACKEND", ""))
    }


def read_policy(given: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Return the usable options of a decorator or a pattern, and a message for each other one.

    The values of schedule options are validated later, with the task's schedule.
    """
    policy: dict[str, Any] = {}
    problems = []
    for name, value in given.items():
        if name not in POLICY_OPTIONS:
            problems.append(_unknown_policy_option(str(name)))
        elif name == "unique" and not isinstance(value, bool):
            problems.append(_("unique: got %r. Use True or False.") % (value,))
        else:
            try:
                policy |= option_values({name: value})
            except TypeError:
                message = _("%(name)s: got %(value)r. Use exception classes or their dotted paths.")
                problems.append(message % {"name": name, "value": value})
    return policy, problems


@functools.lru_cache(maxsize=256)
def queue_problem(name: str) -> str:
    """Return why no node could serve a queue of this name, or ""."""
    try:
        clean_queues([str(name)])
    except ConfigurationError as error:
        return f"{error.problem} {error.fix}"
    return ""


def _is_own_backend(path: str) -> bool:
    try:
        return issubclass(import_string(path), import_string("distcron_app.task_backend.Backend"))
    except ImportError, TypeError:
        return False  # Django reports this when the backend is used.


def _parse(given: object) -> Options:
    options = Options()
    if not isinstance(given, Mapping):
        options.problems.append(_("got %r. Use a dictionary.") % (given,))
        return options
    options.problems += [_unknown_option(name) for name in given if name not in _OPTIONS]
    modules, policies = given.get("MODULES", ()), given.get("POLICIES", {})
    if _is_list_of_text(modules):
        options.modules = list(modules)
    else:
        options.problems.append(_("MODULES: got %r. Use a list of dotted paths.") % (modules,))
    if isinstance(policies, Mapping):
        for pattern, policy in policies.items():
            _add_policy(options, pattern, policy)
    else:
        options.problems.append(_malformed_policy(policies))
    return options


def _is_list_of_text(value: object) -> bool:
    is_list = isinstance(value, Collection) and not isinstance(value, str | Mapping)
    return is_list and all(isinstance(item, str) for item in value)  # type: ignore[attr-defined]


def _add_policy(options: Options, pattern: object, policy: object) -> None:
    if not (isinstance(pattern, str) and isinstance(policy, Mapping)):
        options.problems.append(_malformed_policy({pattern: policy}))
        return
    options.policies[pattern], problems = read_policy(policy)
    options.problems += [f"POLICIES[{pattern!r}]: {problem}" for problem in problems]


def _malformed_policy(given: object) -> str:
    message = _("POLICIES: got %(value)r. Map patterns to options, as in %(example)s.")
    return message % {"value": given, "example": {"shop.tasks.*": {"max_attempts": 3}}}


def _unknown_option(name: object) -> str:
    nearest = difflib.get_close_matches(str(name).upper(), _OPTIONS, n=1)
    return _unknown(name, nearest[0] if nearest else None, _OPTIONS)


def _unknown_policy_option(name: str) -> str:
    if name == "queue":
        return _("'queue' is not an option. Pass 'queue_name' to @task or using().")
    if name in ("queue_name", "priority"):
        return _("%r is chosen by @task or using(). Remove it here.") % name
    if name == "overlap":
        return _("'overlap' does not apply to tasks. To limit them, use 'max_active'.")
    if name in ScheduleOptions.__annotations__:
        return _("%r does not apply to tasks. Remove it.") % name
    return _unknown(name, suggest_option(name, POLICY_OPTIONS), POLICY_OPTIONS)


def _unknown(name: object, nearest: str | None, allowed: Collection[str]) -> str:
    if nearest in allowed:
        return _("%(name)r is not an option. Did you mean %(nearest)r?") % {
            "name": name,
            "nearest": nearest,
        }
    message = _("%(name)r is not an option. Allowed: %(allowed)s.")
    return message % {"name": name, "allowed": ", ".join(allowed)}
