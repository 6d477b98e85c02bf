"""Resolve command-line values to objects, raising Exit if they are invalid or not found."""

import argparse
import contextlib
import difflib
import getpass
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any, cast

from django.contrib.auth import get_user_model
from django.db import DatabaseError
from django.db.models import OuterRef
from django.utils.translation import gettext as _
lazy from django.contrib.auth.models import AbstractBaseUser

from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import database_now
from distcron_app.errors import StaleVersion
from distcron_app.jobs.workloads import SCHEDULES, TASKS
from distcron_app.management.cli.arguments import object_id
from distcron_app.management.cli.exits import NOT_FOUND, USAGE, Exit, usage_errors
from distcron_app.management.cli.output import times
from distcron_app.management.cli.output.times import parse_since
from distcron_app.models import Node, Run, Schedule, ScheduleQuerySet
from distcron_app.operations.actor import Actor, identify
from distcron_app.operations.permissions import require
from distcron_app.platforms import user_id
from distcron_app.queries.json_schema import iso
from distcron_app.queries.scheduling.schedules import SHARED_FILTERS, schedules_matching
lazy from distcron_app.operations.actions import Action

SCHEDULE_FILTERS = ("state", "job", "exact_job", "queue", *SHARED_FILTERS)
_MAX_SUGGESTIONS = 3


def find_schedule(key: str) -> Schedule:
    return find_schedules([key])[0]


def find_schedules(keys: Sequence[str]) -> list[Schedule]:
    """Return schedules in the order of ``keys``. Raise Exit if any is missing.

    A task is also found by its dotted path.
    """
    by_key = {
        schedule.key: schedule
        for schedule in Schedule.objects.select_related("calendar").filter(key__in=keys)
    }
    if paths := set(keys).difference(by_key):
        by_key |= {task.name: task for task in Schedule.objects.of(TASKS).filter(name__in=paths)}
    for key in keys:
        if key not in by_key:
            raise Exit(NOT_FOUND, _not_found_text(key))
    return list(dict.fromkeys(by_key[key] for key in keys))


def run_argument(text: str) -> int:
    """Parse a run ID for argparse. Given a schedule's key, the error names its latest run."""
    try:
        return object_id(text)
    except argparse.ArgumentTypeError as error:
        latest = None
        # A failed lookup must not hide the usage error.
        with contextlib.suppress(DatabaseError, Exit, ValueError):
            newest = Run.objects.begun_or_due().of_schedule(OuterRef("pk")).newest()
            named = Schedule.objects.filter(pk=find_schedule(text).pk)
            latest = named.values_list(newest, flat=True).first()
        if latest is None:
            raise
        hint = _("The latest run of that schedule is %d.") % latest
        raise argparse.ArgumentTypeError(f"{error}. {hint}") from None


def find_run(run_id: int) -> Run:
    run = Run.objects.select_related("schedule").filter(pk=run_id).first()
    if run is None:
        raise Exit(NOT_FOUND, _("run %d: not found, or its history was pruned.") % run_id)
    return run


def find_schedules_and_runs(values: Sequence[str]) -> tuple[list[Schedule], list[Run]]:
    """Resolve a mix of schedule keys and run IDs.

    A number is a run ID unless a schedule has that key; ``#7`` is always a run.
    """
    numbers = [value for value in values if value.removeprefix("#").isdecimal()]
    keys = set(Schedule.objects.filter(key__in=numbers).values_list("key", flat=True))
    runs = [value for value in numbers if value not in keys]
    schedules = find_schedules([value for value in values if value not in runs])
    return schedules, [find_run(int(value.removeprefix("#")[:18])) for value in runs]


def since_option(text: str | None, zone_name: str, flag: str = "--since") -> datetime | None:
    """Parse a past time such as ``--since``, returning None if it was not given."""
    if text is None:
        return None
    with usage_errors(f"{flag}:"):
        return parse_since(text, zone_name, database_now())


def filter_schedules(
    options: dict[str, Any], among: ScheduleQuerySet | None = None
) -> ScheduleQuerySet:
    """Return the schedules that match the filter flags, ordered by key."""
    filters: dict[str, Any] = {name: options[name] or "" for name in SCHEDULE_FILTERS}
    return schedules_matching(among, **filters).select_related("calendar").order_by("key")


def actor_kwargs(
    user: AbstractBaseUser | None, options: dict[str, Any] | None = None
) -> dict[str, Any]:
    """Return the audit keyword arguments of an operation, with the ``--reason`` of ``options``."""
    reason = {"reason": options["reason"]} if options else {}
    return {"actor": actor_name(user), "user": user, "via": "cli", **reason}


def actor_name(user: AbstractBaseUser | None = None) -> str:
    """Return the user's name, or ``cli:`` and the operating system user."""
    if user is not None:
        return user.get_username()
    try:
        return f"cli:{getpass.getuser()}"
    except ImportError, KeyError, OSError:  # a container's user may have no name
        return f"cli:{user_id()}"


