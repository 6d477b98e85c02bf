"""Turn the lines of a crontab into schedules, matching them with those of earlier imports.

A line has no identifier, so a schedule records its source and digests of its command in
``imported_from``. Only that source may change the schedule.
"""

import codecs
import dataclasses
import hashlib
import json
import os
import re
import shlex
import socket
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.conf import get_config, is_email_address
from distcron_app.errors import TimetableError
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND, SHELL_COMMAND
from distcron_app.jobs.commands.shell_environment import HOME
from distcron_app.jobs.definitions import default_name
from distcron_app.models import AuditEntry, Schedule
from distcron_app.timetable.crontab import disabled_lines, read_lines
from distcron_app.timetable.grammar import canonical
from distcron_app.transfer.allowlists import is_secret
from distcron_app.transfer.crontab.commands import CRON_PATH, Step
from distcron_app.transfer.crontab.crontab_entries import (
    Entry,
    not_allowed,
    read_entry,
    with_policies,
)
from distcron_app.transfer.importer import ImportEntry
from distcron_app.transfer.keys import KeyAllocator, command_name
from distcron_app.transfer.plans import removed_schedules

_IGNORED = frozenset({"MAILFROM", "RANDOM_DELAY"})
_KEY_WORD = re.compile(r"-{0,2}[A-Za-z][A-Za-z_-]{1,24}")
_PIPE = "-"
# A schedule from an older import, which has no ``imported_from``, begins its script with exports of
# the crontab's variables. These exports are ignored when commands are compared.
_EXPORTS = re.compile(r"""^(?:export \w+=(?:'[^']*'|"'"|[^\s;'"])*; )*""")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ParsedCrontab:
    """The import entries of a crontab (``wanted``). ``lines`` has the line number of each.

    ``ignored`` lists variables that have no effect, and ``warnings`` has other problems of the file
    as a whole. ``unreadable`` has the numbers of the lines that could not be parsed. ``removed``
    holds the schedules whose lines are gone or unreadable.
    """

    wanted: tuple[ImportEntry, ...]
    lines: tuple[int, ...]
    ignored: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    removed: tuple[Schedule, ...] = ()
    unreadable: tuple[int, ...] = ()


def read_crontab(
    text: str,
    *,
    name: str,
    timezone: str,
    has_users: bool,
    with_shell: bool,
    paused: str = "",
    source: str = "",
    if_missing: bool = False,
) -> ParsedCrontab:
    """Return the schedules of the crontab file ``name``. Raise ValueError beyond a limit.

    With ``has_users`` a user name precedes each command. With ``with_shell`` a command that needs
    a shell gets one. ``source`` identifies the crontab across imports; the default is this host
    and the file's path. With ``if_missing``, a line whose chain has changed keeps its schedules.
    """
    lines = list(read_lines(text, has_users=has_users))
    entries = [read_entry(line, timezone=timezone, with_shell=with_shell) for line in lines]
    entries = with_policies(entries)
    builder = _ScheduleBuilder(
        entries, name=name, source=source, paused=paused, if_missing=if_missing
    )
    entries = [entry for entry in entries if not entry.line.is_disabled]
    pairs = [(entry.line.number, each) for entry in entries for each in builder.build(entry)]
    return ParsedCrontab(
        wanted=tuple(each for _number, each in pairs),
        lines=tuple(number for number, _each in pairs),
        ignored=tuple(sorted(_IGNORED.intersection(lines[-1].variables if lines else ()))),
        warnings=(*_warnings(entries), *builder.warnings),
        removed=builder.matches.removed,
        unreadable=tuple(
            entry.line.number
            for entry in entries
            if not entry.translations and entry.line.rule.lower() != "@reboot"
        ),
    )


def _warnings(entries: Sequence[Entry]) -> Iterator[str]:
    paths = {entry.translations[0].manage_path for entry in entries if entry.translations}
    projects = sorted(path for path in paths if re.fullmatch(r"/[^\0]*manage\.py", path))
    if len(projects) > 1:
        message = _(
            "The crontab calls several projects, but all commands will run in this one: %s."
        )
        yield message % ", ".join(projects)


