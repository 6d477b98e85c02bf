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
from operator import attrgetter
from typing import Any, NamedTuple
lazy from pkgutil import resolve_name

from distcron_app.jobs.context import EarlierAttempt, ParentRun
from distcron_app.runtime.lazy import Deferred
from distcron_app.workers.attempts.runner import Assignment, Outcome, Transact

# Most runs need only the basic fields, so the optional ones are omitted if all have their defaults.
_BASIC_ASSIGNMENT = (
    *("run_id", "schedule_id", "schedule_key", "job", "arguments", "scheduled_at", "attempt"),
    *("fencing_token", "owner_token", "delivery"),
)
_OPTIONAL_ASSIGNMENT = (
    *("transaction_lock", "last_checkpoint", "own_process", "timeout_seconds", "timeout_cause"),
    *("kill_grace_seconds", "memory_limit_mb", "dedicated_process", "recovered_from", "parent"),
)
_BASIC_OUTCOME = ("run_id", "fencing_token", "state", "seconds")
_OPTIONAL_OUTCOME = (
    *("reason", "result", "error", "fingerprint", "output", "traceback", "committed"),
    *("exceptions", "retry_seconds", "is_logged", "needs_main_thread"),
)
# The fields that identify the protocol; see ``WorkerOptions``.
COMMON_FIELDS = (*_BASIC_ASSIGNMENT, *_OPTIONAL_ASSIGNMENT, *_BASIC_OUTCOME, *_OPTIONAL_OUTCOME)
# An outcome that has any further field ends with these, and then with its named fields.
_LOGGED_ERRORS = ("logged_error_count", "first_logged_error")

_ASSIGNMENT = (*_BASIC_ASSIGNMENT, *_OPTIONAL_ASSIGNMENT)
_OUTCOME = (*_BASIC_OUTCOME, *_OPTIONAL_OUTCOME, *_LOGGED_ERRORS)
_SCHEDULED_AT = _ASSIGNMENT.index("scheduled_at")
_RECOVERED_FROM = _ASSIGNMENT.index("recovered_from")
_PARENT = _ASSIGNMENT.index("parent")

# These conversions are cached, because many runs share a scheduled time.
_format_datetime = functools.lru_cache(256)(datetime.isoformat)
_parse_datetime = functools.lru_cache(256)(datetime.fromisoformat)
# A spawned worker loads the code on disk, which may be of another release than its node's. It
# serves the node only if it knows the node's protocol.
_PROTOCOL = " ".join(("3", *COMMON_FIELDS))
UPGRADED = "distcron was upgraded while this node was running. Restart the node."


class _Format:
    """Splits an ``Assignment`` or ``Outcome`` into fields sent by position and by name."""

    def __init__(
        self,
        record: type[Assignment | Outcome],
        basic: Sequence[str],
        optional: Sequence[str],
    ) -> None:
        defaults = record._field_defaults
        self._basic, self._optional = attrgetter(*basic), attrgetter(*optional)
        self._unset = tuple(defaults[name] for name in optional)
        named = [name for name in record._fields if name not in (*basic, *optional)]
        self._named = {name: defaults[name] for name in named}

    def positional(self, record: Assignment | Outcome, *, is_whole: bool = False) -> list[Any]:
        optional = self._optional(record)
        if optional == self._unset and not is_whole:
            return list(self._basic(record))
        return [*self._basic(record), *optional]

    def extras(self, record: Assignment | Outcome) -> dict[str, Any]:
        """Return the fields without a position that differ from their defaults."""
        found = {}
        for name, default in self._named.items():
            if (value := getattr(record, name)) != default:
                found[name] = value
        return found

    def known(self, extras: Mapping[str, Any]) -> dict[str, Any]:
        """Return ``extras`` without the fields that this release does not know."""
        return {name: value for name, value in extras.items() if name in self._named}


_assignments = _Format(Assignment, _BASIC_ASSIGNMENT, _OPTIONAL_ASSIGNMENT)
_outcomes = _Format(Outcome, _BASIC_OUTCOME, _OPTIONAL_OUTCOME)


def assignment_commands(batch: Collection[Assignment]) -> Iterator[tuple[str, list[Any]]]:
    """Yield the commands, with their payloads, that give a batch of assignments to a worker."""
    extras = {each.run_id: named for each in batch if (named := _assignments.extras(each))}
    if extras:
        yield "extras", list(extras.items())
    if batch:
        yield "run", [_encode_assignment(each) for each in batch]


def _encode_assignment(assignment: Assignment) -> list[Any]:
    values = _assignments.positional(assignment)
    values[_SCHEDULED_AT] = _format_datetime(assignment.scheduled_at)
    if assignment.recovered_from is not None:
        values[_RECOVERED_FROM] = dataclasses.asdict(assignment.recovered_from)
    if assignment.parent is not None:
        values[_PARENT] = assignment.parent.to_wire()
    return values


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
            self._extras[run_id] = _assignments.known(named)
        return []

    def _decode(self, values: list[Any]) -> Assignment:
        fields = dict(zip(_ASSIGNMENT, values, strict=False))
        fields["scheduled_at"] = _parse_datetime(fields["scheduled_at"])
        if earlier := fields.get("recovered_from"):
            fields["recovered_from"] = EarlierAttempt(**earlier)
        if parent := fields.get("parent"):
            fields["parent"] = ParentRun.from_wire(parent)
        return Assignment(**fields, **self._extras.pop(fields["run_id"], {}))


def encode_outcome(outcome: Outcome) -> list[Any]:
    """Return an outcome's JSON values."""
    extras = _outcomes.extras(outcome)
    values = _outcomes.positional(outcome, is_whole=bool(extras))
    if extras:
        values += [getattr(outcome, name) for name in _LOGGED_ERRORS]
        if extras.keys() - _LOGGED_ERRORS:
            values.append(extras)
    return values


def decode_outcome(values: Sequence[Any]) -> Outcome:
    """Read the result of ``encode_outcome``."""
    fields = dict(zip(_OUTCOME, values, strict=False))
    if len(values) > len(_OUTCOME):
        fields |= _outcomes.known(values[len(_OUTCOME)])
    if "exceptions" in fields:
        fields["exceptions"] = tuple(fields["exceptions"])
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
