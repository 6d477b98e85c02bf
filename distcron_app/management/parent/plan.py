"""Everything that the parent takes from the project and the command line."""

from __future__ import annotations

from typing import NamedTuple

from distcron_app.management.parent.alarm import AlarmPlan
from distcron_app.management.parent.log import ParentLog
from distcron_app.platforms.origin import Invocation
from distcron_app.platforms.releases import ReleaseLinks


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
