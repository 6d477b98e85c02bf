"""Deprecated import paths of the first 0.1.0. Each still works and raises a DeprecationWarning."""

from __future__ import annotations

import pkgutil
import sys
import warnings
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

_PREFIX = "distcron_app."

MOVED_MODULES = {
    "audit": "distcron_app.lifecycle.audit",
    "diagnosis": "distcron_app.checks.doctor",
    "executors": "distcron_app.scheduler.workers",
    "markup": "django.utils.html",
    "memory": "distcron_app.jobs.memory",
    "nodes": "distcron_app.lifecycle.nodes",
    "recipients": "distcron_app.conf.recipients",
    "routes": "distcron_app.conf.routes",
    "sync": "distcron_app.transfer.sync",
    "totals": "distcron_app.lifecycle.totals",
    "wakeup": "distcron_app.locks.wakeup",
    "wording": "distcron_app.timetable.text",
}

# By old module: the new name, or "module:name" if the name has also left the module.
RENAMED = {
    "audit": {"shown": "format_changes"},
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
    "nodes": {
        "ALONE": "SINGLE_SHARD",
        "Place": "Shard",
        "STATE_WORDS": "STATE_LABELS",
        "Vitals": "NodeStats",
        "ask_to_drain": "request_drain",
        "forget": "prune_nodes",
        "leave": "deregister",
        "place": "current_shard",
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
    "totals": {"together": "sum_totals"},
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
    "wakeup": {"Listener": "WakeupListener", "announce": "wake_nodes"},
    "wording": {"Mark": "TimetableWarning", "mark": "dst_warning", "marks": "timetable_warnings"},
}


def add_aliases(module_name: str) -> None:
    """Make the module's deprecated names importable."""
    module = sys.modules[module_name]
    key = module_name.removeprefix(_PREFIX)
    target = MOVED_MODULES.get(key, module_name)
    aliases = RENAMED.get(key, {})
    if target != module_name:
        moved = vars(import_module(target))
        public = moved.get("__all__") or [name for name in moved if not name.startswith("_")]
        aliases = {name: name for name in public} | aliases

    def resolve(name: str) -> Any:
        if name not in aliases:
            raise AttributeError(f"module {module_name!r} has no attribute {name!r}")
        path = aliases[name] if ":" in aliases[name] else f"{target}:{aliases[name]}"
        warnings.warn(
            f"{module_name}.{name} is deprecated. Use {path.replace(':', '.')} instead.",
            DeprecationWarning,
            stacklevel=2,
        )
        return pkgutil.resolve_name(path)

    vars(module).update(__getattr__=resolve, __all__=[*vars(module).get("__all__", ()), *aliases])


class MovedModuleFinder(MetaPathFinder, Loader):
    """Import each of ``MOVED_MODULES`` as a module that contains only aliases."""

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        if fullname.startswith(_PREFIX) and fullname.removeprefix(_PREFIX) in MOVED_MODULES:
            return ModuleSpec(fullname, self)
        return None

    def exec_module(self, module: ModuleType) -> None:
        add_aliases(module.__name__)
