"""Dashboard navigation: sections, each with one or more tabs."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from django.utils.functional import Promise
from django.utils.translation import gettext_lazy as _

from distcron_app.jobs.workloads import WORKLOADS


class Tab(NamedTuple):
    """A link to a page. Typing "g" followed by ``shortcut`` opens it."""

    route: str
    permission: str
    label: str | Promise
    shortcut: str


class Section(NamedTuple):
    label: str | Promise
    tabs: Sequence[Tab]


SECTIONS = (
    Section(_("Overview"), [Tab("overview", "view_dashboard", _("Overview"), "o")]),
    Section(
        _("Schedules"),
        [
            Tab("schedules", "view_schedule", _("All schedules"), "s"),
            Tab("forecast", "view_schedule", _("Forecast"), "f"),
        ],
    ),
    Section(_("Tasks"), [Tab("tasks", "view_schedule", _("Tasks"), "b")]),
    Section(
        _("Runs"),
        [
            Tab("runs", "view_run", _("All runs"), "r"),
            Tab("failures", "view_run", _("Failures"), "x"),
            Tab("queue", "view_dashboard", _("Queue"), "q"),
            Tab("timeline", "view_run", _("Timeline"), "t"),
            Tab("calendar", "view_run", _("Heatmap"), "c"),
        ],
    ),
    Section(
        _("System"),
        [
            Tab("nodes", "view_node", _("Nodes"), "n"),
            Tab("locks", "view_lock", _("Locks"), "l"),
            Tab("health", "view_dashboard", _("Health"), "h"),
            Tab("latency", "view_dashboard", _("Latency"), "y"),
        ],
    ),
    Section(
        _("Activity"),
        [
            Tab("notifications", "view_schedule", _("Notifications"), "m"),
            Tab("audit", "view_auditentry", _("Audit log"), "a"),
        ],
    ),
)


def navigation_context(user: Any, current_route: str) -> dict[str, Any]:
    """Return the sections and tabs that the user may open, and the current ones."""
    sections = [
        Section(label, allowed)
        for label, tabs in SECTIONS
        if (allowed := [tab for tab in tabs if _is_offered(tab, user)])
    ]
    by_route = {tab.route: (section, tab) for section in sections for tab in section.tabs}
    section, tab = by_route.get(current_route, (None, None))
    return {"sections": sections, "current_section": section, "current_tab": tab}


def _is_offered(tab: Tab, user: Any) -> bool:
    is_used = all(each.is_used for each in WORKLOADS if each.name == tab.route)
    return is_used and user.has_perm(f"distcron.{tab.permission}")
