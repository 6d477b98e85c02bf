"""The environment variables that tell a child of the parent process what it is for.

Nodes and helper processes need them, because they all repeat the ``runscheduler`` command line.
"""

import json
from typing import NamedTuple

from distcron_app.platforms.origin import take_variable
from distcron_app.platforms.releases import ReleaseLink

# Set for a node. Holds the descriptor (on Windows, the event handle) of its link to the parent,
# which is passed to system.stop_with_parent() and system.report_to_parent().
VARIABLE = "DISTCRON_RELOADER_PIPE"
# Set for the process that only sends the node's alert.
ALERT_VARIABLE = "DISTCRON_NODE_ALERT"
# Set for a node that is woken. Holds its id.
SLEEPER_VARIABLE = "DISTCRON_SLEEPING_NODE"
# Set for the process that only marks a sleeping node as stopped. Holds that node's id.
STOP_VARIABLE = "DISTCRON_STOPPED_NODE"
# Set for a node under --hot-restart. Holds JSON with the parent's id and start time, the restart
# request and the release.
HOT_RESTART_VARIABLE = "DISTCRON_HOT_RESTART_ROLE"
# Set for the process that only shows why the project does not load.
PROBE_VARIABLE = "DISTCRON_LOAD_PROBE"


class Role(NamedTuple):
    """The purpose of this process, as read from the variables above.

    A process without a parent has the defaults.
    """

    link: int | None = None
    sends_alert: bool = False
    sleeper_id: str = ""
    stopped_id: str = ""
    is_probe: bool = False
    parent_id: str = ""
    parent_started_at: float = 0.0
    restart_id: int | None = None
    release: tuple[ReleaseLink, ...] = ()


def take_role() -> Role:
    """Read the variables, and hide them from the node's jobs."""
    link = take_variable(VARIABLE)
    hot = json.loads(take_variable(HOT_RESTART_VARIABLE) or "{}")
    return Role(
        link=int(link) if link else None,
        sends_alert=bool(take_variable(ALERT_VARIABLE)),
        sleeper_id=take_variable(SLEEPER_VARIABLE),
        stopped_id=take_variable(STOP_VARIABLE),
        is_probe=bool(take_variable(PROBE_VARIABLE)),
        parent_id=hot.get("parent", ""),
        parent_started_at=hot.get("started_at", 0.0),
        restart_id=hot.get("restart"),
        release=tuple(
            ReleaseLink(path=path, target=target) for path, target in hot.get("release", ())
        ),
    )
