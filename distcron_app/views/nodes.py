"""The nodes page."""

import dataclasses
import functools
from typing import Any

import distcron_app
from distcron_app.lifecycle.nodes import ALIVE
from distcron_app.models import Node
from distcron_app.queries.cluster import node_warnings
from distcron_app.queries.cluster.node_warnings import warning_texts
from distcron_app.queries.cluster.nodes import (
    Membership,
    cleanly_replaced,
    node_status,
    read_membership,
    running_tasks,
)
from distcron_app.queries.cluster.old_code import find_old_code
from distcron_app.queries.cluster.retired_nodes import SHOWN_RUNS, FinishingRun, finishing_runs
from distcron_app.views.page import Page


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class NodeRow:
    """A row of the nodes page: a node and its computed state.

    ``is_lapsed`` means that the node's lease has expired, but the node is not yet marked as dead.
    """

    node: Node
    state: str
    label: str
    is_alive: bool
    is_lapsed: bool
    has_other_version: bool
    is_paused: bool
    can_pause: bool
    task_count: int

    @property
    def active_count(self) -> int:
        return self.node.busy_slots + self.task_count

    @property
    def finishing(self) -> list[FinishingRun]:
        return finishing_runs(self.node)[:SHOWN_RUNS]


class NodesPage(Page):
    permission = "view_node"
    section = "nodes"
    template = "distcron_app/nodes.html"
    survives_outage = True

    def page_context(self, **kwargs: Any) -> dict[str, Any]:
        cluster = self.membership
        members = (*cluster.live, *cluster.silent, *cluster.celery)
        replaced, tasks = cleanly_replaced(cluster), running_tasks()
        # Warn that sleeping nodes cannot be woken only if some other node is awake. If all nodes
        # are asleep, every page already has a banner about waking them.
        codes = [node_warnings.VERSIONS, *([node_warnings.WAKEUP] if cluster.alive else [])]
        return {
            "nodes": [
                node_row(node, cluster, tasks[node.pk])
                for node in (
                    *sorted(members, key=lambda node: (node.name, node.started_at)),
                    *(node for node in cluster.gone if node not in replaced),
                )
            ],
            "replaced": replaced,
            "version": distcron_app.__version__,
            "old_code": find_old_code(cluster),
            "zone_data_warning": "".join(warning_texts(cluster, node_warnings.ZONE_DATA)),
            "node_warnings": warning_texts(cluster, *codes),
        }

    @functools.cached_property
    def membership(self) -> Membership:
        """Return the cluster's nodes, including stopped ones."""
        return read_membership(include_stopped=True)


def node_row(node: Node, cluster: Membership, task_count: int) -> NodeRow:
    # Compute the state without the pause. The page shows the pause separately, so a node can appear
    # as both paused and asleep.
    state, label = node_status(node, cluster.now, is_paused=False)
    is_alive = state in ALIVE
    return NodeRow(
        node=node,
        state=state,
        label=label,
        is_alive=is_alive,
        is_paused=node.pk in cluster.paused and state != "draining",
        can_pause=node in cluster.claiming,
        task_count=task_count,
        is_lapsed=state == "dead" and node.is_registered,
        has_other_version=is_alive and node.version != distcron_app.__version__,
    )
