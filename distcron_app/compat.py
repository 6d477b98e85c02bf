"""Backward compatibility: keep the module, member and argument names of earlier releases.

An old import path emits a DeprecationWarning. Old names of members and arguments are silent,
because Django and test runners inspect every attribute of a class.
"""

from __future__ import annotations

import functools
import inspect
import operator
import pkgutil
import sys
import warnings
from collections.abc import Callable
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, TypeVar, cast

_PREFIX = "distcron_app."

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

MOVED_MODULES = {
    "audit": "distcron_app.lifecycle.audit",
    "diagnosis": "distcron_app.checks.doctor",
    "executors": "distcron_app.scheduler.workers",
    "markup": "django.utils.html",
    "memory": "distcron_app.jobs.execution.memory",
    "nodes": "distcron_app.lifecycle.nodes",
    "recipients": "distcron_app.conf.recipients",
    "routes": "distcron_app.conf.routes",
    "sync": "distcron_app.transfer.sync",
    "totals": "distcron_app.lifecycle.history.totals",
    "wakeup": "distcron_app.locks.wakeup",
    "wording": "distcron_app.timetable.text",
}
# An old import path exports every name of its module, except these internal names, which were added
# after the move.
_NOT_ALIASED = {
    "audit": {"wake_host_on_commit"},
    "nodes": {
        "current_environment",
        "find_unsynced",
        "report_unsynced",
        "presume_dead",
        "project_directory",
        "retire",
        "settings_digests",
        "wakeup_pipes",
    },
    "wakeup": {"ANY_CHANGE", "NEW_TASK", "Clock", "math", "redis_connection"},
}

# Maps each old module's old names to the new name, or to "module:name" if the name has also moved
# to another module.
RENAMED = {
    "audit": {
        "deferred": "distcron_app.lazy:deferred",
        "shown": "format_changes",
        "wakeup_pipes": "distcron_app.locks.wakeup_pipes:",
    },
    "conf": {
        "checked_queues": "clean_queues",
        "contradictions": "consistency_errors",
        "is_address": "is_email_address",
        "problems": "setting_errors",
    },
    "diagnosis": {
        "finding_facts": "serialize_finding",
        "gathered": "merge_passed",
        "look_at_deployment": "run_deployment_checks",
    },
    "executors": {"LiveNews": "ProgressReporter", "News": "WorkerEvent", "told": "decode_event"},
    "forms": {
        "AS_IN_CODE": "RESET_PREFIX",
        "COMMAND": "CRONTAB_COMMAND",
        "Panel": "ArgumentsPanel",
        "SET": "SET_BUTTON",
        "panel": "build_panel",
        "place_typed": "first_valid_zone",
        "setting": "button_value",
        "zone_words": "zone_clock_text",
    },
    "lifecycle": {
        "Kept": "PartitionChanges",
        "Limits": "PruneOptions",
        "Stops": "StopRequests",
        "Terms": "ScheduleSnapshot",
        "Ticket": "CeleryMessage",
        "array": "array_literal",
        "failed_in_a_row": "last_consecutive_failure",
        "finish_with_effects": "finish_in_transaction",
        "forget_backfills": "prune_backfills",
        "give_back": "requeue_unstarted",
        "hand_over": "mark_dispatched",
        "handed_over": "dispatched_run",
        "keep_partitions": "maintain_partitions",
        "kept_for_ever": "schedules_kept_forever",
        "note_lease_lost": "record_lease_lost",
        "note_over_limit": "record_timeout_exceeded",
        "one_of": "pk_in",
        "one_of_each_scope": "first_per_scope",
        "partitions_over": "expired_partitions",
        "queue_again": "queue_retry",
        "read_back": "committed_claims",
        "runs_again": "can_recover",
        "settle_backfills": "finish_backfills",
        "settle_strays": "recover_untracked",
        "stops": "stop_requests",
        "tickets_to_resend": "messages_to_resend",
    },
    "locks": {"EffectLock": "TransactionLock"},
    "models": {"PERSON_FIELDS": "EDITABLE_FIELDS"},
    "memory": {"Path": "pathlib:Path", "os": "os:", "subprocess": "subprocess:"},
    "nodes": {
        "ALONE": "SINGLE_SHARD",
        "Place": "Shard",
        "STATE_WORDS": "STATE_LABELS",
        "Vitals": "NodeStats",
        "ask_to_drain": "request_drain",
        "forget": "prune_nodes",
        "leave": "deregister",
        "place": "current_shard",
        "transaction": "django.db:transaction",
    },
    "notifications": {"forget": "prune_notifications", "trial_message": "compose_test_message"},
    "operations": {
        "MAX_SIDE_BY_SIDE": "MAX_CONCURRENT_RUNS",
        "RanAgain": "RetryResult",
        "accept_token": "authenticate_token",
        "missed_instants": "missed_while_paused",
        "run_again": "retry_run",
        "run_all_again": "retry_runs",
    },
    "recipients": {"recipients": "resolve_recipients", "wanted_events": "resolve_events"},
    "routes": {
        "address": "page_url",
        "admin_address": "admin_url",
        "due": "due_range_query",
        "runs_of_days": "daily_runs_urls",
    },
    "sync": {"Author": "SyncActor", "Outcome": "SyncOutcome", "Synced": "SyncResult"},
    "totals": {
        "together": "sum_totals",
        "transaction": "django.db:transaction",
    },
    "transfer": {
        "Brought": "ImportResult",
        "CrontabRead": "ParsedCrontab",
        "OtherScheduler": "SchedulerSource",
        "Wanted": "ImportEntry",
        "bring": "import_schedules",
        "bring_calendars": "import_calendars",
        "document_of": "export_document",
        "edited": "parse_edited",
        "text_to_edit": "editable_text",
    },
    "wakeup": {
        "Listener": "WakeupListener",
        "RedisClusterException": "redis.exceptions:RedisClusterException",
        "announce": "wake_nodes",
    },
    "wording": {"Mark": "TimetableWarning", "mark": "dst_warning", "marks": "timetable_warnings"},
}


