"""Pause and resume a node."""

from django.http import Http404, HttpRequest, HttpResponse

from distcron_app.operations import actions
from distcron_app.queries.cluster import node_pauses
from distcron_app.queries.cluster.nodes import read_membership
from distcron_app.queries.documents.nodes import NODE_PAUSED, NODE_RESUMED
from distcron_app.queries.json_schema import DATETIME, iso
from distcron_app.views.api.endpoint import ActionEndpoint
from distcron_app.views.api.responses import json_response


class PauseNode(ActionEndpoint):
    action = actions.PAUSE_NODE
    operation_id = "pause_node"
    response_schema = NODE_PAUSED
    request_keys = {"until": DATETIME}

    def post(self, request: HttpRequest, name: str) -> HttpResponse:
        node = node_pauses.find_named(name)
        if node is None:
            raise Http404(node_pauses.describe_unknown(name))
        unserved = node_pauses.queues_left_unserved(node, read_membership())
        # Do not validate a repeated request (same Idempotency-Key) again, because its ``until`` may
        # have passed by now.
        if not self.is_replay:
            self.perform(self.action, node)
        pause = node_pauses.find_pause(name)
        return json_response(
            "pause-node",
            node=node.name,
            until=iso(pause.until) if pause else None,
            active_runs=node_pauses.active_runs(node).count(),
            unserved_queues=unserved,
        )


class ResumeNode(ActionEndpoint):
    action = actions.RESUME_NODE
    operation_id = "resume_node"
    response_schema = NODE_RESUMED

    def post(self, request: HttpRequest, name: str) -> HttpResponse:
        pause = node_pauses.find_pause(name)
        if self.is_replay:
            return json_response("resume-node", node=pause.name if pause else name, changed=False)
        if pause is None:
            raise Http404(node_pauses.describe_unknown(name))
        changed = self.perform(self.action, pause)
        return json_response("resume-node", node=pause.name, changed=changed)
