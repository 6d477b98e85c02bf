"""Plan an import without writing, then apply exactly that plan."""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence

from django.utils.translation import gettext as _

from distcron_app.operations.actor import Actor
from distcron_app.transfer.importer import ImportEntry, ImportResult, import_schedules


def plan_import(
    entries: Sequence[ImportEntry],
    author: Actor,
    new_calendars: Collection[str] = (),
    *,
    if_missing: bool = False,
) -> list[ImportResult]:
    """Return the outcome of each entry.

    An entry with a problem takes its group with it, and every entry that would start it.
    """
    if if_missing:
        entries = [dataclasses.replace(each, if_missing=True) for each in entries]
    plan = import_schedules(entries, author, dry_run=True, coming_calendars=new_calendars)
    groups: dict[str, list[int]] = defaultdict(list)
    starters: dict[str, list[int]] = defaultdict(list)
    for index, each in enumerate(entries):
        groups[each.group] += [index] if each.group else []
        for _event, key in each.starts or ():
            starters[key].append(index)
    refused = [index for index, each in enumerate(plan) if each.problems]
    for index in refused:
        entry = plan[index] = dataclasses.replace(plan[index], outcome="refused", changed=())
        dependents = groups.pop(entry.wanted.group, [])
        dependents += starters.pop(entry.wanted.key, []) if entry.before is None else []
        problem = _("Not imported because of the error in %s.") % entry.wanted.origin
        for other in dependents:
            if plan[other].outcome != "unchanged" and not plan[other].problems:
                plan[other] = dataclasses.replace(plan[other], problems=(problem,))
                refused.append(other)
    return plan


def apply_plan(
    plan: Sequence[ImportResult], author: Actor, should_continue: Callable[[int], bool]
) -> list[ImportResult]:
    """Write the planned entries. If ``should_continue`` stops that, return the earlier ones."""
    pending = [index for index, each in enumerate(plan) if _needs_write(each)]
    entries = [dataclasses.replace(plan[i].wanted, checked=plan[i].checked) for i in pending]
    written = import_schedules(
        entries, author, should_continue=lambda count: should_continue(pending[count - 1] + 1)
    )
    results = dict(zip(pending, written, strict=False))
    end = pending[len(written)] if len(written) < len(pending) else len(plan)
    return [results.get(index, each) for index, each in enumerate(plan[:end])]


def _needs_write(entry: ImportResult) -> bool:
    if entry.outcome == "unchanged" and entry.before is not None:
        return entry.wanted.imported_from not in (None, entry.before.imported_from)
    return entry.is_accepted
