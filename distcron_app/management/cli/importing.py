"""The plan, confirm and apply steps shared by the import subcommands."""

from __future__ import annotations

import contextlib
import dataclasses
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from django.core.management.base import CommandParser
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.management.cli.arguments import (
    add_change_flags,
    add_if_missing,
    add_pairs,
)
from distcron_app.management.cli.exits import INTERRUPTED, NOT_FOUND, PARTIAL, USAGE, Exit, Notice
from distcron_app.management.cli.lookup import actor_kwargs, actor_name, permitted_user
from distcron_app.management.cli.output.console import Console
from distcron_app.management.cli.output.import_report import ImportSource, show_report
from distcron_app.management.cli.output.progress import (
    Progress,
    current_command_line,
    defer_interrupt,
)
from distcron_app.operations import actions
from distcron_app.operations.actor import REASON_LENGTH, Actor
from distcron_app.operations.permissions import ADD_SCHEDULES, MANAGE_SCHEDULES
from distcron_app.transfer import files
from distcron_app.transfer.importer import ImportResult
from distcron_app.transfer.other_schedulers.scheduler_tables import SchedulerSource
from distcron_app.transfer.plans import apply_plan, plan_import
from distcron_app.transfer.removals import unpaused

STDIN = "-"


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
        raise Exit(USAGE, f"{'stdin' if name == STDIN else name}: {error}") from None


def read_input(name: str, limit: int) -> bytes:
    if name == STDIN:
        return files.read_bytes(sys.stdin, limit)
    with Path(name).open("rb") as stream:
        return files.read_bytes(stream, limit)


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
    user = permitted_user(options["user"], ADD_SCHEDULES, MANAGE_SCHEDULES)
    return Actor(
        actor_name(user),
        user,
        via="cli",
        reason=options["reason"] or _("Imported from %s") % source.name,
    )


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
    with defer_interrupt() as stopped:

        def should_continue(count: int) -> bool:
            progress.show(count)
            # One crontab line can produce several schedules, which share an origin. After Ctrl-C,
            # continue until the origin changes, so that no line is half imported.
            origins = [item.origin for item in source.wanted[count - 1 : count + 1]]
            return not stopped.is_set() or origins[0] == origins[-1]

        try:
            return apply_plan(plan, actor, should_continue)
        finally:
            progress.end()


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
