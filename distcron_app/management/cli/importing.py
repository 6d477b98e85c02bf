"""The plan, confirm, apply and report steps shared by the import subcommands."""

import contextlib
import dataclasses
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from distcron_app.management.cli.arguments import add_change_flags, add_if_missing, add_pairs
from distcron_app.management.cli.exits import INTERRUPTED, NOT_FOUND, PARTIAL, USAGE, Exit, Notice
from distcron_app.management.cli.lookup import (
    actor_kwargs,
    permitted_actor,
)
from distcron_app.management.cli.output.console import Cell, Column, Console
from distcron_app.management.cli.output.progress import (
    Progress,
    current_command_line,
    defer_interrupt,
)
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.actor import REASON_LENGTH, Actor
from distcron_app.operations.permissions import ADD_SCHEDULES, MANAGE_SCHEDULES
from distcron_app.queries.documents.schedules import LINK_CHANGE
from distcron_app.queries.json_schema import (
    BOOLEAN,
    OBJECT,
    STRING,
    Document,
    array,
    enum,
    nullable,
    record,
)
from distcron_app.queries.scheduling.duplicates import find_duplicates
from distcron_app.transfer import loading
from distcron_app.transfer.allowlists import required_settings, unsafe_entries
from distcron_app.transfer.documents import CalendarPlan
from distcron_app.transfer.importer import ImportEntry, ImportResult
from distcron_app.transfer.other_schedulers.scheduler_tables import SchedulerSource
from distcron_app.transfer.plans import apply_plan, plan_import, unpaused

