"""The admin pages of nodes."""

from typing import Any

from django.contrib import admin
from django.db.models import Case, Exists, OuterRef, When
from django.http import HttpRequest
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from distcron_app.admin import base, display
from distcron_app.admin.audit_log import AuditHistoryMixin
from distcron_app.admin.read_only import DetailsMixin, ReadOnlyMixin
from distcron_app.database.instants import DatabaseNow
from distcron_app.models import Node
from distcron_app.text.language import gettext_lazy
lazy from distcron_app.lifecycle import nodes as node_states
lazy from distcron_app.queries.cluster import nodes as cluster


class NodeAdmin(DetailsMixin, ReadOnlyMixin, AuditHistoryMixin, base.ModelAdmin):
    """The read-only admin of current and recently stopped nodes."""

    warns_of_standstill = True
    dashboard_list = "nodes"
    list_display = (
        "state_shown",
        "name",
        "process_shown",
        "heartbeat_shown",
        "load_shown",
        "tick_lag_shown",
        "clock_offset_shown",
        "alert_shown",
    )
    list_display_links = ("name",)
    list_filter = ("state",)
    search_fields = ("name", "host")
    when_empty = gettext_lazy("No nodes have registered yet.")
    fields = ("zone_data", "expires_shown")

    def get_queryset(self, request: HttpRequest) -> Any:
        """Annotate each node with its pause, its active tasks and the database's current time.

        That time (``read_at``) is needed to tell whether the node's lease has expired.
        """
        is_paused = Exists(Node.objects.paused().filter(pk=OuterRef("pk")))
        counts = [When(pk=pk, then=count) for pk, count in cluster.running_tasks().items() if pk]
        nodes = super().get_queryset(request).annotate(task_count=Case(*counts, default=0))
        return nodes.annotate(read_at=DatabaseNow(), has_pause=is_paused)

    @admin.display(description=gettext_lazy("state"), ordering="state")
    def state_shown(self, node: Any) -> SafeString:
        is_paused = getattr(node, "has_pause", False)
        return display.named_state(*cluster.node_status(node, node.read_at, is_paused=is_paused))

    @admin.display(description=gettext_lazy("heartbeat"), ordering="heartbeat_at")
    def heartbeat_shown(self, node: Node) -> str:
        return display.relative(node.heartbeat_at, display.display_zone(None))

    @admin.display(description=gettext_lazy("lease expiry"))
    def expires_shown(self, node: Node) -> str:
        return display.instant(node.expires_at)

    @admin.display(description=gettext_lazy("process"), ordering="host")
    def process_shown(self, node: Node) -> str:
        return node.label_of(f"{node.host}:{node.pid}", node.pk)

    @admin.display(description=gettext_lazy("running"))
    def load_shown(self, node: Node) -> str:
        if not _is_alive(node):
            return "–"
        load = _("%(running)s of %(slots)s") % {"running": node.busy_slots, "slots": node.slots}
        return cluster.with_tasks(load, getattr(node, "task_count", 0))

    @admin.display(description=gettext_lazy("loop lag (ms)"), ordering="tick_lag_ms")
    def tick_lag_shown(self, node: Node) -> int | str:
        return node.tick_lag_ms if _is_alive(node) else "–"

    @admin.display(description=gettext_lazy("clock offset (ms)"), ordering="clock_offset_ms")
    def clock_offset_shown(self, node: Node) -> int | str:
        return node.clock_offset_ms if _is_alive(node) else "–"

    @admin.display(description=gettext_lazy("alert"))
    def alert_shown(self, node: Node) -> str:
        return (_is_alive(node) and node.alert) or "–"


def _is_alive(node: Any) -> bool:
    return node_states.computed_state(node, node.read_at) in node_states.ALIVE
