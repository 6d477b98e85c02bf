"""Import entries at once or by a plan, and find the schedules that have left their source."""

import dataclasses
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence

from django.utils.translation import gettext as _

from distcron_app.models import Schedule
from distcron_app.operations.actor import Actor
from distcron_app.transfer.importer import ImportEntry, ImportResult, import_rows
from distcron_app.transfer.link_updates import update_links


def import_schedules(
    wanted: Sequence[ImportEntry], author: Actor, *, dry_run: bool = False
) -> list[ImportResult]:
    """Create or update a schedule for each entry, then their chain links.

    Each batch is one transaction. For a schedule defined in code, only OVERRIDABLE_FIELDS may
    change. Permissions are not checked. Raise StaleVersion if a schedule was edited concurrently.
    """
    results = import_rows(wanted, author, dry_run=dry_run)
    return update_links(results, author, dry_run=dry_run)


def plan_import(
    entries: Sequence[ImportEntry],
    author: Actor,
    new_calendars: Collection[str] = (),
    *,
    if_missing: bool = False,
) -> list[ImportResult]:
    """Return the outcome of each entry, without writing anything.

    If an entry has a problem, the other entries of its group are refused too. If it would have
    created a schedule, every entry that links to that schedule is also refused.
    """
    if if_missing:
        entries = [dataclasses.replace(each, if_missing=True) for each in entries]
    rows = import_rows(entries, author, new_calendars, dry_run=True)
    while True:
        _refuse_dependents(rows)
        plan = update_links(rows, author, dry_run=True)
        _refuse_groups(plan)
        # Plan again without the newly refused entries, because the remaining links may form a
        # different graph.
        refused = [i for i, each in enumerate(plan) if each.problems and rows[i].is_accepted]
        if not refused:
            return plan
        for index in refused:
            rows[index] = _refused(rows[index], plan[index].problems)


def apply_plan(
    plan: Sequence[ImportResult], author: Actor, should_continue: Callable[[int], bool]
) -> list[ImportResult]:
    """Write the planned entries. If ``should_continue`` stops early, return the results so far."""
    pending = [index for index, each in enumerate(plan) if _needs_write(each)]
    entries = [dataclasses.replace(plan[i].wanted, checked=plan[i].checked) for i in pending]
    written = import_rows(
        entries, author, (), lambda count: should_continue(pending[count - 1] + 1), dry_run=False
    )
    results = dict(zip(pending, written, strict=False))
    end = pending[len(written)] if len(written) < len(pending) else len(plan)
    rows = [results.get(index, each) for index, each in enumerate(plan[:end])]
    return update_links(rows, author, dry_run=False)


def _refuse_dependents(rows: list[ImportResult]) -> None:
    """Refuse, transitively, the entries that link to a schedule that will not be created."""
    linking: dict[str, list[int]] = defaultdict(list)
    for index, each in enumerate(rows):
        if not (each.wanted.if_missing and each.before):
            for _event, key in (*(each.wanted.starts or ()), *each.wanted.after):
                linking[key].append(index)
    refused = [each.wanted for each in rows if not each.is_accepted]
    if not (refused and linking):
        return
    present = {each.wanted.key for each in rows if each.is_accepted}
    stored = set(Schedule.objects.order_by().values_list("key", flat=True))
    for entry in refused:
        is_missing = entry.key not in present and entry.key not in stored
        for index in linking.pop(entry.key, ()) if is_missing else ():
            if rows[index].is_accepted:
                rows[index] = _refused(rows[index], _because_of(entry))
                present.discard(rows[index].wanted.key)
                refused.append(rows[index].wanted)


def _refuse_groups(plan: list[ImportResult]) -> None:
    """Refuse the changes in each group that has a problem."""
    # As the cause for each group, choose the first entry with an error in its own fields, or else
    # the first entry with any problem.
    faulty = sorted((each for each in plan if each.problems), key=lambda each: bool(each.after))
    causes = {each.wanted.group: each.wanted for each in reversed(faulty)}
    for index, each in enumerate(plan):
        cause = each.wanted.group and causes.get(each.wanted.group)
        if cause and each.outcome != "unchanged" and not each.problems:
            plan[index] = _refused(each, _because_of(cause))


def _refused(result: ImportResult, problems: tuple[str, ...]) -> ImportResult:
    return dataclasses.replace(result, outcome="refused", changed=(), problems=problems)


def _because_of(entry: ImportEntry) -> tuple[str, ...]:
    return (_("Not imported because of the error in %s.") % entry.origin,)


def _needs_write(entry: ImportResult) -> bool:
    if entry.outcome == "unchanged" and entry.before is not None:
        return entry.wanted.imported_from not in (None, entry.before.imported_from)
    return entry.is_accepted


def removed_schedules(unmatched: Iterable[Schedule]) -> tuple[Schedule, ...]:
    """Return the unmatched schedules that an import reports as removed, sorted by key.

    Finished schedules are left out, because schedulers delete a one-off entry after its run.
    """
    rows = (row for row in unmatched if row.state != Schedule.State.EXHAUSTED)
    return tuple(sorted(rows, key=lambda row: row.key))


def unpaused(removed: Iterable[Schedule]) -> list[Schedule]:
    """Return the removed schedules that still need to be paused."""
    return [row for row in removed if row.state != Schedule.State.PAUSED]
