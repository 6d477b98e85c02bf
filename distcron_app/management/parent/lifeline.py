"""The variables that tell a process why a parent has repeated the command line."""

from __future__ import annotations

from distcron_app.platforms.origin import take_variable

# For a node: the argument of ``system.stop_with_parent`` and ``system.report_to_parent``.
VARIABLE = "DISTCRON_RELOADER_PIPE"
# For the process that only sends the node's alert.
ALERT_VARIABLE = "DISTCRON_NODE_ALERT"
# For a node that is woken: its id.
SLEEPER_VARIABLE = "DISTCRON_SLEEPING_NODE"
# For the process that only marks a sleeping node as stopped: its id.
STOP_VARIABLE = "DISTCRON_STOPPED_NODE"


def take() -> int | None:
    """Return the value if a parent has started this process, and hide it from the node's jobs."""
    pipe = take_variable(VARIABLE)
    return int(pipe) if pipe else None