def _write_claims(queryset: Any, claimed: Any, batch_size: int) -> None:
    """Store the next run, counters and state of claimed schedules, without counting as an edit.

    This implements the removed method ``ScheduleQuerySet.write_claims()``.
    """
    columns = ["next_run_at", "fencing_token", "runs_planned", "state", "state_reason"]
    queryset._plain().bulk_update(claimed, columns, batch_size)


# Maps each class's old members to the new name, or to a function that implements a method which the
# class no longer has.
RENAMED_MEMBERS: dict[str, dict[str, str | Callable[..., Any]]] = {
    "Config": {"handed_over": "dispatched_queues"},
    "Decision": {
        "is_held_back": "is_jitter_pending",
        "only_beside": "only_if_active",
        "terms": "snapshot",
    },
    "ImportEntry": {"is_whole": "is_replacement"},
    "ImportResult": {"is_here": "is_accepted"},
    "Notification": {"TROUBLES": "FAILURE_EVENTS"},
    "Notifier": {"hasten": "invalidate", "see_to": "poll"},
    "ProgressReporter": {"look": "poll"},
    "Run": {
        "AGAIN_STATES": "RETRYABLE_STATES",
        "CUT_OFF_REASONS": "INTERRUPTION_REASONS",
        "is_handed_over": "is_dispatched",
        "is_held_back": "is_jitter_pending",
    },
    "RunQuerySet": {"in_the_way": "blocking"},
    "Schedule": {"said_by_code": "code_values", "take_from_code": "detach_from_code"},
    "ScheduleForm": {"meant": "normalize_data"},
    "ScheduleQuerySet": {
        "leave_code": "mark_removed_from_code",
        "pause_over": "pause_expired",
        "plan_anew": "replan_active",
        "write_claims": _write_claims,
    },
    "SchedulerSource": {"is_here": "is_present"},
    "TimingForm": {"meant": "normalize_data"},
}