class _ScheduleBuilder:
    """Build the schedules of each line, reusing the keys of earlier imports."""

    def __init__(
        self, entries: Sequence[Entry], *, name: str, source: str, paused: str, if_missing: bool
    ) -> None:
        self._if_missing = if_missing
        self.warnings: list[str] = []
        self._name, self._paused, self._is_named = name, paused, bool(source)
        self._path = _PIPE if name == _PIPE else os.path.abspath(name)
        self._source = source or (
            _PIPE if name == _PIPE else f"{socket.gethostname()}:{self._path}"
        )
        # Standard input has no path, so match it with an earlier import only through --source.
        identity = self._source if source or name != _PIPE else None
        self.matches = Matches(entries, source=identity, file_name=name)
        self._keys = KeyAllocator()
        self._variants: dict[str, set[str]] = defaultdict(set)
        for entry in entries:
            for step in entry.translations[0].steps if entry.translations else ():
                self._variants[command_name(step)].add(repr(step.arguments.get("args")))

    def build(self, entry: Entry) -> list[ImportEntry]:
        origin = _("line %d") % entry.line.number
        if problem := entry.problem or self._ambiguity(entry):
            columns = {"cron": entry.line.rule[:200]}
            return [ImportEntry(key="", origin=origin, columns=columns, problem=problem)]
        if row := self.matches.equivalent.get(entry.line.number):
            note = _("An existing schedule (%s) already has this command and timing.")
            return [
                ImportEntry(key=row.key, origin=origin, notes=(note % row.get_state_display(),))
            ]
        schedules = self._schedules(entry, origin)
        if missing := not_allowed(entry.translations[0]):
            problem = _("The settings do not allow %s yet.") % ", ".join(e for _s, e in missing)
            return [dataclasses.replace(s, problem=problem, not_allowed=missing) for s in schedules]
        return schedules

    def _ambiguity(self, entry: Entry) -> str:
        """Return an error if an earlier import may or may not be of this crontab, or "".

        This happens if both came from standard input, or from the same path on different hosts.
        """
        row = self.matches.similar.get(entry.line.number)
        other = (row.imported_from or {}).get("source", "") if row else ""
        if row is None or self._is_named or other.split(":", 1)[-1] != self._path:
            return ""
        message = _(
            "Schedule %(key)s already runs this command. To update it, add --source %(source)s. "
            "If this is a different crontab, give it a name with --source NAME."
        )
        return message % {"key": row.key, "source": shlex.quote(other)}

    def _schedules(self, entry: Entry, origin: str) -> list[ImportEntry]:
        steps = entry.translations[0].steps
        first = self.matches.own.get(entry.line.number)
        stored = {0: first, **self.matches.followers[first.key]} if first else {}
        is_chain = max(len(steps), len(stored)) > 1
        if self._if_missing and stored and is_chain and not _keeps_positions(entry, stored):
            return self._keep_line(entry, stored, origin)
        keys = [stored[i].key if i in stored else self._new_key(s) for i, s in enumerate(steps)]
        links = _chain_links(steps, keys)
        schedules = []
        for index, (step, key) in enumerate(zip(steps, keys, strict=True)):
            columns = _columns(entry, step)
            if index not in stored:
                file = "stdin" if self._name == _PIPE else self._name
                place = {"file": file, "number": entry.line.number}
                columns["name"] = default_name(key)
                columns["notes"] = _("From %(file)s, line %(number)d.") % place
            if index:
                columns |= {"kind": Schedule.Kind.MANUAL, "cron": ""}
                record = {"source": self._source, "first": keys[0], "step": index}
                notes = [_("Chained after %s.") % keys[index - 1]]
            else:
                record = _source_record(entry, self._source)
                notes = [*entry.notes, *_variable_notes(entry), *self._similar_notes(entry)]
            schedules.append(
                ImportEntry(
                    key=key,
                    origin=origin,
                    columns=columns,
                    paused="" if index else self._paused,
                    starts=links[index] if is_chain else None,
                    starts_among={row.key for row in stored.values()},
                    notes=tuple(notes),
                    imported_from=record,
                    group=origin,
                )
            )
        return schedules

    def _keep_line(
        self, entry: Entry, stored: dict[int, Schedule], origin: str
    ) -> list[ImportEntry]:
        """Return entries that leave a changed line's schedules as they are, and add a warning.

        With --if-missing, the stored schedules of a chain are not updated. Adding new steps to the
        old ones would then repeat one command and lose another.
        """
        message = _(
            "The commands of line %d have changed, but its schedules stay as they are. To update "
            "them, import without --if-missing."
        )
        self.warnings.append(message % entry.line.number)
        return [ImportEntry(key=stored[index].key, origin=origin) for index in sorted(stored)]

    def _new_key(self, step: Step) -> str:
        """Return a new key that is based on the step's command.

        If the crontab calls that command with different arguments, the key also has the step's
        first argument, provided that this argument is a plain word.
        """
        name, args = command_name(step), step.arguments.get("args") or [""]
        if len(self._variants[name]) > 1 and _KEY_WORD.fullmatch(args[0]):
            name = f"{name} {args[0]}"
        return self._keys.allocate(name)

    def _similar_notes(self, entry: Entry) -> Iterator[str]:
        if row := self.matches.similar.get(entry.line.number):
            yield _("Schedule %s also runs this command, and is left unchanged.") % row.key


