"""Drain, pause or resume a node, and start or end maintenance mode."""

from __future__ import annotations

from typing import Any

from django.http import Http404, HttpResponse
from django.utils.translation import gettext as _

from distcron_app.forms.actions import ActionForm
from distcron_app.lifecycle.nodes import ALIVE, computed_state
from distcron_app.models import Node
from distcron_app.models.node_controls import NodePause
from distcron_app.operations import actions
from distcron_app.queries.cluster import node_pauses
from distcron_app.queries.cluster.drains import (
    describe_drain_limit,
    describe_predecessors,
    running_on,
)
from distcron_app.views.actions.base import ActionView
from distcron_app.views.actions.flow import Subjects, states_of


class _NodeView(ActionView[Node]):
    section = "nodes"

    def get_target(self) -> Node:
        node = Node.objects.scheduling().filter(pk=self.kwargs["node_id"]).first()
        if node is None:
            raise Http404(_("The node does not exist, or it stopped long ago."))
        return node


class DrainNode(_NodeView):
    action = actions.DRAIN_NODE
    template = "distcron_app/actions/drain_node.html"
    is_destructive = True

    def confirmation_context(self) -> dict[str, Any]:
        node = self.target
        state = computed_state(node, self.membership.now)
        live = (*self.membership.alive, *self.membership.sleeping)
        others = [other for other in live if other.pk not in (node.pk, *self.membership.paused)]
        runs, more = running_on(node)
        return {
            "node": node,
            "subject": node.name,
            "state": state,
            "limit": describe_drain_limit(node),
            "predecessors": describe_predecessors(node),
            "runs": runs,
            "more": more,
            "is_possible": node.state != Node.State.DRAINING and state in ALIVE,
            "others": sum(other.state != Node.State.DRAINING for other in others),
        }


class PauseNode(_NodeView):
    action = actions.PAUSE_NODE
    template = "distcron_app/actions/pause_node.html"

    def confirmation_context(self) -> dict[str, Any]:
        unserved = node_pauses.queues_left_unserved(self.target, self.membership)
        return {"subject": self.target.name, "warning": node_pauses.describe_unserved(unserved)}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        actions.PAUSE_NODE.perform(self.target, **options)
        return self.finish(_("Node %s is paused. Its running jobs will finish.") % self.target.name)


class ResumeNode(ActionView[NodePause]):
    action = actions.RESUME_NODE
    section = "nodes"
    template = "distcron_app/actions/resume_node.html"

    def get_target(self) -> NodePause:
        """Return the node's pause, or an unsaved ``NodePause`` if the pause has ended.

        A repeated submission then gets a message instead of a 404.
        """
        return NodePause.objects.on().filter(pk=self.kwargs["pause_id"]).first() or NodePause()

    def confirmation_context(self) -> dict[str, Any]:
        pause = self.target
        return {"pause": pause, "subject": pause.name, "is_possible": pause.pk is not None}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        if actions.RESUME_NODE.perform(self.target, **options):
            return self.finish(_("Node %s was resumed.") % self.target.name)
        return self.finish(_("The node is not paused."))


class _MaintenanceView(ActionView[None]):
    section = "nodes"

    def get_target(self) -> None:
        """Return no target, because maintenance mode applies to the whole cluster."""


class BeginMaintenance(_MaintenanceView):
    action = actions.BEGIN_MAINTENANCE
    template = "distcron_app/actions/begin_maintenance.html"

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        actions.BEGIN_MAINTENANCE.perform(**options)
        return self.finish(_("Maintenance mode is on. No new runs will start."))


class EndMaintenance(_MaintenanceView):
    action = actions.END_MAINTENANCE
    template = "distcron_app/actions/end_maintenance.html"

    def subjects(self) -> Subjects:
        return states_of(filter(None, [self.membership.maintenance]))

    def confirmation_context(self) -> dict[str, Any]:
        return {"is_possible": self.membership.maintenance is not None}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        if actions.END_MAINTENANCE.perform(force=True, **options) is None:
            return self.finish(_("Maintenance mode is already off."))
        return self.finish(_("Maintenance mode is off."))
