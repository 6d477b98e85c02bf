"""The options that a node gives its workers, and their format for a spawned worker."""

from __future__ import annotations

from typing import Any, NamedTuple

from distcron_app.jobs.execution.runner import Transact
from distcron_app.lazy import deferred
from distcron_app.scheduler.workers.wire import COMMON_FIELDS

# A spawned worker loads the code on disk, which may be of another release than its node's. It
# serves the node only if it knows the node's protocol.
_PROTOCOL = " ".join(("3", *COMMON_FIELDS))
# A node of 0.9.0 sends no "take_by" command, and recalls the runs that it sent ahead with "return".
_SERVED_PROTOCOLS = (_PROTOCOL, " ".join(("2", *COMMON_FIELDS)))
UPGRADED = "distcron was upgraded while this node was running. Restart the node."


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
        if protocol not in _SERVED_PROTOCOLS:
            raise SystemExit(UPGRADED)
        threads, output_limit_bytes, path, relays_log, is_fresh, *_trailer = options
        transact = deferred(":".join(path.rsplit(".", 1))) if path else None
        return cls(threads, output_limit_bytes, transact, relays_log, is_fresh)
