"""The options that a node gives its workers, and their format for a spawned worker."""

from __future__ import annotations

from typing import Any, NamedTuple

from distcron_app.jobs.execution.runner import COMMON_FIELDS, Transact
from distcron_app.lazy import deferred

# A spawned worker loads the code that is on disk, which may be newer than the node's.
_PROTOCOL = " ".join(("2", *COMMON_FIELDS))
# Its nodes send fewer commands and options, and know no "broken" event.
_PREVIOUS_PROTOCOL = f"1{_PROTOCOL[1:]}"
UPGRADED = "distcron was upgraded while this node was running. Restart the node."


class WorkerOptions(NamedTuple):
    """The settings that a node passes to its workers."""

    threads: int
    output_limit_bytes: int
    transact: Transact | None
    # The node reads the workers' standard streams; see ``log_relay``.
    relays_log: bool = False
    reports_leaks: bool = True
    is_fresh: bool = False
    reports_logged_errors: bool = True

    def to_json(self) -> list[Any]:
        """Serialize the options for a spawned worker."""
        path = self.transact and f"{self.transact.__module__}.{self.transact.__qualname__}"
        flags = self.relays_log, self.is_fresh, self.reports_logged_errors
        return [_PROTOCOL, self.threads, self.output_limit_bytes, path, *flags]

    @classmethod
    def from_json(cls, values: list[Any]) -> WorkerOptions:
        """Read the result of ``to_json``; exit if the node runs an incompatible version."""
        if values[0] not in (_PROTOCOL, _PREVIOUS_PROTOCOL):
            raise SystemExit(UPGRADED)
        threads, output_limit_bytes, path = values[1:4]
        is_current = values[0] == _PROTOCOL
        transact = path and deferred(":".join(path.rsplit(".", 1)))
        # Older nodes do not send the last values, and their workers ignore them.
        relays_log, is_fresh = is_current and values[4], any(values[5:6])
        flags = relays_log, is_current, is_fresh, any(values[6:7])
        return cls(threads, output_limit_bytes, transact, *flags)
