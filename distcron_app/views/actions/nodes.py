"""Drain a node, and start or end maintenance mode."""

from __future__ import annotations

from typing import Any

from django.http import Http404, HttpResponse
from django.utils.translation import gettext as _

from distcron_app.forms.actions import ActionForm
from distcron_app.lifecycle.nodes import ALIVE, computed_state
from distcron_app.models import Node
from distcron_app.operations import actions
from distcron_app.views.actions.base import ActionView


class DrainNode(ActionView[Node]):
    action = actions.DRAIN_NODE
    section = "nodes"
    template = "distcron_app/actions/drain_node.html"
    is_destructive = True

    def get_target(self) -> Node:
        node = Node.objects.scheduling().filter(pk=self.kwargs["node_id"]).first()
        if node is None:
            raise Http404(_("The node does not exist, or it stopped long ago."))
        return node

    def confirmation_context(self) -> dict[str, Any]:
        node = self.target
        state = computed_state(node, self.membership.now)
        live = (*self.membership.alive, *self.membership.sleeping)
        others = [other for other in live if other.pk != node.pk]
        return {
            "node": node,
            "subject": node.name,
            "state": state,
            "is_possible": node.state != Node.State.DRAINING and state in ALIVE,
            "others": sum(other.state != Node.State.DRAINING for other in others),
        }

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        return self.finish(actions.DRAIN_NODE.perform(self.target, **options).in_words())


class _MaintenanceView(ActionView[None]):
    section = "nodes"

    def get_target(self) -> None:
        """Maintenance mode applies to the whole cluster."""


class BeginMaintenance(_MaintenanceView):
    action = actions.BEGIN_MAINTENANCE
    template = "distcron_app/actions/begin_maintenance.html"

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        actions.BEGIN_MAINTENANCE.perform(**options)
        return self.finish(_("Maintenance mode is on. No new runs will start."))


class EndMaintenance(_MaintenanceView):
    action = actions.END_MAINTENANCE
    template = "distcron_app/actions/end_maintenance.html"

    def confirmation_context(self) -> dict[str, Any]:
        return {"is_possible": self.membership.maintenance is not None}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        if actions.END_MAINTENANCE.perform(**options) is None:
            return self.finish(_("Maintenance mode is already off."))
        return self.finish(_("Maintenance mode is off."))
