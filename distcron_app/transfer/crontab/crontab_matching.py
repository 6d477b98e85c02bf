"""Match crontab lines with the schedules that earlier imports created.

A line has no identifier, so a schedule records its source and digests of its command in
``imported_from``. Only that source may change the schedule.
"""

from __future__ import annotations

import dataclasses
import hashlib
import json
import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any

from distcron_app.errors import TimetableError
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.commands.shell_environment import HOME
from distcron_app.models import AuditEntry, Schedule
from distcron_app.timetable.grammar import canonical
from distcron_app.transfer.crontab.commands import CRON_PATH, Step
from distcron_app.transfer.crontab.crontab_entries import Entry
from distcron_app.transfer.keys import command_name
from distcron_app.transfer.removals import removed_schedules

PIPE = "-"
# A schedule from an older import, which has no ``imported_from``, begins its script with exports of
# the crontab's variables. These exports are ignored when commands are compared.
_EXPORTS = re.compile(r"""^(?:export \w+=(?:'[^']*'|"'"|[^\s;'"])*; )*""")


@dataclasses.dataclass(frozen=True, slots=True, eq=False)
class _Stored:
    row: Schedule
    record: Mapping[str, Any]
    is_own: bool


def source_record(entry: Entry, source: str) -> dict[str, Any]:
    """Return the value of ``imported_from`` for the first schedule of a line."""
    chosen = entry.translations[0]
    return {
        "source": source,
        "command": _command(chosen.steps),
        "name": command_name(chosen.steps[0]),
        "timing": _timing(entry.line.rule, entry.timezone),
    }


def keeps_positions(entry: Entry, stored: Mapping[int, Schedule]) -> bool:
    """Return whether each stored schedule still matches the command at its place in the line.

    Commands may have been appended to the line since the import. ``stored`` has the line's
    schedules by position.
    """
    steps, first = entry.translations[0].steps, stored[0]
    imported = (first.imported_from or {}).get("command") or _command_of_row(first)
    for count in range(len(steps), 0, -1):
        if _command(steps[:count]) == imported:
            # The stored digest covers only the commands that the line had at its last full import.
            # Schedules that a later import with --if-missing has appended must be compared one by
            # one.
            appended = stored.keys() & range(count, len(steps))
            return all(_words(stored[i].arguments) == _words(steps[i].arguments) for i in appended)
    return False


