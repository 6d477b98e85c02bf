"""Turn the lines of a crontab into schedules."""

from __future__ import annotations

import dataclasses
import os
import re
import shlex
import socket
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.conf import get_config, is_email_address
from distcron_app.jobs.definitions import default_name
from distcron_app.models import Schedule
from distcron_app.timetable.crontab import read_lines
from distcron_app.transfer.allowlists import is_secret
from distcron_app.transfer.crontab.commands import Step
from distcron_app.transfer.crontab.crontab_entries import (
    Entry,
    not_allowed,
    read_entry,
    with_policies,
)
from distcron_app.transfer.crontab.crontab_matching import (
    PIPE,
    Matches,
    keeps_positions,
    source_record,
)
from distcron_app.transfer.importer import ImportEntry
from distcron_app.transfer.keys import KeyAllocator, command_name
from distcron_app.transfer.removals import removal_warning

_IGNORED = frozenset({"MAILFROM", "RANDOM_DELAY"})
_KEY_WORD = re.compile(r"-{0,2}[A-Za-z][A-Za-z_-]{1,24}")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ParsedCrontab:
    """The import entries of a crontab (``wanted``). ``lines`` has the line number of each.

    ``not_allowed`` lists programs that are missing from the settings, ``ignored`` lists variables
    that have no effect, and ``warnings`` has other problems of the file as a whole. ``unreadable``
    has the numbers of the lines that could not be parsed. ``removed`` holds the schedules whose
    lines are gone or unreadable.
    """

    wanted: tuple[ImportEntry, ...]
    lines: tuple[int, ...]
    not_allowed: tuple[str, ...]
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
    missing = {entry for _number, each in pairs for entry in each.not_allowed}
    return ParsedCrontab(
        wanted=tuple(each for _number, each in pairs),
        lines=tuple(number for number, _each in pairs),
        not_allowed=tuple(
            sorted(entry for setting, entry in missing if setting == "SHELL_COMMANDS")
        ),
        ignored=tuple(sorted(_IGNORED.intersection(lines[-1].variables if lines else ()))),
        warnings=(*_warnings(entries, builder.matches.removed), *builder.warnings),
        removed=builder.matches.removed,
        unreadable=tuple(
            entry.line.number
            for entry in entries
            if not entry.translations and entry.line.rule.lower() != "@reboot"
        ),
    )


def _warnings(entries: Sequence[Entry], removed: Sequence[Schedule]) -> Iterator[str]:
    if removed:
        yield removal_warning(removed)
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
        self._path = PIPE if name == PIPE else os.path.abspath(name)
        self._source = source or (PIPE if name == PIPE else f"{socket.gethostname()}:{self._path}")
        # Standard input has no path, so match it with an earlier import only through --source.
        identity = self._source if source or name != PIPE else None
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
        if self._if_missing and stored and is_chain and not keeps_positions(entry, stored):
            return self._keep_line(entry, stored, origin)
        keys = [stored[i].key if i in stored else self._new_key(s) for i, s in enumerate(steps)]
        links = _chain_links(steps, keys)
        schedules = []
        for index, (step, key) in enumerate(zip(steps, keys, strict=True)):
            columns = _columns(entry, step)
            if index not in stored:
                place = {"file": self._name, "number": entry.line.number}
                columns["name"] = default_name(key)
                columns["notes"] = _("From %(file)s, line %(number)d.") % place
            if index:
                columns |= {"kind": Schedule.Kind.MANUAL, "cron": ""}
                record = {"source": self._source, "first": keys[0], "step": index}
                notes = [_("Chained after %s.") % keys[index - 1]]
            else:
                record = source_record(entry, self._source)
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
