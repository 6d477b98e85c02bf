"""Find the secrets in a management command's arguments, however its parser lets them be spelled.

The parser is inspected rather than run, because invalid lines need masking too. Whether a word is
secret depends only on that word and the words before it, which ``command_search`` relies
on.
"""

from __future__ import annotations

import argparse
import dataclasses
import functools
import logging
import math
import re
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from django.apps import apps

from distcron_app.conf.config import get_valid_config
from distcron_app.jobs.secrets.secret_patterns import MASK, SecretSpan, is_secret_name
from distcron_app.runtime.lazy import deferred

if TYPE_CHECKING:
    from django.core import management

    from distcron_app.jobs.commands import command_line
else:
    # Deferred because these modules load the database layer, which the job registry must not do.
    management = deferred("django.core.management")
    command_line = deferred("distcron_app.jobs.commands.command_line")

logger = logging.getLogger("distcron.jobs")

_LINE = re.compile(r"manage\.py\s+(\w+)(?!\S)")
_WORD = re.compile(r"""(?:'[^']*+'|"(?:\\.|[^"\\])*+"|\\.|\S)++""")
_NEGATIVE_NUMBER = re.compile(r"-\.?\d")
# The minimum and maximum number of values for each ``nargs``. Any other string, such as "*", allows
# any number.
_COUNTS: dict[Any, tuple[int, float]] = {None: (1, 1), "?": (0, 1), "+": (1, math.inf)}


class _Argument(NamedTuple):
    is_secret: bool = False
    fewest: int = 0
    most: float = 0
    takes_options: bool = False


@dataclasses.dataclass(frozen=True, slots=True)
class _Grammar:
    options: dict[str, _Argument]
    # The first and last index that each secret positional argument can have.
    secret_positions: list[tuple[int, float]]
    # Each subcommand's first possible index, and its grammar.
    subcommands: dict[str, tuple[int, _Grammar]]


def find_in_args(command: object, args: Sequence[Any]) -> dict[int, SecretSpan]:
    """Return the secrets in a management command's ``args``, keyed by the argument's index.

    Only commands in ``MANAGEMENT_COMMANDS``, and the commands that they wrap, are imported.
    """
    if not (args and isinstance(command, str) and apps.ready):
        return {}
    if command not in get_valid_config().management_commands:
        return {}
    words = [str(arg) for arg in args]
    spans: dict[int, SecretSpan] = {}
    for index, start in _secret_starts(command, words):
        before = MASK if index - 1 in spans else words[index - 1] if index else ""
        label = words[index][:start] or (before and f"{before} ")
        if isinstance(args[index], str) and start < len(words[index]):
            spans[index] = SecretSpan(start, len(words[index]), label)
    return spans


def find_in_line(text: str, command: object = None) -> Iterator[SecretSpan]:
    """Yield the secrets in ``text``, read as the options of the management ``command``.

    Without ``command``, look for a ``manage.py`` line in the text and read its options.
    """
    named = None if command else _LINE.search(text)
    if not (command or named):
        return
    words = list(_WORD.finditer(text, named.end() if named else 0))
    bare = [word[0].strip("'\"") for word in words]
    for index, span in find_in_args(named[1] if named else command, bare).items():
        offset = words[index].start() + words[index][0].index(bare[index])
        yield SecretSpan(offset + span.start, offset + span.end, span.label)


def _secret_starts(command: str, words: Sequence[str]) -> list[tuple[int, int]]:
    starts: list[tuple[int, int]] = []
    try:
        commands = management.get_commands()
        grammar, may_wrap = _load(command, commands[command])
        starts += _scan(grammar, words, 0)
        for inner in filter(commands.__contains__, dict.fromkeys(words) if may_wrap else ()):
            starts += _scan(_load(inner, commands[inner])[0], words, words.index(inner) + 1)
    except (Exception, SystemExit):  # importing project code can raise anything
        logger.debug("command_not_loaded command=%s", command, exc_info=True)
    return sorted(starts, key=lambda each: (each[0], -each[1]))


@functools.lru_cache(maxsize=256)
def _load(name: str, _app: object) -> tuple[_Grammar, bool]:
    parser = command_line.load_command(name).create_parser("manage.py", name)
    return _grammar(parser), command_line.reads_command_line(name)


def _grammar(parser: Any) -> _Grammar:
    grammar = _Grammar({}, [], {})
    first, last = 0, -1.0
    for action in command_line.parser_actions(parser):
        names = [name for name in action.option_strings if not name.startswith("--no-")]
        nargs = action.nargs
        fewest, most = (
            (nargs, nargs) if isinstance(nargs, int) else _COUNTS.get(nargs, (0, math.inf))
        )
        is_secret = any(map(is_secret_name, [action.dest, *names]))
        argument = _Argument(is_secret, fewest, most, takes_options=nargs == argparse.REMAINDER)
        if action.option_strings:
            grammar.options.update(dict.fromkeys(action.option_strings, argument))
        elif nargs == argparse.PARSER:
            for name, subparser in action.choices.items():
                grammar.subcommands[name] = first, _grammar(subparser)
        else:
            last += argument.most
            if is_secret:
                grammar.secret_positions.append((first, last))
            first += argument.fewest
    return grammar


def _scan(grammar: _Grammar, words: Sequence[str], offset: int) -> Iterator[tuple[int, int]]:
    """Yield (word index, start of the secret in the word) for each secret in ``words[offset:]``."""
    options, current, taken, position = grammar.options, _Argument(), 0, 0
    is_after_dashes = False
    for index, word in enumerate(words[offset:], offset):
        # After "--", treat every word as secret if any positional argument is. The word is normally
        # positional, but is still scanned below, because a wrapper may pass it on as an option.
        if is_after_dashes and grammar.secret_positions:
            yield index, 0
        # Mask the word after a secret option even if it starts with a dash. argparse rejects "-t
        # -abc", but "-abc" was meant as the value.
        needs_value = current.is_secret and taken < current.fewest and not word.startswith("--")
        if word == "--":
            is_after_dashes = True
        elif not (needs_value or current.takes_options) and (found := _option(options, word)):
            (current, start), taken = found, 0
            if start is not None:
                if current.is_secret:
                    yield index, start
                current = _Argument()
        elif taken < current.most:
            taken += 1
            if current.is_secret:
                yield index, 0
        elif word in grammar.subcommands and position >= grammar.subcommands[word][0]:
            grammar, position = grammar.subcommands[word][1], 0
            options = options | grammar.options
        else:
            if any(first <= position <= last for first, last in grammar.secret_positions):
                yield index, 0
            position += 1


def _option(options: dict[str, _Argument], word: str) -> tuple[_Argument, int | None] | None:
    """Return the option that a word names, and the offset of its attached value, if any.

    Return None if the word is not an option.
    """
    if len(word) < 2 or not any(name[0] == word[0] for name in options):
        return None
    name = word.partition("=")[0].partition(" ")[0]
    start = None if name == word else len(name) + 1
    if name in options:
        return options[name], start
    if word[:2] in options and word[1] != word[0]:
        # Combined short options: flags, perhaps followed by an option with its value.
        for end, letter in enumerate(word[1:], 2):
            if (option := options.get(word[0] + letter, _Argument())).most:
                return option, None if end == len(word) else end + (word[end] == "=")
    # An ambiguous abbreviation is secret if it may stand for a secret.
    if matches := [option for each, option in options.items() if each.startswith(name)]:
        return max(matches), start
    return None if " " in word or _NEGATIVE_NUMBER.match(word) else (_Argument(), None)
