"""The report of an import, as a table or as JSON."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from django.conf import settings
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.models import Schedule
from distcron_app.queries.documents.schedules import LINK_CHANGE
from distcron_app.queries.json_schema import BOOLEAN, OBJECT, STRING, array, enum, nullable, record
from distcron_app.queries.scheduling.duplicates import find_duplicates
from distcron_app.transfer.allowlists import required_settings, unsafe_entries
from distcron_app.transfer.calendars import CalendarPlan
from distcron_app.transfer.importer import ImportEntry, ImportResult
from distcron_app.transfer.removals import removal_warning, unpaused

IMPORT_REPORT = record(
    dry_run=BOOLEAN,
    new_calendars=array(STRING),
    required_settings=OBJECT,
    warnings=array(STRING),
    removed=array(record(key=STRING, outcome=enum("paused", "unchanged"))),
    schedules=array(
        record(
            {"from": STRING},
            outcome=enum("created", "changed", "unchanged", "refused"),
            key=nullable(STRING),
            words=STRING,
            changed=array(STRING),
            problems=array(STRING),
            notes=array(STRING),
            links=array(LINK_CHANGE),
        )
    ),
)
_COLUMNS = (
    Column(title=gettext_lazy("FROM"), flexible=True),
    Column(title=gettext_lazy("OUTCOME")),
    Column(title=gettext_lazy("KEY"), flexible=True),
    Column(title=gettext_lazy("WHEN"), flexible=True),
    Column(title=gettext_lazy("NOTE"), flexible=True),
)
# Label, dry-run label, symbol and colour of each outcome.
_OUTCOMES = {
    "created": (gettext_lazy("created"), gettext_lazy("to create"), "✔", "green"),
    "changed": (gettext_lazy("changed"), gettext_lazy("to update"), "✔", "cyan"),
    "unchanged": (gettext_lazy("unchanged"), gettext_lazy("unchanged"), "●", "grey"),
    "refused": (gettext_lazy("skipped"), gettext_lazy("skipped"), "✖", "red"),
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ImportSource:
    """The entries (``wanted``) and other results of reading an import's input.

    ``switch_off`` disables entries at the source, given their indexes. ``removed`` holds the
    schedules whose entries are gone from the source, and ``pauses`` those of them that the import
    pauses. ``twice_warning`` replaces the warning that entries which stay enabled will run twice;
    "" omits it.
    """

    verb: str
    name: str
    wanted: Sequence[ImportEntry]
    calendars: Sequence[CalendarPlan] = ()
    warnings: Sequence[str] = ()
    switch_off: Callable[[Sequence[int]], str] | None = None
    removed: Sequence[Schedule] = ()
    pauses: Sequence[Schedule] = ()
    twice_warning: str | None = None


def show_report(
    console: Console, source: ImportSource, results: Sequence[ImportResult], *, dry_run: bool
) -> None:
    """Show each entry's outcome, the warnings and the settings that are still needed."""
    required, results = required_settings(source.wanted), _with_duplicates(results, source)
    warnings = [*source.warnings, *_warnings(source), *_removals(source)]
    new_calendars = [plan.calendar.name for plan in source.calendars if plan.is_new]
    if console.options.as_json:
        paused = set(source.pauses)
        console.json(
            source.verb,
            dry_run=dry_run,
            schedules=[_serialize(result) for result in results],
            new_calendars=new_calendars,
            required_settings=required,
            warnings=warnings,
            removed=[
                {"key": row.key, "outcome": "paused" if row in paused else "unchanged"}
                for row in source.removed
            ],
        )
    elif results:
        _show_table(console, results, dry_run=dry_run)
    else:
        console.info(_("%s contains no schedules.") % source.name)
    if source.pauses:
        planned = _("No longer in the source, and will be paused: %s.")
        message = planned if dry_run else _("No longer in the source, and now paused: %s.")
        console.info(message % ", ".join(row.key for row in source.pauses), "yellow")
    if new_calendars:
        console.info(_("New calendars: %s.") % ", ".join(new_calendars))
    if required:
        console.info(_("Add this to the end of your settings, then import again:"), "yellow")
        if not hasattr(settings, "DISTCRON"):
            console.info("DISTCRON = {}")
    for name, entries in required.items():
        console.info(f'DISTCRON["{name}"] = {entries!r}')
    for warning in warnings:
        console.info(warning, "yellow")


