"""Compare batches of schedule writes with single writes."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from django.contrib.admin.models import LogEntry
from django.db import connection, transaction
from django.db.models import signals
from django.test.utils import CaptureQueriesContext

from distcron_app.models import AuditEntry, ChainLink, Run, Schedule

# Ids differ between two attempts, and these times come from the process's clock.
_VARYING = {"id", "schedule_id", "object_id", "at", "action_time", "created_at"}


def count_statements(action: Callable[[], object]) -> int:
    with CaptureQueriesContext(connection) as captured:
        action()
    return len(captured)


def outcome_of(action: Callable[[], object]) -> dict[str, list[dict[str, Any]]]:
    """Return the rows that the action leaves behind, and roll it back."""
    with transaction.atomic():
        action()
        tables = {
            "schedules": Schedule.objects.order_by("key").values(),
            "runs": Run.objects.order_by("schedule_name", "scheduled_at", "id").values(),
            "audit": AuditEntry.objects.order_by("object_label", "id").values(),
            "log": LogEntry.objects.order_by("object_repr", "id").values(),
            "links": ChainLink.objects.values("schedule__key", "event", "follower__key"),
        }
        rows = {
            table: [{name: row[name] for name in row.keys() - _VARYING} for row in values]
            for table, values in tables.items()
        }
        transaction.set_rollback(True)
    return rows


@contextlib.contextmanager
def receiving(signal: Any, model: Any, receiver: Callable[..., None]) -> Iterator[None]:
    signal.connect(receiver, sender=model)
    try:
        yield
    finally:
        signal.disconnect(receiver, sender=model)


def signals_of(action: Callable[[], object]) -> list[str]:
    """Return what a project's receivers see of the action, sorted, and roll it back."""
    seen = []
    names = {getattr(signals, name): name for name in dir(signals) if name.endswith(_EVENTS)}

    def note(signal: Any, sender: Any, instance: Any, **options: Any) -> None:
        fields = sorted(options.pop("update_fields", None) or ())
        is_origin = options.pop("origin", None) is instance
        is_stored = sender.objects.filter(pk=instance.pk).exists()
        state = [getattr(instance, name, None) for name in ("key", "state", "version", "verb")]
        details = fields, is_origin, is_stored, instance._state.adding, sorted(options.items())
        seen.append(repr((names[signal], sender.__name__, state, details)))

    with contextlib.ExitStack() as stack:
        for signal in names:
            for model in (Schedule, Run, AuditEntry, LogEntry):
                stack.enter_context(receiving(signal, model, note))
        outcome_of(action)
    return sorted(seen)


_EVENTS = ("_save", "_delete")
