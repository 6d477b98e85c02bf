"""The parent's events, in the two formats of the node's log."""

from __future__ import annotations

import dataclasses
import json
from datetime import tzinfo

from distcron_app.clock import Clock
from distcron_app.management.parent import system

_SYMBOLS = {"info": "·", "warning": "⚠", "error": "✖"}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ParentLog:
    """Prints the parent's log events as text or JSON.

    ``messages`` has the template of each event, translated while Django was still loaded.
    """

    messages: dict[str, str]
    as_json: bool
    node_name: str
    zone: tzinfo | None = None

    def describe(self, event: str, **fields: object) -> str:
        return self.messages[event] % fields

    def __call__(self, level: str, event: str, **fields: object) -> None:
        now = Clock().now()
        if self.as_json:
            at = now.isoformat(timespec="microseconds")
            entry = {"at": at, "event": event, "level": level, "severity": level}
            line = json.dumps({**entry, "node": None, "node_name": self.node_name, **fields})
        else:
            at = now.astimezone(self.zone).replace(tzinfo=None).isoformat(" ", "milliseconds")
            line = f"{at} {level.upper():<7} {_SYMBOLS[level]} {self.describe(event, **fields)}"
        system.print_if_possible(line)
