"""Apply the chain links of imported entries, once their schedules exist."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Sequence
from typing import TYPE_CHECKING

from distcron_app.database.bulk import batches
from distcron_app.db import atomic
from distcron_app.lifecycle import audit
from distcron_app.models import (
    ChainGraph,
)
from distcron_app.operations.actor import Actor
from distcron_app.operations.links import change_links
from distcron_app.transfer.by_key import read_by_key
from distcron_app.transfer.code_links import link_new_parents, required_links
from distcron_app.transfer.links import (
    Link,
    Links,
    link_problems,
    plan_additions,
    replace_links,
    stored_links,
    unsaved_links,
)

if TYPE_CHECKING:
    from distcron_app.transfer.importer import ImportResult


def update_links(
    results: list[ImportResult], author: Actor, *, dry_run: bool
) -> list[ImportResult]:
    """Update the chain links of all entries together, once their schedules exist."""
    if not dry_run:
        # First, so that a link that is both in code and in the input belongs to the code.
        link_new_parents({each.wanted.key for each in results if each.outcome == "created"}, author)
    incoming = [
        Link(parent, event, each.wanted.key)
        for each in results
        if each.is_accepted
        for event, parent in each.wanted.after
    ]
    results = _replace_outgoing(results, incoming, author, dry_run=dry_run)
    return _add_incoming(results, incoming, author, dry_run=dry_run) if incoming else results


def _add_incoming(
    results: list[ImportResult], links: Sequence[Link], author: Actor, *, dry_run: bool
) -> list[ImportResult]:
    coming = [each.wanted.key for each in results if each.is_accepted]
    with contextlib.nullcontext() if dry_run else atomic():
        if not dry_run:
            ChainGraph.lock()
        plan = plan_additions(links, coming)
        if not dry_run:
            change_links(author, added=unsaved_links(plan.added))
    problems: dict[str, list[str]] = {link.follower: [] for link in plan.added}
    for link, problem in plan.refusals():
        problems.setdefault(link.follower, []).append(problem)
    return [
        _with_new_links(each, "after", problems[each.wanted.key])
        if each.is_accepted and each.wanted.key in problems
        else each
        for each in results
    ]


def _replace_outgoing(
    results: list[ImportResult], kept: Sequence[Link], author: Actor, *, dry_run: bool
) -> list[ImportResult]:
    """Apply ``starts``. It removes neither the ``kept`` links nor those that code requires."""
    entries = [each.wanted for each in results if each.is_accepted]
    requested = {each.key: set(each.starts) for each in entries if each.starts is not None}
    if not requested:
        return results
    with contextlib.nullcontext() if dry_run else atomic():
        if not dry_run:
            ChainGraph.lock()
        stored = stored_links()
        created = {each.wanted.key for each in results if each.outcome == "created"}
        for entry in entries:
            if entry.if_missing and entry.key in requested.keys() - created:
                to_new = {(event, key) for event, key in requested[entry.key] if key in created}
                requested[entry.key] = {*stored[entry.key], *to_new}
        for parent, event, follower in (*kept, *required_links()):
            if parent in requested and (event, follower) in stored[parent]:
                requested[parent].add((event, follower))
        changed = {key: links for key, links in requested.items() if links != stored[key]}
        problems = link_problems(changed, stored, [each.key for each in entries]) if changed else {}
        for keys in () if dry_run else batches(sorted(changed.keys() - problems.keys())):
            rows = read_by_key(keys, lock=False)
            replace_links({rows[key]: changed[key] for key in keys})
            drafts = [
                author.draft(
                    "change", rows[key], before=_audited(stored[key]), after=_audited(changed[key])
                )
                for key in keys
            ]
            audit.record_all(drafts)
    return [
        _with_new_links(each, "starts", problems.get(each.wanted.key, ()))
        if each.is_accepted and each.wanted.key in changed
        else each
        for each in results
    ]


def _with_new_links(entry: ImportResult, name: str, problems: Sequence[str]) -> ImportResult:
    entry = dataclasses.replace(entry, problems=(*entry.problems, *problems))
    if entry.outcome == "created":
        return entry
    return dataclasses.replace(entry, outcome="changed", changed=(*entry.changed, name))


def _audited(links: Links) -> dict[str, list[str]]:
    return {"links": [f"{event} → {key}" for event, key in sorted(links)]}
