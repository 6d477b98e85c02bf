"""Track hot restarts on behalf of the command that requested them."""

import dataclasses
from collections.abc import Sequence
from pathlib import PurePath
from socket import gethostname
from typing import Literal

from django.utils.translation import gettext as _

from distcron_app.lifecycle.node_controls import project_directory
from distcron_app.models import Node, NodeRestart
from distcron_app.queries.cluster.old_code import is_foreign
from distcron_app.queries.cluster.retired_nodes import FinishingRun, finishing_runs

# If a parent process has no claiming node for this long, its restart is reported as failed. The
# delay gives the parent time to start a new node after a crash or an outage.
_MISSING_SECONDS = 30


@dataclasses.dataclass(slots=True, kw_only=True)
class RestartProgress:
    """The progress of one node's restart. ``outcome`` is None until the restart has ended."""

    node: Node
    request_id: int | None = None
    outcome: Literal["replaced", "failed", "timed_out", "unsupported"] | None = None
    error: str = ""
    successor: Node | None = None
    finishing: Sequence[FinishingRun] = ()
    missing_since: float | None = None


def left_behind(restarts: Sequence[RestartProgress]) -> list[RestartProgress]:
    """Return the restarts that reloaded the old directory while other nodes moved to a new one.

    A node of another codebase is not expected to move.
    """
    replaced = [(each, each.successor) for each in restarts if each.successor]
    moved = [new for each, new in replaced if new.directory != each.node.directory]
    return [
        each
        for each, new in replaced
        if each.outcome == "replaced"
        and new not in moved
        and not is_foreign(new)
        # Report the node only if another node has moved to a different directory than this one
        # uses. A node that was already in the new directory had no reason to move.
        and any(other.directory != new.directory for other in moved)
    ]


def update_progress(restarts: Sequence[RestartProgress], now: float) -> None:
    """Set the outcome of the restarts that have ended. ``now`` is a monotonic time."""
    requests = NodeRestart.objects.filter(pk__in=[each.request_id for each in restarts])  # type: ignore[misc]
    errors = dict(requests.exclude(ended_at=None).values_list("pk", "error"))
    alive = list(Node.objects.alive().exclude(parent_id=None).defer("jobs"))
    for each in restarts:
        _update(each, errors.get(each.request_id or 0), alive, now)


def _update(restart: RestartProgress, error: str | None, alive: list[Node], now: float) -> None:
    family = [node for node in alive if node.parent_id == restart.node.parent_id]
    claiming = [node for node in family if node.state != Node.State.DRAINING]
    if claiming:
        restart.missing_since = None
    elif restart.missing_since is None:
        restart.missing_since = now
    elif now - restart.missing_since >= _MISSING_SECONDS:
        error = error or _("It has stopped. Check its log.")
    if error == "" and len(claiming) == 1 and claiming != [restart.node]:
        restart.finishing = sorted(run for node in family for run in finishing_runs(node))
        restart.outcome, restart.successor = "replaced", claiming[0]
        error = _other_release(restart.node, claiming[0], alive)
    if error:
        restart.outcome, restart.error = "failed", error


def _other_release(old: Node, new: Node, alive: list[Node]) -> str:
    """Return an error if a hot restart has loaded the old release again, or "".

    This happens if the node's command line names a release directory instead of a symbolic link to
    the current one, which the parent process cannot detect. Assume so if a node on this host has
    kept its directory, while this command runs from another release that no node uses. Two
    directories count as releases if their paths differ in exactly one part other than the last, as
    /releases/1/app and /releases/2/app do.
    """
    own = project_directory()
    if new.host != gethostname() or new.directory != old.directory:
        return ""
    if any(node.directory == own for node in alive):
        return ""
    ours, theirs = PurePath(own).parts, PurePath(new.directory).parts
    if len(ours) != len(theirs) or ours[-1:] != theirs[-1:]:
        return ""
    if sum(one != other for one, other in zip(ours, theirs, strict=True)) != 1:
        return ""
    message = _(
        "It has loaded %(theirs)s again, but this command runs from %(ours)s. "
        "Its command line must reach manage.py through a link to the current release."
    )
    return message % {"theirs": new.directory, "ours": own}
