"""Find the nodes that a command line names."""

from __future__ import annotations

import difflib
from collections.abc import Iterable

from django.utils.translation import gettext as _

from distcron_app.management.cli.exits import NOT_FOUND, USAGE, Exit
from distcron_app.models import Node


def find_node(query: str) -> Node:
    """Find a node by name or ID prefix. Raise Exit unless exactly one matches."""
    matches = find_nodes(query)
    if len(matches) > 1:
        message = _("node %(node)r: ambiguous. Use one of these IDs: %(ids)s")
        ids = ", ".join(str(node.pk) for node in matches)
        raise Exit(USAGE, message % {"node": query, "ids": ids})
    return matches[0]


def find_nodes(query: str) -> list[Node]:
    """Return the nodes that match a name or ID prefix. Raise Exit if none does.

    Retired nodes are returned only if no other node matches.
    """
    members = list(Node.objects.scheduling().registered().order_by("name"))
    # If no registered node matches, try the nodes with a valid lease. This finds a sleeping node
    # that a newly started node has marked as dead, but whose process may still be running on its
    # own host.
    matches = _matching(members, query) or _matching(Node.objects.scheduling().leased(), query)
    if matches:
        return [node for node in matches if not node.retired_at] or matches
    names = sorted({node.name for node in members})
    suggestions = difflib.get_close_matches(query, names, n=3, cutoff=0.5)
    if suggestions:
        message = _("node %(node)r: not found. Did you mean %(nearest)s?")
        raise Exit(NOT_FOUND, message % {"node": query, "nearest": ", ".join(suggestions)})
    raise Exit(NOT_FOUND, _("node %r: not found. See: python manage.py schedulerctl nodes") % query)


def _matching(nodes: Iterable[Node], query: str) -> list[Node]:
    named = [node for node in nodes if node.name == query]
    return named or [node for node in nodes if query and str(node.pk).startswith(query.lower())]
