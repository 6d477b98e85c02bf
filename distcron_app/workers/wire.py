"""The format in which options, assignments and outcomes pass between a node and its workers.

A spawned worker loads the code on disk, which is of another release than its node's during an
upgrade in place. The fields that are sent by position are therefore listed here, and changing those
lists changes the protocol. Any other field of ``Assignment`` or ``Outcome`` is sent by name if it
differs from its default, and a process that does not know the name ignores it. Such a field needs a
default and a JSON value.
"""

import dataclasses
import functools
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
lazy from pkgutil import resolve_name

from distcron_app.jobs.context import EarlierAttempt, ParentRun
from distcron_app.runtime.lazy import Deferred
from distcron_app.workers.attempts.runner import Assignment, Outcome, Transact

_ASSIGNMENT = (
    *("run_id", "schedule_id", "schedule_key", "job", "arguments", "scheduled_at", "attempt"),
    *("fencing_token", "owner_token", "delivery"),
    *("transaction_lock", "last_checkpoint", "own_process", "timeout_seconds", "timeout_cause"),
    *("kill_grace_seconds", "memory_limit_mb", "dedicated_process", "recovered_from", "parent"),
)
_OUTCOME = (
    *("run_id", "fencing_token", "state", "seconds"),
    *("reason", "result", "error", "fingerprint", "output", "traceback", "committed"),
    *("exceptions", "retry_seconds", "is_logged", "needs_main_thread"),
    *("logged_error_count", "first_logged_error"),
)
# A worker serves a node only if it knows the node's protocol.
_PROTOCOL = " ".join(("3", *_ASSIGNMENT, *_OUTCOME[:-2]))
UPGRADED = "distcron was upgraded while this node was running. Restart the node."


def _split(record: Assignment | Outcome, names: Sequence[str]) -> tuple[list[Any], dict[str, Any]]:
    """Return the values with these names, and by name the others that are not the default."""
    fields, defaults = record._asdict(), record._field_defaults
    values = [fields.pop(name) for name in names]
    return values, {name: value for name, value in fields.items() if value != defaults[name]}


def _known(record: type[Assignment | Outcome], named: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in named.items() if name in record._field_defaults}


def assignment_commands(batch: Collection[Assignment]) -> Iterator[tuple[str, list[Any]]]:
    """Yield the commands, with their payloads, that give a batch of assignments to a worker."""
    encoded = {each.run_id: _split(each, _ASSIGNMENT) for each in batch}
    if extras := [(pk, named) for pk, (_values, named) in encoded.items() if named]:
        yield "extras", extras
    yield "run", [_to_json(*values) for values, _named in encoded.values()]


def _to_json(*values: Any) -> list[Any]:
    *plain, earlier, parent = values
    plain = [each.isoformat() if isinstance(each, datetime) else each for each in plain]
    return [*plain, earlier and dataclasses.asdict(earlier), parent and parent.to_wire()]


class AssignmentReader:
    """Turns the result of ``assignment_commands`` back into assignments, in a worker."""

    COMMANDS = frozenset({"extras", "run"})

    def __init__(self) -> None:
        # The named fields for the next "run" command, by run id.
        self._extras: dict[int, dict[str, Any]] = {}

    def feed(self, command: str, payload: list[Any]) -> list[Assignment]:
        """Take one of ``COMMANDS``, and return the assignments that it completes."""
        if command == "run":
            return [self._decode(values) for values in payload]
        for run_id, named in payload:
            self._extras[run_id] = _known(Assignment, named)
        return []

    def _decode(self, values: list[Any]) -> Assignment:
        fields = dict(zip(_ASSIGNMENT, values, strict=False))
        fields["scheduled_at"] = datetime.fromisoformat(fields["scheduled_at"])
        if earlier := fields.get("recovered_from"):
            fields["recovered_from"] = EarlierAttempt(**earlier)
        if parent := fields.get("parent"):
            fields["parent"] = ParentRun.from_wire(parent)
        return Assignment(**fields, **self._extras.pop(fields["run_id"], {}))


def encode_outcome(outcome: Outcome) -> list[Any]:
    """Return an outcome's JSON values."""
    values, named = _split(outcome, _OUTCOME)
    return [*values, named]


def decode_outcome(values: Sequence[Any]) -> Outcome:
    """Read the result of ``encode_outcome``."""
    fields = dict(zip(_OUTCOME, values, strict=False))
    for named in values[len(_OUTCOME) :]:
        fields |= _known(Outcome, named)
    fields["exceptions"] = tuple(fields.get("exceptions", ()))
    return Outcome(**fields)


class WorkerOptions(NamedTuple):
    """The settings that a node passes to its workers."""

    threads: int
    output_limit_bytes: int
    transact: Transact | None
    # Whether the node reads the workers' standard streams; see ``scheduler.logging.log_relay``.
    relays_log: bool = False
    is_fresh: bool = False

    def to_json(self) -> list[Any]:
        """Serialize the options for a spawned worker, which reads them by position."""
        transact = self.transact and f"{self.transact.__module__}.{self.transact.__qualname__}"
        options = (self.threads, self.output_limit_bytes, transact, self.relays_log, self.is_fresh)
        return [_PROTOCOL, *options]

    @classmethod
    def from_json(cls, values: list[Any]) -> WorkerOptions:
        """Read the result of ``to_json``; exit if the node runs an incompatible version."""
        protocol, *options = values
        if protocol != _PROTOCOL:
            raise SystemExit(UPGRADED)
        threads, output_limit_bytes, path, relays_log, is_fresh = options
        transact = Deferred(functools.cache(lambda: resolve_name(path))) if path else None
        return cls(threads, output_limit_bytes, transact, relays_log, is_fresh)