def _with_duplicates(results: Sequence[ImportResult], source: ImportSource) -> list[ImportResult]:
    """Return the results, with a note on each schedule that repeats another one."""
    rows = filter(None, (each.possible_duplicate for each in results))
    found = find_duplicates(rows, without=[row.key for row in source.pauses])
    notes = {each.key: f"{each.problem} {each.remedy}" for each in found}

    def with_note(result: ImportResult) -> ImportResult:
        entry = result.wanted
        if entry.key not in notes or not result.possible_duplicate:
            return result
        entry = dataclasses.replace(entry, notes=(*entry.notes, notes[entry.key]))
        return dataclasses.replace(result, wanted=entry)

    return list(map(with_note, results))


def _warnings(source: ImportSource) -> Iterator[str]:
    if unsafe := unsafe_entries(source.wanted):
        message = _(
            "Allowing %s lets anyone who can edit schedules run any command. A script is safer."
        )
        yield message % ", ".join(unsafe)
    message = _(
        "Calendar %(name)r differs and is left unchanged (%(changes)s). Edit it in the admin."
    )
    for plan in source.calendars:
        if plan.differences:
            yield message % {"name": plan.calendar.name, "changes": "; ".join(plan.differences)}


def _removals(source: ImportSource) -> Iterator[str]:
    paused = set(source.pauses)
    if kept := [row for row in source.removed if row not in paused]:
        yield removal_warning(kept)
    if unpaused(kept) and not paused:
        yield _("To pause them, add --pause-removed.")


def _show_table(console: Console, results: Sequence[ImportResult], *, dry_run: bool) -> None:
    rows = [_row(result, dry_run=dry_run) for result in results]
    if console.out.is_tty and not console.options.is_wide:
        # Print notes separately so that errors are never truncated.
        console.table(_COLUMNS[:-1], [row[:-1] for row in rows])
        console.details([(result.wanted.origin, _notes(result)) for result in results])
    else:
        console.table(_COLUMNS, rows)
    counts: Counter[str] = Counter(result.outcome for result in results)
    parts = (
        f"{counts[outcome]} {style[1] if dry_run else style[0]}"
        for outcome, style in _OUTCOMES.items()
        if counts[outcome]
    )
    console.info(", ".join(parts))


def _row(result: ImportResult, *, dry_run: bool) -> list[Cell | str]:
    done, planned, symbol, colour = _OUTCOMES[result.outcome]
    return [
        result.wanted.origin,
        Cell(f"{symbol} {planned if dry_run else done}", colour),
        result.wanted.key[:100] or "-",
        result.words,
        _notes(result),
    ]


def _notes(result: ImportResult) -> str:
    notes = [*result.problems, *map(str, result.links), *_remarks(result)]
    if result.outcome == "created" and result.wanted.paused:
        notes.insert(0, _("Created paused."))
    if result.changed:
        notes.insert(0, _("Changed fields: %s.") % ", ".join(result.changed))
    return " ".join(notes)


def _serialize(result: ImportResult) -> dict[str, Any]:
    return {
        "from": result.wanted.origin,
        "outcome": result.outcome,
        "key": result.wanted.key or None,
        "words": result.words,
        "changed": list(result.changed),
        "problems": list(result.problems),
        "notes": _remarks(result),
        "links": [change.as_json() for change in result.links],
    }


def _remarks(result: ImportResult) -> list[str]:
    warnings = [*filter(None, [result.job_warning]), *result.alert_notes]
    return [*result.wanted.notes, *warnings, *_pause_notes(result)]


def _pause_notes(result: ImportResult) -> list[str]:
    if result.wanted.paused and result.before and result.before.state == Schedule.State.ACTIVE:
        return [_("It stays active: an import only pauses new schedules.")]
    is_enabled = result.wanted.imported_from is not None and not result.wanted.paused
    if is_enabled and result.before and result.before.state == Schedule.State.PAUSED:
        return [_("It stays paused: an import does not resume schedules.")]
    return []
