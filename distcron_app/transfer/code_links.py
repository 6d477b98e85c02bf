"""The chain links that ``after()`` defines.

Code removes only the links that it made. If a user has made the same link, it stays theirs.
"""

from __future__ import annotations

import dataclasses
import difflib
from collections.abc import Collection, Mapping

from django.utils.translation import gettext as _

from distcron_app.db import atomic
from distcron_app.jobs.definitions import After, default_key
from distcron_app.models import ChainGraph, ChainLink, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.operations.links import change_links
from distcron_app.transfer.code_schedules import defined_keys, defined_parents
from distcron_app.transfer.links import Link, plan_additions, unsaved_links

# The parent that code gives each schedule, by the schedule's key. None means that it has none.
Wanted = Mapping[str, After | None]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LinkPlan:
    """The changes to the links, and by the follower's key, why a link cannot be made."""

    added: list[Link]
    removed: list[ChainLink]
    problems: dict[str, str]

    @property
    def changed_keys(self) -> set[str]:
        return {link.follower for link in self.added} | {link.follower.key for link in self.removed}


def plan_links(wanted: Wanted, coming: Collection[str] = ()) -> LinkPlan:
    """Compare the stored links with the wanted ones, assuming that the ``coming`` keys exist."""
    missing = {Link(each.parent, each.outcome, key) for key, each in wanted.items() if each}
    made = ChainLink.objects.filter(made_by_code=True).select_related("schedule", "follower")
    removed = []
    for link in made.order_by("pk") if wanted else ():
        if link.natural_key() in missing:
            missing.remove(Link(*link.natural_key()))
        elif link.follower.key in wanted:
            removed.append(link)
    additions = plan_additions(missing, coming, [Link(*link.natural_key()) for link in removed])
    problems = {link.follower: _missing_parent_message(link.parent) for link in additions.orphaned}
    for cyclic in additions.cyclic:
        problems[cyclic.follower] = _(
            "after: the link would create a cycle, because the parent already runs after this "
            "schedule. Remove that link in the admin."
        )
    return LinkPlan(added=additions.added, removed=removed, problems=problems)


def write_links(wanted: Wanted, author: Actor) -> LinkPlan:
    """Make the links match the code. The graph is locked only if they differ."""
    plan = plan_links(wanted)
    if not plan.changed_keys:
        return plan
    with atomic():
        ChainGraph.lock()
        plan = plan_links(wanted)
        added = unsaved_links(plan.added, made_by_code=True)
        change_links(author, added=added, removed=plan.removed)
    return plan


def link_new_parents(keys: Collection[str], author: Actor) -> None:
    """Link the synced schedules that were waiting for one of these new schedules."""
    waiting = {key: each for key, each in defined_parents().items() if each.parent in keys}
    if not waiting:
        return
    # A schedule with other timing, or with another link, was synced from other code.
    synced = Schedule.objects.from_code().filter(left_code_at=None, kind=Schedule.Kind.MANUAL)
    unlinked = synced.filter(key__in=waiting).exclude(followed__made_by_code=True)
    found = set(unlinked.values_list("key", flat=True))
    write_links({key: each for key, each in waiting.items() if key in found}, author)


def is_required_by_code(link: ChainLink) -> bool:
    """Return whether the link belongs to an ``after()``, so that users must not change it."""
    if not link.follower.is_in_code:
        return False
    defined = defined_parents().get(link.follower.key)
    return link.made_by_code or defined == After(link.schedule.key, link.event)


def required_links() -> list[Link]:
    """Return all links for which ``is_required_by_code()`` is true."""
    in_code = ChainLink.objects.exclude(follower__defined_in="")
    links = in_code.select_related("schedule", "follower").order_by()
    return [Link(*link.natural_key()) for link in links if is_required_by_code(link)]


def _missing_parent_message(parent: str) -> str:
    message = _(
        "after: no schedule has the key %r, so this one runs only manually. Create that "
        "schedule, or correct the key."
    )
    nearest = difflib.get_close_matches(default_key(parent), defined_keys(), n=1)
    if nearest:
        return f"{message % parent} {_('Did you mean %r?') % nearest[0]}"
    return message % parent
