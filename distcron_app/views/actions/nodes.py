"""Drain, pause or resume a node, and start or end maintenance mode."""

import functools
from typing import Any

from django.db.models import Q
from django.http import Http404, HttpResponse
from django.utils.translation import gettext as _

from distcron_app.forms.actions import ActionForm
from distcron_app.lifecycle.nodes import ALIVE, computed_state
from distcron_app.models import AuditEntry, Node
from distcron_app.models.node_controls import NodePause
from distcron_app.operations import actions
from distcron_app.queries.cluster import node_pauses
from distcron_app.queries.cluster.drains import (
    describe_drain_limit,
    describe_predecessors,
    running_on,
)
from distcron_app.views.actions.base import ActionView
from distcron_app.views.actions.flow import Subjects


class _NodeView(ActionView[Node]):
    section = "nodes"

    def get_target(self) -> Node:
        node = Node.objects.scheduling().filter(pk=self.kwargs["node_id"]).first()
        if node is None:
            raise Http404(_("The node does not exist, or it stopped long ago."))
        return node

    @functools.cached_property
    def warning(self) -> str:
        """Name the queues that no node would serve without this one."""
        unserved = node_pauses.queues_left_unserved(self.target, self.membership)
        return node_pauses.describe_unserved(unserved)

    def subjects(self) -> Subjects:
        is_active = self.target.state == Node.State.ACTIVE
        return {"unserved": self.warning} if is_active and self.warning else {}

    def confirmation_context(self) -> dict[str, Any]:
        return {"node": self.target, "subject": self.target.name, "warning": self.warning}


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
        return super().confirmation_context() | {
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
        return {"pause": pause, "subject": pause.name, "is_possible": self.action.applies_to(pause)}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        if actions.RESUME_NODE.perform(self.target, **options):
            return self.finish(_("Node %s was resumed.") % self.target.name)
        return self.finish(_("The node is not paused."))


class _MaintenanceView(ActionView[None]):
    section = "nodes"

    def get_target(self) -> None:
        """Return no target, because maintenance mode applies to the whole cluster."""

    def latest_hold(self, *conditions: Q) -> Subjects:
        """Return the latest start of maintenance, which the action would end or replace."""
        starts = AuditEntry.objects.filter(object_type="maintenance", verb="maintenance_on")
        latest = self.membership.maintenance and starts.filter(*conditions).order_by("id").last()
        return {"hold": str(latest.pk)} if latest else {}


class BeginMaintenance(_MaintenanceView):
    action = actions.BEGIN_MAINTENANCE
    template = "distcron_app/actions/begin_maintenance.html"

    def subjects(self) -> Subjects:
        is_added = self.request.method == "POST" and "force" not in self.request.POST
        return {} if is_added else self.latest_hold(~Q(actor=self.request.user.get_username()))

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        actions.BEGIN_MAINTENANCE.perform(**options)
        return self.finish(_("Maintenance mode was started."))


class EndMaintenance(_MaintenanceView):
    action = actions.END_MAINTENANCE
    template = "distcron_app/actions/end_maintenance.html"

    def subjects(self) -> Subjects:
        return self.latest_hold()

    def confirmation_context(self) -> dict[str, Any]:
        return {"is_possible": self.membership.maintenance is not None}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        if actions.END_MAINTENANCE.perform(force=True, **options) is None:
            return self.finish(_("Maintenance mode is already off."))
        return self.finish(_("Maintenance mode was ended."))