def _chain_links(steps: Sequence[Step], keys: Sequence[str]) -> list[list[tuple[str, str]]]:
    """Return the chain links of each step, as (event, key) pairs.

    For success and for failure, the link leads to the next step that the shell would run.
    """
    links: list[list[tuple[str, str]]] = [[] for _step in steps]
    for index in range(len(steps)):
        for event, skipped in (("succeeded", "||"), ("failed", "&&")):
            later = [i for i in range(index + 1, len(steps)) if steps[i].operator != skipped]
            links[index] += [(event, keys[i]) for i in later[:1]]
    return links


def _columns(entry: Entry, step: Step) -> dict[str, Any]:
    columns = {
        "job": step.job,
        "arguments": step.arguments,
        "kind": Schedule.Kind.CRON,
        "cron": entry.line.rule,
        "timezone": entry.timezone,
        **step.policies,
    }
    if addresses := list(filter(is_email_address, _recipients(entry))):
        columns["notify"] = " ".join(addresses)
    return columns


def _recipients(entry: Entry) -> list[str]:
    return entry.line.variables.get("MAILTO", "").replace(",", " ").replace(";", " ").split()


def _variable_notes(entry: Entry) -> Iterator[str]:
    variables = entry.line.variables
    if invalid := [each for each in _recipients(entry) if not is_email_address(each)]:
        yield _("MAILTO: %s is not an email address.") % ", ".join(invalid)
    is_muted = "MAILTO" in variables and not _recipients(entry)
    if is_muted and (default := get_config().notify):
        message = _("MAILTO is empty, but alerts go to %s unless you set notify=nobody.")
        yield message % ", ".join(default)
    for name, value in variables.items():
        is_zone = name.upper() in ("TZ", "CRON_TZ") and "CRON_TZ" not in variables
        if is_zone and value != entry.timezone:
            yield _("%s does not set the schedule's time zone. Use CRON_TZ or --timezone.") % name
    secrets = set()
    for step in entry.translations[0].steps:
        words = " ".join(step.arguments.get("argv") or step.arguments.get("args") or ())
        pairs = [*step.arguments.get("env", {}).items(), *re.findall(r"\b(\w++)=(\S+)", words)]
        secrets |= {name for name, value in pairs if is_secret(name, value)}
    if secrets:
        message = _(
            "%s looks secret and is stored in the database. Prefer setting it on the nodes."
        )
        yield message % ", ".join(sorted(secrets))


def comment_out(path: Path, data: bytes, numbers: Collection[int]) -> Path:
    """Comment out lines, keeping every other byte, and return the path of a backup.

    Raise OSError if the file cannot be written or its content is no longer ``data``.
    """
    if path.read_bytes() != data:
        raise OSError(_("The file changed during the import."))
    backup, count = path.with_name(f"{path.name}.before-distcron"), 1
    while backup.exists():
        count += 1
        backup = path.with_name(f"{path.name}.before-distcron-{count}")
    # Create the backup without read access for others, because the crontab may contain secrets.
    backup.touch(mode=0o600, exist_ok=False)
    backup.write_bytes(data)
    backup.chmod(path.stat().st_mode)
    mark = codecs.BOM_UTF8 if data.startswith(codecs.BOM_UTF8) else b""
    edited = disabled_lines(data.decode("utf-8-sig"), numbers)
    # Write in place instead of replacing the file, because cron checks the file's owner.
    path.write_bytes(mark + edited.encode())
    return backup


@dataclasses.dataclass(frozen=True, slots=True, eq=False)
class _Stored:
    row: Schedule
    record: Mapping[str, Any]
    is_own: bool


def _source_record(entry: Entry, source: str) -> dict[str, Any]:
    """Return the value of ``imported_from`` for the first schedule of a line."""
    chosen = entry.translations[0]
    return {
        "source": source,
        "command": _command(chosen.steps),
        "name": command_name(chosen.steps[0]),
        "timing": _timing(entry.line.rule, entry.timezone),
    }


def _keeps_positions(entry: Entry, stored: Mapping[int, Schedule]) -> bool:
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
            record = _source_record(entry, "")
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
