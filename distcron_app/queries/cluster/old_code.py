"""Find the nodes that were not restarted after a deploy. They do not affect the health status."""

import dataclasses
import socket
from collections.abc import Iterable

from django.utils.translation import gettext as _

from distcron_app.conf.config import get_valid_config
from distcron_app.jobs import registry
from distcron_app.models import Node
from distcron_app.queries.cluster.nodes import Membership
from distcron_app.queries.cluster.versions import shorten_names

_RESTART = "python manage.py schedulerctl restart"


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class OldCode:
    """A group of outdated nodes with the same cause and remedy.

    The nodes' ``release`` differs from the ``expected`` one. Both fields are empty if the cause is
    that the nodes' files have changed.
    """

    names: tuple[str, ...]
    release: str
    expected: str
    restarts_hot: bool

    @property
    def text(self) -> str:
        nodes = shorten_names(self.names)
        if not self.release:
            return _("old code is still running on %s") % nodes
        params = {"nodes": nodes, "release": self.release, "expected": self.expected}
        return _("release %(release)s is running on %(nodes)s, instead of %(expected)s") % params

    @property
    def advice(self) -> str:
        if self.release and self.restarts_hot:
            return _(
                "A hot restart keeps the service's environment variables, so read RELEASE from a "
                "file. If the nodes have the older release, run:"
            )
        if self.release:
            # Release names have no order, so it is unknown whether the nodes or this process have
            # the older release. The advice has to fit both cases.
            return _("Finish the deploy, and restart every service that has the older release.")
        if self.restarts_hot:
            return _("To load the new code, run:")
        return _("To load the new code, restart the runscheduler service.")

    @property
    def command(self) -> str:
        return _RESTART if self.restarts_hot else ""

    @property
    def fix(self) -> str:
        return f"{self.advice} {self.command}".rstrip()


def find_old_code(members: Membership) -> list[OldCode]:
    """Return the outdated live nodes, grouped by cause and remedy, without a query.

    The expected release is this process's, or else that of the node that started last.
    """
    nodes = [node for node in members.live if node.is_here and node.takes_runs]
    labelled = [node for node in nodes if node.release and not is_foreign(node)]
    expected = get_valid_config().release
    if labelled and not expected:
        expected = max(labelled, key=lambda node: node.started_at).release
    names: dict[tuple[str, bool], set[str]] = {}
    for node in nodes:
        if node.code_changed_at and (not node.follows_code or _lacks_jobs(node)):
            names.setdefault(("", node.parent_id is not None), set()).add(node.name)
        elif node in labelled and node.release != expected and not _has_new_code(node):
            names.setdefault((node.release, node.parent_id is not None), set()).add(node.name)
    return [
        OldCode(
            names=tuple(sorted(group)),
            release=release,
            expected=release and expected,
            restarts_hot=restarts_hot,
        )
        for (release, restarts_hot), group in sorted(names.items())
    ]


def _lacks_jobs(node: Node) -> bool:
    """Return whether this process has a job that the node does not know.

    Even a node that loads fresh code for each run only claims the jobs that it knows.
    """
    if node.jobs is None or node.wakes_at or is_foreign(node):
        return False
    return not {*registry.names()} <= {*node.jobs}


def _has_new_code(node: Node) -> bool:
    """Return whether the node runs the deployed code without a restart.

    That is so if it loads the code for each run, as under --fresh, and its host has the new code:
    either the node has noticed a change, or this process is on the same host.
    """
    return node.follows_code and bool(node.code_changed_at or node.host == socket.gethostname())


def is_foreign(node: Node) -> bool:
    """Return whether the node runs a different codebase from this process.

    That is assumed if it serves only specific queues, and none of its jobs' apps has jobs here.
    """
    apps = _apps(node.jobs or ())
    return bool(node.queues and apps) and apps.isdisjoint(_apps(registry.names()))


def _apps(jobs: Iterable[str]) -> set[str]:
    return {name.partition(".")[0] for name in jobs} - {"distcron"}