class Matches:
    """The stored schedule for each line, by line number.

    ``own`` schedules came from this source and may be updated. ``equivalent`` ones came from
    elsewhere but already run the line. ``similar`` ones run its command in another way.
    """

    def __init__(self, entries: Sequence[Entry], *, source: str | None, file_name: str) -> None:
        self.followers: dict[str, dict[int, Schedule]] = defaultdict(dict)
        self._free = dict.fromkeys(self._load(source, file_name))
        self._open = {entry.line.number: entry for entry in entries if entry.translations}
        self._commands = {number: _commands(entry) for number, entry in self._open.items()}
        self.own = self._match_own("command", "timing")
        self.own |= self._match_own("command")
        self.own |= self._match_own("name", "timing")
        self.equivalent = self._match(_behaviours_of_row, self._behaviours_of_entry)
        self.similar = self._match(
            lambda stored: [stored.record["command"]],
            lambda entry: self._commands[entry.line.number],
        )
        self.removed = removed_schedules(stored.row for stored in self._free if stored.is_own)

    def _load(self, source: str | None, file_name: str) -> Iterable[_Stored]:
        rows = Schedule.objects.filter(left_code_at=None).order_by("pk")
        built_in = rows.filter(job__in=(MANAGEMENT_COMMAND, SHELL_COMMAND))
        # Find the schedules that were created as copies. A copy inherits notes that name the
        # crontab, so the test below would otherwise mistake it for the schedule of a line.
        additions = AuditEntry.objects.filter(object_type="schedule", verb=AuditEntry.Verb.ADD)
        copies = set(additions.filter(after__has_key="copy_of").values_list("object_id", flat=True))
        for row in built_in | rows.filter(imported_from__isnull=False):
            record = row.imported_from or {}
            if "step" in record:
                self.followers[record["first"]][record["step"]] = row
            elif "command" in record:
                yield _Stored(row, record, record["source"] == source)
            elif isinstance(row.arguments, dict):
                # This schedule has no ``imported_from``, but may come from an older import. Every
                # import names the file in the notes, so recognize the source by those.
                is_own = source is not None and f" {file_name}, " in row.notes
                is_own = is_own and str(row.pk) not in copies
                timing = _timing(row.cron, row.timezone)
                command = _command_of_row(row)
                yield _Stored(row, {"command": command, "timing": timing}, is_own)

    def _match_own(self, *names: str) -> dict[int, Schedule]:
        def of_row(stored: _Stored) -> list[Hashable]:
            return [tuple(map(stored.record.get, names))] if stored.is_own else []

        def of_entry(entry: Entry) -> list[Hashable]:
            record = source_record(entry, "")
            variants = (record | {"command": each} for each in self._commands[entry.line.number])
            return [tuple(map(variant.get, names)) for variant in variants]

        return self._match(of_row, of_entry)

    def _behaviours_of_entry(self, entry: Entry) -> list[Hashable]:
        timing = _timing(entry.line.rule, entry.timezone)
        contexts = [*(_context(each.steps[0].arguments) for each in entry.translations), None]
        commands = self._commands[entry.line.number]
        return [(command, timing, context) for command in commands for context in contexts]

    def _match(
        self,
        of_row: Callable[[_Stored], Sequence[Hashable]],
        of_entry: Callable[[Entry], Sequence[Hashable]],
    ) -> dict[int, Schedule]:
        """Pair each unmatched line with the oldest unmatched schedule that shares a signature.

        ``of_row`` returns the signatures of a schedule, and ``of_entry`` those of a line. The
        result is by line number.
        """
        index: dict[Hashable, list[_Stored]] = defaultdict(list)
        for stored in reversed(self._free):
            for signature in of_row(stored):
                index[signature].append(stored)
        matched = {}
        for number, entry in list(self._open.items()) if index else ():
            if candidates := next(filter(None, map(index.get, of_entry(entry))), None):
                stored = candidates.pop()
                matched[number] = stored.row
                # The schedule may be matched already, because a schedule with several expressions
                # is exported as several lines.
                self._free.pop(stored, None)
                del self._open[number]
        return matched


def _behaviours_of_row(stored: _Stored) -> list[Hashable]:
    row = stored.row
    if row.kind != Schedule.Kind.CRON or row.state == Schedule.State.EXHAUSTED:
        return []
    context = _context(row.arguments) if row.arguments.get("env") else None
    timings = (_timing(rule, row.timezone) for rule in row.cron.splitlines())
    return [(stored.record["command"], timing, context) for timing in timings]


def _commands(entry: Entry) -> list[str]:
    """Return a digest for each form in which the line may have been imported."""
    shell = entry.translations[-1].steps[0].arguments["argv"][0]
    verbatim = _digest([[";", _words({"argv": [shell, "-c", entry.line.command]})]])
    translated = [_command(each.steps) for each in entry.translations]
    return list(dict.fromkeys([*translated, verbatim]))


def _command_of_row(row: Schedule) -> str:
    return _digest([[";", _words(row.arguments)]])


def _command(steps: Sequence[Step]) -> str:
    pairs = enumerate(steps)
    return _digest([[step.operator if i else ";", _words(step.arguments)] for i, step in pairs])


def _words(arguments: Mapping[str, Any]) -> object:
    argv = arguments.get("argv")
    if not isinstance(argv, list):
        return [arguments.get("command"), arguments.get("args") or []]
    return _EXPORTS.sub("", str(argv[2])) if len(argv) == 3 and argv[1] == "-c" else argv


def _context(arguments: Mapping[str, Any]) -> str:
    env = {"PATH": CRON_PATH, **(arguments.get("env") or {})}
    return _digest([env, arguments.get("cwd") or HOME])


def _timing(expression: str, timezone: str) -> str:
    try:
        return f"{canonical(expression)} {timezone}"
    except TimetableError:
        return f"{expression} {timezone}"


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:32]