def old_members(cls: type[T]) -> type[T]:
    """Decorate a class so that the old names in ``RENAMED_MEMBERS`` keep working.

    The old name of a field also works as a constructor argument.
    """
    is_tuple = issubclass(cls, tuple)
    fields = getattr(cls, "_fields" if is_tuple else "__dataclass_fields__", ())
    arguments = {}
    for old, new in RENAMED_MEMBERS[cls.__name__].items():
        if callable(new):
            setattr(cls, old, new)
        elif new in fields:
            setattr(cls, old, property(operator.attrgetter(new)))
            arguments[old] = new
        else:
            setattr(cls, old, inspect.getattr_static(cls, new))
    if arguments:
        for method in ("__new__", "_replace") if is_tuple else ("__init__",):
            setattr(cls, method, old_arguments(**arguments)(getattr(cls, method)))
    return cls


def old_arguments(**renamed: str) -> Callable[[F], F]:
    """Let a function accept keyword arguments by their old names, given as ``old="new"``."""

    def decorate(function: F) -> F:
        @functools.wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            # If both names are given, the old one wins, because dataclasses.replace() also passes
            # the current value under the new name.
            for old in kwargs.keys() & renamed:
                kwargs[renamed[old]] = kwargs.pop(old)
            return function(*args, **kwargs)

        return cast(F, call)

    return decorate


def flatten_field(cls: Any, field: str, nested: Any) -> None:
    """Make the fields of a nested named tuple work as arguments and attributes of the outer one."""
    create, names, at = cls.__new__, cls._fields, cls._fields.index(field)
    flat_names = (*names[:at], *nested._fields, *names[at + 1 :])

    @functools.wraps(create)
    def create_flat(kind: type, /, *args: Any, **values: Any) -> Any:
        if field not in values and nested not in map(type, args):
            args, values = (), dict(zip(flat_names, args, strict=False), **values)
            values[field] = nested(**{n: values.pop(n) for n in nested._fields if n in values})
        return create(kind, *args, **values)

    def replace(self: Any, /, **values: Any) -> Any:
        result = self._make(map(values.pop, names, self))
        return replace(result, **{field: result[at]._replace(**values)}) if values else result

    cls.__new__, cls._replace = create_flat, replace
    for name in nested._fields:
        setattr(cls, name, property(operator.attrgetter(f"{field}.{name}")))


def constructor(cls: type[T]) -> type[T]:
    """Return a named tuple's original constructor, which is faster but rejects old names."""
    return cast("type[T]", functools.partial(inspect.unwrap(cls.__new__), cls))


class _Listed(str):
    """An old name in ``__all__``, which ``import *`` can import without a warning.

    ``import *`` passes each item of ``__all__`` to the module's ``__getattr__``. That recognizes
    this type and omits the DeprecationWarning, which an explicit import of the name still gets.
    """

    __slots__ = ()


def add_aliases(module_name: str) -> None:
    """Make the module's deprecated names importable."""
    module = sys.modules[module_name]
    key = module_name.removeprefix(_PREFIX)
    target = MOVED_MODULES.get(key, module_name)
    aliases = RENAMED.get(key, {})
    if target != module_name:
        moved = vars(import_module(target))
        public = moved.get("__all__") or [name for name in moved if not name.startswith("_")]
        aliases = {name: name for name in public if name not in _NOT_ALIASED.get(key, ())} | aliases

    def resolve(name: str) -> Any:
        if name not in aliases:
            raise AttributeError(f"module {module_name!r} has no attribute {name!r}")
        path = aliases[name] if ":" in aliases[name] else f"{target}:{aliases[name]}"
        if not isinstance(name, _Listed):
            new_name = path.rstrip(":").replace(":", ".")
            warnings.warn(
                f"{module_name}.{name} is deprecated. Use {new_name} instead.",
                DeprecationWarning,
                stacklevel=2,
            )
        return pkgutil.resolve_name(path)

    exported = [*vars(module).get("__all__", ()), *map(_Listed, aliases)]
    vars(module).update(__getattr__=resolve, __all__=exported)


class MovedModuleFinder(MetaPathFinder, Loader):
    """Import each of ``MOVED_MODULES`` as a module that contains only aliases."""

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        if fullname.startswith(_PREFIX) and fullname.removeprefix(_PREFIX) in MOVED_MODULES:
            return ModuleSpec(fullname, self)
        return None

    def exec_module(self, module: ModuleType) -> None:
        add_aliases(module.__name__)
