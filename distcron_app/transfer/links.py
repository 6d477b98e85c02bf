"""Check and write the chain links of imported and synced schedules."""

from __future__ import annotations

import dataclasses
import graphlib
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from django.utils.translation import gettext as _

from distcron_app.database.bulk import batches
from distcron_app.errors import ChainCycle
from distcron_app.models import ChainLink, Schedule, find_path

_MAX_PROBLEMS = 50
_EVENTS = ChainLink.Event.values
# Pairs of event and follower key.
Links = Collection[tuple[str, str]]


class Link(NamedTuple):
    """A chain link, by the keys of its schedules."""

    parent: str
    event: str
    follower: str


@dataclasses.dataclass(frozen=True, slots=True)
class Additions:
    """New links: those that can be added, and the others by what is wrong with them."""

    added: list[Link] = dataclasses.field(default_factory=list)
    unknown_event: list[Link] = dataclasses.field(default_factory=list)
    orphaned: list[Link] = dataclasses.field(default_factory=list)
    cyclic: list[Link] = dataclasses.field(default_factory=list)

    def refusals(self) -> Iterator[tuple[Link, str]]:
        """Yield the links that cannot be added, with an import's message."""
        for link in self.unknown_event:
            message = _("after: unknown event %(event)r. Choose one of %(allowed)s.")
            yield link, message % {"event": link.event, "allowed": ", ".join(_EVENTS)}
        for link in self.orphaned:
            yield link, _("after: schedule %r does not exist.") % link.parent
        for link in self.cyclic:
            yield link, _("after: the link from %r would create a cycle.") % link.parent


def plan_additions(
    links: Collection[Link], coming: Collection[str], removed: Collection[Link] = ()
) -> Additions:
    """Sort the links that do not exist yet, assuming that the ``coming`` keys do."""
    plan = Additions()
    if not links:
        return plan
    rows = ChainLink.objects.order_by().values_list("schedule__key", "event", "follower__key")
    stored = {Link(*row) for row in rows}.difference(removed)
    edges = [(link.parent, link.follower) for link in stored]
    known = {*coming, *Schedule.objects.in_bulk({link.parent for link in links}, field_name="key")}
    for link in sorted(set(links) - stored):
        if link.event not in _EVENTS:
            plan.unknown_event.append(link)
        elif link.parent not in known:
            plan.orphaned.append(link)
        elif find_path(edges, link.follower, link.parent):
            plan.cyclic.append(link)
        else:
            plan.added.append(link)
            edges.append((link.parent, link.follower))
    return plan


def unsaved_links(links: Collection[Link], *, made_by_code: bool = False) -> list[ChainLink]:
    """Return a row for each link whose schedules still exist."""
    keys = {key for link in links for key in (link.parent, link.follower)}
    rows = Schedule.objects.in_bulk(keys, field_name="key")
    return [
        ChainLink(
            schedule=rows[parent], event=event, follower=rows[follower], made_by_code=made_by_code
        )
        for parent, event, follower in links
        if parent in rows and follower in rows
    ]


def stored_links() -> dict[str, set[tuple[str, str]]]:
    """Return all links by the key of the schedule that starts them."""
    links: dict[str, set[tuple[str, str]]] = defaultdict(set)
    rows = ChainLink.objects.order_by().values_list("schedule__key", "event", "follower__key")
    for key, event, follower in rows:
        links[key].add((event, follower))
    return links


def link_problems(
    changed: Mapping[str, Links], stored: Mapping[str, Links], new_keys: Collection[str]
) -> dict[str, list[str]]:
    """Return errors by key, judging the graph as it would be after all changes."""
    keys = {*new_keys, *Schedule.objects.values_list("key", flat=True)}
    problems: dict[str, list[str]] = defaultdict(list)
    for key, links in changed.items():
        for event, follower in sorted(links):
            if len(problems.get(key, ())) >= _MAX_PROBLEMS:
                break
            if event not in _EVENTS:
                message = _("starts: unknown event %(event)r. Choose one of %(allowed)s.")
                problems[key].append(message % {"event": event, "allowed": ", ".join(_EVENTS)})
            if follower not in keys:
                problems[key].append(_("starts: schedule %r does not exist.") % follower)
    while True:
        valid = {key: links for key, links in changed.items() if key not in problems}
        cycle = _find_cycle({**stored, **valid})
        culprits = valid.keys() & cycle
        if not culprits:
            return dict(problems)
        # Each search is linear, so after a few cycles the remaining changes are refused at once.
        refused = culprits if len(problems) < _MAX_PROBLEMS else valid.keys()
        problems |= {key: [f"starts: {ChainCycle(cycle[:_MAX_PROBLEMS])}"] for key in refused}


def _find_cycle(graph: Mapping[str, Links]) -> list[str]:
    followers = {key: sorted(follower for _event, follower in graph[key]) for key in graph}
    try:
        graphlib.TopologicalSorter(followers).prepare()
    except graphlib.CycleError as error:
        return list(reversed(error.args[1]))
    return []


def replace_links(wanted: Mapping[Schedule, Links]) -> None:
    """Write the checked links of a batch of schedules. The caller holds ``ChainGraph.lock()``."""
    links = {(row.pk, event, key) for row, each in wanted.items() for event, key in each}
    rows = ChainLink.objects.filter(schedule__in=wanted).order_by()
    columns = rows.values_list("schedule_id", "event", "follower__key", "pk")
    stored = {(owner, event, key): pk for owner, event, key, pk in columns}
    for removed in batches(pk for link, pk in stored.items() if link not in links):
        ChainLink.objects.filter(pk__in=removed).delete()
    for added in batches(sorted(links - stored.keys())):
        followers = Schedule.objects.filter(key__in={key for _pk, _event, key in added})
        ids = dict(followers.values_list("key", "pk"))
        ChainLink.objects.bulk_create(
            ChainLink(schedule_id=pk, event=event, follower_id=ids[key]) for pk, event, key in added
        )
