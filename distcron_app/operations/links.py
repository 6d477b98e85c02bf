"""Add and remove single chain links."""

from __future__ import annotations

from collections.abc import Sequence

from distcron_app.database.bulk import batches
from distcron_app.lifecycle import audit
from distcron_app.models import ChainLink
from distcron_app.operations.actor import Actor
from distcron_app.queries.schedules import Chains, read_chains


def change_links(
    author: Actor, *, added: Sequence[ChainLink] = (), removed: Sequence[ChainLink] = ()
) -> None:
    """Write the links, and audit the change on the schedules at both of their ends.

    The caller holds ``ChainGraph.lock()``, and has checked the permissions and ruled out cycles.
    """
    parents = {link.schedule_id: link.schedule for link in (*added, *removed)}
    followers = {link.follower.pk: link.follower for link in (*added, *removed)}
    if not parents:
        return
    before = read_chains(list(parents))
    for ids in batches(link.pk for link in removed):
        ChainLink.objects.filter(pk__in=ids).delete()
    for links in batches(added):
        ChainLink.objects.bulk_create(links)
    after = read_chains(list(parents))
    drafts = []
    for pk, parent in parents.items():
        old, new = {"links": outgoing_text(pk, before)}, {"links": outgoing_text(pk, after)}
        drafts.append(author.draft("change", parent, before=old, after=new))
    for pk, follower in followers.items():
        old, new = _incoming_text(pk, removed), _incoming_text(pk, added)
        drafts.append(author.draft("change", follower, before=old, after=new))
    audit.record_all(drafts)


def outgoing_text(schedule_id: int, chains: Chains) -> list[str]:
    """Describe a schedule's outgoing links for the audit log."""
    return [f"{link.event} → {link.follower.key}" for link in chains.starts.get(schedule_id, ())]


def _incoming_text(schedule_id: int, links: Sequence[ChainLink]) -> dict[str, list[str]]:
    own = [link for link in links if link.follower_id == schedule_id]
    return {"after": [f"{link.schedule.key} {link.event}" for link in own]}