def authorize(
    options: dict[str, Any], action: Action[..., Any], target: Any = None, **action_options: Any
) -> AbstractBaseUser | None:
    """Check that ``--reason`` and ``--user`` satisfy the action, and return the user.

    The action's ``perform()`` repeats these checks, but a dry run or a prompt can come before it.
    """
    if action.requires_reason and not options["reason"]:
        raise Exit(USAGE, _("--reason is required and must not be empty."))
    user = permitted_user(options["user"])
    action.check(user, target, **action_options)
    return user


def permitted_actor(options: dict[str, Any], *permissions: str) -> Actor:
    """Return the actor for a schedule change, after checking the permissions of ``--user``."""
    return identify(**actor_kwargs(permitted_user(options["user"], *permissions), options))


def permitted_user(username: str | None, *permissions: str) -> AbstractBaseUser | None:
    """Return the ``--user`` account, or None if none was given.

    Fail if the user is unknown or lacks a permission. Nothing is checked without ``--user``,
    because shell access already implies database access.
    """
    if username is None:
        return None
    user_model: Any = get_user_model()
    if not hasattr(user_model, "has_perm"):
        message = _("The user model %s has no has_perm(), so it cannot act or own a token.")
        raise Exit(USAGE, message % user_model._meta.label)
    users = user_model._default_manager
    try:
        if hasattr(users, "get_by_natural_key"):
            user = users.get_by_natural_key(username)
        else:
            user = users.get(**{user_model.USERNAME_FIELD: username})
    except user_model.DoesNotExist:
        raise Exit(NOT_FOUND, _("user %r: not found.") % username) from None
    require(user, permissions)
    return cast("AbstractBaseUser", user)


def until_option(text: str, zone_name: str) -> datetime:
    """Parse ``--until``, which must be in the future."""
    now = database_now()
    with usage_errors("--until:"):
        until = times.parse_until(text, zone_name, now)
    if until <= now:
        message = _("--until: %s is in the past. Enter a time in the future.")
        raise Exit(USAGE, message % iso(until))
    return until


def _not_found_text(key: str) -> str:
    if ("." in key or key.startswith("task-")) and Schedule.objects.of(TASKS).exists():
        return _("task %r: not found. See: python manage.py schedulerctl list --tasks") % key
    keys = list(Schedule.objects.of(SCHEDULES).order_by("key").values_list("key", flat=True))
    suggestions = difflib.get_close_matches(key, keys, n=_MAX_SUGGESTIONS, cutoff=0.5)
    suggestions = (
        suggestions or [known for known in keys if key and key in known][:_MAX_SUGGESTIONS]
    )
    if suggestions:
        message = _("schedule %(key)r: not found. Did you mean %(nearest)s?")
        return message % {"key": key, "nearest": ", ".join(suggestions)}
    if keys:
        return _("schedule %r: not found. See: python manage.py schedulerctl list") % key
    return _("schedule %r: not found; there are no schedules yet.") % key


def find_node(query: str) -> Node:
    """Find a node by name or ID prefix. Raise Exit unless exactly one matches."""
    matches = find_nodes(query)
    if len(matches) > 1:
        message = _("node %(node)r: ambiguous. Use one of these IDs: %(ids)s")
        ids = ", ".join(str(node.pk) for node in matches)
        raise Exit(USAGE, message % {"node": query, "ids": ids})
    return matches[0]


def find_nodes(query: str) -> list[Node]:
    """Return the nodes that match a name or ID prefix. Raise Exit if none does.

    Retired nodes are returned only if no other node matches.
    """
    members = list(Node.objects.scheduling().registered().order_by("name"))
    # If no registered node matches, try the nodes with a valid lease. This finds a sleeping node
    # that a newly started node has marked as dead, but whose process may still be running on its
    # own host.
    matches = _matching(members, query) or _matching(Node.objects.scheduling().leased(), query)
    if matches:
        return [node for node in matches if not node.retired_at] or matches
    names = sorted({node.name for node in members})
    suggestions = difflib.get_close_matches(query, names, n=3, cutoff=0.5)
    if suggestions:
        message = _("node %(node)r: not found. Did you mean %(nearest)s?")
        raise Exit(NOT_FOUND, message % {"node": query, "nearest": ", ".join(suggestions)})
    raise Exit(NOT_FOUND, _("node %r: not found. See: python manage.py schedulerctl nodes") % query)


def _matching(nodes: Iterable[Node], query: str) -> list[Node]:
    named = [node for node in nodes if node.name == query]
    return named or [node for node in nodes if query and str(node.pk).startswith(query.lower())]


def require_unchanged(schedules: Sequence[Schedule]) -> None:
    """Raise StaleVersion if a schedule was edited while a prompt waited."""
    stored = Schedule.objects.filter(pk__in=inline_ids([each.pk for each in schedules]))
    versions = dict(stored.values_list("pk", "version"))
    for each in schedules:
        if versions.get(each.pk, each.version) != each.version:
            raise StaleVersion(each.key, each.version)
