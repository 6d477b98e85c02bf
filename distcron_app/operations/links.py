"""Change chain links. The admin, the importers, both APIs and the sync all call this."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Literal, NamedTuple

from django.utils.translation import gettext as _

from distcron_app.database import instances
from distcron_app.database.bulk import batches, update_rows
from distcron_app.database.connection import atomic
from distcron_app.lifecycle import audit
from distcron_app.models import ChainGraph, ChainLink, Schedule
from distcron_app.operations.actor import Actor
from distcron_app.operations.link_plans import Link, LinkPlan, LinkRequest, plan_links
from distcron_app.queries.scheduling.schedules import Chains


class LinkChange(NamedTuple):
    """One line of a report on chain links, such as "Adds the link …".

    ``is_last`` marks a removal that leaves the follower without a parent.
    """

    link: Link
    outcome: Literal["added", "removed", "kept", "skipped"]
    is_last: bool = False

    def __str__(self) -> str:
        messages = {
            "added": _("Adds the link %s."),
            "removed": _("Removes the link %s."),
            "kept": _("Keeps the link %s, although it is not listed."),
            "skipped": _("Skips the link %s, because its parent does not exist."),
        }
        text = messages[self.outcome] % str(self.link)
        last = _("That leaves %s without a parent.") % self.link.follower
        return f"{text} {last}" if self.is_last else text

    def as_json(self) -> dict[str, str]:
        return {**self.link._asdict(), "outcome": self.outcome}


def change_links(
    request: LinkRequest, author: Actor, *, trusted: bool = False, dry_run: bool = False
) -> LinkPlan:
    """Apply and audit the requested link changes, and return the plan.

    Nothing is written if a link is refused. Unless ``trusted``, a change needs the permissions of
    the jobs at both ends of the link. The graph is locked only if there is something to write.
    """
    user = None if trusted else author.user
    plan = plan_links(request, user)
    if dry_run or not plan.needs_write:
        return plan
    with atomic():
        ChainGraph.lock()
        plan = plan_links(request, user)
        if plan.needs_write:
            _write(plan, request.edits)
            for drafts in batches(_drafts(plan, author)):
                audit.record_all(drafts)
    return plan


def link_new_parents(keys: Iterable[str], author: Actor) -> None:
    """Create the links of the ``after()`` definitions that name one of these new keys.

    Permissions are not checked here; ``key_permissions()`` has those needed to use such a key.
    """
    change_links(LinkRequest(new_keys=set(keys)), author, trusted=True)


def describe_changes(plan: LinkPlan) -> list[LinkChange]:
    """Return the removed links, and then the added ones."""
    linked = {link.follower for link in plan.final}
    return [
        *(LinkChange(link, "removed", link.follower not in linked) for link in plan.removed),
        *(LinkChange(link, "added") for link in plan.added),
    ]


def outgoing_text(schedule_id: int, chains: Chains) -> list[str]:
    """Describe a schedule's outgoing links for the audit log."""
    return [f"{link.event} → {link.follower.key}" for link in chains.starts.get(schedule_id, ())]


def _write(plan: LinkPlan, edits: Mapping[Link, Link]) -> None:
    rows = plan.schedules
    # Write the schedules before their links, which is the order in which a claim locks them.
    lost = {rows[key].pk: [parent] for key, parent in plan.lost_parents.items()}
    update_rows(Schedule, ["lost_parent"], lost)
    removed, added = {link: plan.stored[link] for link in plan.removed}, []
    for link in plan.added:
        row = ChainLink(schedule=rows[link.parent], event=link.event, follower=rows[link.follower])
        row.made_by_code, row.is_planned = link in plan.from_code, True
        if edits.get(link) in removed:
            row.pk = removed.pop(edits[link])
            row.save()
        else:
            added.append(row)
    for ids in batches(removed.values()):
        ChainLink.objects.filter(pk__in=ids).delete()
    for batch in batches(added):
        instances.append(batch)


def _drafts(plan: LinkPlan, author: Actor) -> Iterator[audit.Draft]:
    """Yield audit entries: all links of each changed parent, and the changes of each follower."""
    for end, field, template, sides in (
        ("parent", "links", "{event} → {follower}", (plan.stored, plan.final)),
        ("follower", "after", "{parent} {event}", (plan.removed, plan.added)),
    ):
        old, new = (_texts(links, end, template) for links in sides)
        for key in sorted({getattr(link, end) for link in plan.changed}):
            before, after = {field: old[key]}, {field: new[key]}
            yield author.draft("change", plan.schedules[key], before=before, after=after)


def _texts(links: Iterable[Link], end: str, template: str) -> dict[str, list[str]]:
    """Describe the links, grouped by the key at their ``end``."""
    texts = defaultdict(list)
    for link in sorted(links):
        texts[getattr(link, end)].append(template.format(**link._asdict()))
    return texts
