"""Everything that the parent takes from the project and the command line, and its log."""

import dataclasses
import json
from datetime import tzinfo
from typing import NamedTuple

from distcron_app.clock import Clock
from distcron_app.management.parent import system
from distcron_app.management.parent.alarm import AlarmPlan
from distcron_app.platforms.origin import Invocation
from distcron_app.platforms.releases import ReleaseLinks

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


class HotRestartPlan(NamedTuple):
    """The parent's settings for ``--hot-restart``.

    ``alarm`` reports a failed restart. It is separate from the node's alarm, so that it cannot hide
    a failed node.
    """

    parent_id: str
    links: ReleaseLinks
    alarm: AlarmPlan | None = None
    # The monotonic time at which the release links were read. The host's processes share that
    # clock.
    started_at: float = 0.0


class Plan(NamedTuple):
    node: Invocation
    log: ParentLog
    server: Invocation | None = None
    drain_seconds: float = 0.0
    # Less than ``drain_seconds`` unless DRAIN_SECONDS is set.
    short_drain_seconds: float = 0.0
    alarm: AlarmPlan | None = None
    sleeps: bool = False
    hot_restart: HotRestartPlan | None = None
    load_limit_seconds: float | None = None
    # How long the command took to load the project, before it became the parent.
    launch_seconds: float = 0.0

    @property
    def is_service(self) -> bool:
        """Return True under ``--with``, ``--sleep`` or ``--hot-restart``.

        With ``--reload`` alone, the parent leaves signal handling and systemd to the node.
        """
        return self.server is not None or self.sleeps or self.hot_restart is not None