STDIN = "-"
_RESULT = Document[ImportResult](
    **{"from": (STRING, lambda result: result.wanted.origin)},
    outcome=(enum("created", "changed", "unchanged", "refused"), lambda result: result.outcome),
    key=(nullable(STRING), lambda result: result.wanted.key or None),
    words=(STRING, lambda result: result.words),
    changed=(array(STRING), lambda result: list(result.changed)),
    problems=(array(STRING), lambda result: list(result.problems)),
    notes=(array(STRING), lambda result: _remarks(result)),
    links=(array(LINK_CHANGE), lambda result: [change.as_json() for change in result.links]),
)
IMPORT_REPORT = record(
    dry_run=BOOLEAN,
    new_calendars=array(STRING),
    required_settings=OBJECT,
    warnings=array(STRING),
    removed=array(record(key=STRING, outcome=enum("paused", "unchanged"))),
    schedules=array(_RESULT),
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


def import_from_scheduler(
    console: Console, options: dict[str, Any], verb: str, scheduler: SchedulerSource
) -> None:
    if not scheduler.is_present:
        message = _("%(name)s: table %(table)s not found in this database.")
        raise Exit(NOT_FOUND, message % {"name": scheduler.name, "table": scheduler.table})
    paused = pause_reason(options, scheduler.name)
    entries, removed = scheduler.compare(dict(options["job"]), paused)

    def switch_off(indexes: Sequence[int]) -> str:
        ids = [entries[index][0] for index in indexes]
        scheduler.switch_off(ids)
        scheduler.record_disabled(ids)
        if scheduler.static_entries():
            return _("Only database entries were disabled. Stop beat, or beat_schedule runs twice.")
        return _("Disabled the imported entries in %s.") % scheduler.name

    wanted = [item for _pk, item in entries]
    source = ImportSource(
        verb=verb,
        name=scheduler.name,
        wanted=wanted,
        switch_off=switch_off,
        removed=removed,
        twice_warning=scheduler.twice_warning(),
    )
    import_valid_entries(console, options, source)


def pause_reason(options: dict[str, Any], name: str) -> str:
    if not options["paused"]:
        return ""
    return _("Imported from %s. Resume it after disabling the original.") % name


@contextlib.contextmanager
def file_errors_as_exits(name: str) -> Iterator[None]:
    try:
        yield
    except FileNotFoundError:
        raise Exit(NOT_FOUND, _("%s: no such file.") % name) from None
    except (OSError, ValueError) as error:
        raise Exit(USAGE, f"{shown_name(name)}: {error}") from None


def shown_name(name: str) -> str:
    return "stdin" if name == STDIN else name


def read_input(name: str, limit: int) -> bytes:
    if name == STDIN:
        return loading.read_bytes(sys.stdin, limit)
    with Path(name).open("rb") as stream:
        return loading.read_bytes(stream, limit)


def import_valid_entries(console: Console, options: dict[str, Any], source: ImportSource) -> None:
    """Plan, confirm and apply an import from a crontab or another scheduler.

    Invalid entries are skipped and stay enabled at the source, which keeps running them.
    """
    actor = import_actor(options, source)
    if options["pause_removed"]:
        actions.PAUSE.check(actor.user)
        source = dataclasses.replace(source, pauses=unpaused(source.removed))
    results = plan = plan_import(source.wanted, actor, if_missing=options["if_missing"])
    if review_plan(console, options, source, plan):
        results = apply_with_progress(console, source, plan, actor)
        # If Ctrl-C interrupted the import, skip the pauses of --pause-removed. The schedule that
        # replaces a removed one may not have been imported yet.
        pauses = source.pauses if len(results) == len(plan) else ()
        reason = options["reason"] or (_("Removed from %s") % source.name)[:REASON_LENGTH]
        change = actions.PAUSE.perform(pauses, reason=reason, **actor_kwargs(actor.user))
        source = dataclasses.replace(source, pauses=change.changed)
        show_report(console, source, results, dry_run=False)
        _disable_at_source(console, options, source, results)
    if len(results) < len(plan):
        message = _("interrupted after %(done)d of %(all)d. To continue: %(command)s")
        params = {"done": len(results), "all": len(plan), "command": current_command_line()}
        raise Exit(INTERRUPTED, message % params)
    exit_if_skipped(results)


def import_actor(options: dict[str, Any], source: ImportSource) -> Actor:
    reason = options["reason"] or _("Imported from %s") % source.name
    return permitted_actor(options | {"reason": reason}, ADD_SCHEDULES, MANAGE_SCHEDULES)


def review_plan(
    console: Console, options: dict[str, Any], source: ImportSource, plan: Sequence[ImportResult]
) -> bool:
    """Show the plan and return whether to apply it. Raise Exit if the user declines."""
    if options["dry_run"]:
        show_report(console, source, plan, dry_run=True)
        console.dry_run_notice()
        return False
    counts: Counter[str] = Counter(item.outcome for item in plan)
    if source.pauses:
        counts["paused"] = len(source.pauses)
        message = _("Create %(created)d, update %(changed)d and pause %(paused)d schedules?")
        question = message % counts
    elif counts["created"] or counts["changed"]:
        question = _("Create %(created)d and update %(changed)d schedules?") % counts
    elif any(item.is_new for item in source.calendars):
        question = _("Create the new calendars?")
    else:
        return True
    if not options["yes"] and not console.options.as_json:
        show_report(console, source, plan, dry_run=True)
    console.confirm(question, confirmed=options["yes"])
    return True


def apply_with_progress(
    console: Console, source: ImportSource, plan: Sequence[ImportResult], actor: Actor
) -> list[ImportResult]:
    progress = Progress(console, len(plan), _("%(count)s of %(goal)s schedules"))
    with defer_interrupt() as stopped, progress:

        def should_continue(count: int) -> bool:
            progress.show(count)
            # One crontab line can produce several schedules, which share an origin. After Ctrl-C,
            # continue until the origin changes, so that no line is half imported.
            origins = [item.origin for item in source.wanted[count - 1 : count + 1]]
            return not stopped.is_set() or origins[0] == origins[-1]

        return apply_plan(plan, actor, should_continue)


def exit_if_skipped(entries: Sequence[ImportResult]) -> None:
    skipped = [item.wanted for item in entries if item.problems]
    if not skipped:
        return
    if all(entry.is_unneeded for entry in skipped):
        raise Notice(PARTIAL, _("Only entries that are not needed were skipped."))
    text = ngettext("%d entry was skipped.", "%d entries were skipped.", len(skipped))
    raise Exit(PARTIAL, text % len(skipped))


def add_scheduler_flags(parser: CommandParser) -> None:
    add_pairs(
        parser, "--job", _("Map a source task or function to a job; may be repeated."), "NAME=JOB"
    )
    add_source_flags(parser)
    add_import_flags(parser)


def add_source_flags(parser: CommandParser) -> None:
    parser.add_argument("--paused", action="store_true", help=_("Pause the new schedules."))
    parser.add_argument(
        "--disable-source",
        action="store_true",
        help=_("Disable imported entries at the source so that they do not run twice."),
    )
    parser.add_argument(
        "--pause-removed",
        action="store_true",
        help=_("Pause schedules that were imported earlier but are no longer in the source."),
    )


def add_import_flags(parser: CommandParser) -> None:
    add_if_missing(parser)
    add_change_flags(parser)


def _disable_at_source(
    console: Console, options: dict[str, Any], source: ImportSource, results: Sequence[ImportResult]
) -> None:
    """Disable the imported entries at the source, or warn that they would run twice."""
    indexes = [index for index, item in enumerate(results) if item.is_accepted]
    if source.switch_off is None or not indexes:
        return
    if options["disable_source"]:
        console.info(source.switch_off(indexes))
    elif not options["paused"] and source.twice_warning != "":
        text = _("Disable the imported entries in %s or they will run twice. See --disable-source.")
        console.info(source.twice_warning or text % source.name, "yellow")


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
            schedules=_RESULT.serialize_all(results),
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
        message = _("Imported earlier but no longer in the source, and left unchanged: %s.")
        yield message % ", ".join(row.key for row in kept)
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
