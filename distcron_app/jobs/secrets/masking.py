"""Mask secrets for display, and restore them when masked arguments are submitted again.

``declared`` maps parameter names to whether they are secret, and overrides recognition by name.
``registry.declared_secrets`` looks it up by job. User input is restored through
``restoring.restore_secrets()``, which also checks that the secrets stay masked.

If the arguments have a ``command``, their ``args`` are also read as that management command would
read them. Its parser is inspected rather than run, because invalid lines need masking too. Whether
a word is secret depends only on it and the words before it, which ``command_search`` relies on.
"""

import argparse
import dataclasses
import functools
import json
import logging
import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, quote_plus, unquote

from django.apps import apps
from django.utils.translation import gettext as _

# Lazy because these modules load the database layer, which the job registry must not do.
lazy from django.core import management

from distcron_app.conf.config import get_valid_config
from distcron_app.jobs.conversion import short_repr
from distcron_app.jobs.secrets.secret_patterns import MASK as MASK
from distcron_app.jobs.secrets.secret_patterns import (
    SecretSpan,
    find_in_list,
    find_in_text,
    is_secret_name,
)
lazy from distcron_app.jobs.commands import command_line

# Shorter secrets are not masked in free text. They match ordinary words, and hiding every match
# would make the text unreadable.
SHORTEST_MASKED_VALUE = 4

type Declared = Mapping[str, bool]
_UNDECLARED: Declared = frozendict()

logger = logging.getLogger("distcron.jobs")

_LINE = re.compile(r"manage\.py\s+(\w+)(?!\S)")
_WORD = re.compile(r"""(?:'[^']*+'|"(?:\\.|[^"\\])*+"|\\.|\S)++""")
_NEGATIVE_NUMBER = re.compile(r"-\.?\d")
# The minimum and maximum number of values for each ``nargs``. Any other string, such as "*", allows
# any number.
_COUNTS: dict[Any, tuple[int, float]] = {None: (1, 1), "?": (0, 1), "+": (1, math.inf)}


def masked_arguments(
    arguments: Mapping[str, Any], declared: Declared = _UNDECLARED
) -> dict[str, Any]:
    """Return a copy of ``arguments`` in which each secret reads ``••••``."""
    return dict(_masked(arguments, declared))


def masker(arguments: Mapping[str, Any], declared: Declared = _UNDECLARED) -> Callable[[str], str]:
    """Return a function that replaces the secrets of ``arguments`` in a text."""
    return secrets_masker(find_secrets(arguments, declared))


def secrets_masker(secrets: Iterable[str]) -> Callable[[str], str]:
    """Return a function that replaces these secrets in a text.

    It also finds their repr, JSON and URL forms, but not values shorter than 4 characters
    or values that the job transformed in another way.
    """
    forms = {form for value in secrets for form in _written_forms(value)}
    if not forms:
        return str
    pattern = re.compile("|".join(map(_pattern_of, sorted(forms, key=len, reverse=True))))
    return lambda text: _hidden(text, _matches(pattern, text))


def secrets_in_json(text: str, secrets: Iterable[str]) -> list[str]:
    """Return those of the secrets that a masker would find in the value of this ASCII JSON."""
    return [
        secret
        for secret in dict.fromkeys(secrets)
        if any(json.dumps(form)[1:-1] in text for form in _written_forms(secret))
    ]


def mask(text: str, arguments: Mapping[str, Any], declared: Declared = _UNDECLARED) -> str:
    """Replace the secrets of ``arguments`` in one text."""
    return masker(arguments, declared)(text) if text and arguments else text


def masked_data(
    data: Any,
    arguments: Mapping[str, Any],
    declared: Declared = _UNDECLARED,
    others: Iterable[str] = (),
) -> Any:
    """Mask JSON that a job produced: its own secrets, those of its arguments, and ``others``."""
    replace = secrets_masker([*find_secrets(arguments, declared), *others])
    return _replaced(_masked(data, declared), replace)


def masked_problems(
    problems: Mapping[str, str], arguments: Mapping[str, Any], declared: Declared
) -> dict[str, str]:
    """Mask the secrets in error messages, which are keyed by parameter name.

    A message may quote a shortened form of the value, or of a part of it.
    """
    shown, replace = masked_arguments(arguments, declared), masker(arguments, declared)
    return {
        name: replace(_requoted(message, arguments.get(name), shown.get(name)))
        for name, message in problems.items()
    }


def find_secrets(
    value: Any, declared: Declared = _UNDECLARED, *, is_secret: bool = False, command: object = None
) -> Iterator[str]:
    """Yield the text of each secret in a JSON value.

    With ``is_secret``, every string and number in the value counts as a secret.
    """
    if isinstance(value, Mapping):
        for name, item in value.items():
            if declared.get(name) is not False:
                by_name = name in declared or is_secret_name(str(name))
                yield from find_secrets(
                    item, is_secret=is_secret or by_name, command=_command(value, name)
                )
    elif isinstance(value, list):
        for item, spans in zip(value, list_secrets(value, command), strict=True):
            yield from (item[span.start : span.end] for span in spans)
            yield from find_secrets(item, is_secret=is_secret)
    elif value is not None and not isinstance(value, bool):
        text = str(value)
        yield from (text[span.start : span.end] for span in _text_secrets(text, command))
        if is_secret:
            yield text


def list_secrets(items: list[Any], command: object = None) -> list[list[SecretSpan]]:
    """Return the secrets in each item of a command line, such as the ``args`` of ``command``."""
    spans = list(find_in_list(items))
    for item, found in zip(items, spans, strict=True):
        found.extend(find_in_line(item) if isinstance(item, str) else ())
    for index, span in find_in_args(command, items).items():
        spans[index].append(span)
    return spans


def _text_secrets(text: str, command: object) -> list[SecretSpan]:
    return [*find_in_text(text), *find_in_line(text, command)]


def _command(arguments: Mapping[str, Any], name: str) -> object:
    return arguments.get("command") if name == "args" else None


def unmasked(typed: Any, stored: Any, command: object = None) -> Any:
    """Return the submitted value ``typed``, with its masks replaced by the secrets in ``stored``.

    A mask stays if it is unclear which secret it stands for; see ``mask_problem``.
    """
    if isinstance(typed, dict) and isinstance(stored, Mapping):
        return {
            name: stored[name]
            if value == MASK and name in stored
            else unmasked(value, stored.get(name), _command(stored, name))
            for name, value in typed.items()
        }
    if typed == _masked(stored, command=command) != stored and isinstance(typed, str):
        return stored
    if isinstance(typed, list) and isinstance(stored, list):
        return _unmasked_list(typed, stored, command)
    if isinstance(typed, str) and isinstance(stored, str):
        return _restored(typed, _labelled(stored, _text_secrets(stored, command)))
    return typed


def mask_problem(restored: Any, stored: Any) -> str:
    """Return an error if saving the result of ``unmasked`` would replace a secret by a mask."""
    has_new_mask = str(restored).count(MASK) > str(stored).count(MASK)
    if has_new_mask and set(find_secrets(stored)) - set(find_secrets(restored)):
        return _("A masked secret was moved or renamed. Enter its value in place of %s.") % MASK
    return ""


def _masked(value: Any, declared: Declared = _UNDECLARED, command: object = None) -> Any:
    if isinstance(value, Mapping):
        return {
            name: _masked_entry(str(name), item, declared, _command(value, name))
            for name, item in value.items()
        }
    if isinstance(value, list):
        return [
            _hidden(item, spans) if isinstance(item, str) else _masked(item)
            for item, spans in zip(value, list_secrets(value, command), strict=True)
        ]
    return _hidden(value, _text_secrets(value, command)) if isinstance(value, str) else value


def _masked_entry(name: str, value: Any, declared: Declared, command: object) -> Any:
    if declared.get(name, is_secret_name(name)):
        return MASK
    return value if name in declared else _masked(value, command=command)


def _hidden(text: str, spans: Iterable[SecretSpan]) -> str:
    visible, position = [], 0
    for span in _merged(spans):
        visible.append(text[position : span.start])
        position = span.end
    return MASK.join([*visible, text[position:]])


def _matches(pattern: re.Pattern[str], text: str) -> Iterator[SecretSpan]:
    """Yield all matches, including those that overlap.

    Otherwise a secret that overlaps the start of another would leave the rest of it visible.
    """
    position = 0
    while match := pattern.search(text, position):
        yield SecretSpan(*match.span(), "")
        position = match.start() + 1


def _requoted(message: str, value: Any, shown: Any, *, is_part: bool = False) -> str:
    if value == shown:
        return message
    # Replace the quoted value in the message with its masked form. Skip a number that is inside a
    # list or object, because the same digits could be an item's position in the message.
    if not is_part or isinstance(value, str | list | dict):
        message = message.replace(short_repr(value), short_repr(shown))
    keys = range(len(value)) if isinstance(value, list) else value
    for key in keys if isinstance(value, list | dict) else ():
        part = MASK if shown == MASK else shown[key]
        message = _requoted(message, value[key], part, is_part=True)
    return message


def _merged(spans: Iterable[SecretSpan]) -> list[SecretSpan]:
    merged: list[SecretSpan] = []
    for span in sorted(spans):
        if merged and span.start <= merged[-1].end:
            merged[-1] = merged[-1]._replace(end=max(span.end, merged[-1].end))
        else:
            merged.append(span)
    return merged


def _written_forms(value: str) -> Iterator[str]:
    raw = value.encode(errors="replace")
    escaped = (repr(value)[1:-1], json.dumps(value)[1:-1], quote(raw, safe=""), quote_plus(raw))
    forms = (value, unquote(value), *escaped)
    return (form for form in forms if len(form) >= SHORTEST_MASKED_VALUE)


def _pattern_of(form: str) -> str:
    # The traceback of an exception group puts a margin before each line of a message.
    return r"(?: +\| )?".join(map(re.escape, form.splitlines(keepends=True)))


def _replaced(value: Any, replace: Callable[[str], str]) -> Any:
    if isinstance(value, dict):
        return {replace(name): _replaced(item, replace) for name, item in value.items()}
    if isinstance(value, list):
        return [_replaced(item, replace) for item in value]
    if isinstance(value, str):
        return replace(value)
    return MASK if replace(str(value)) == MASK else value


def _unmasked_list(typed: list[Any], stored: list[Any], command: object) -> list[Any]:
    """Replace the masks in a submitted list by the secrets of the stored list.

    Secrets are matched by the text around them, because items may have been added, removed or
    moved.
    """
    shown = _masked(stored, command=command)
    secrets = [
        pair
        for item, spans in zip(stored, list_secrets(stored, command), strict=True)
        for pair in _labelled(item, spans)
    ]
    restored = []
    for index, item in enumerate(typed):
        same_place = stored[index] if len(typed) == len(stored) else None
        if MASK not in str(item):
            original = None
        elif typed == shown:
            original = same_place
        elif item != MASK and shown.count(item) == 1:
            original = stored[shown.index(item)]
        elif isinstance(item, str):
            original = _restored(item, secrets, f"{typed[index - 1]} " if index else "")
        else:
            original = unmasked(item, same_place)
        restored.append(item if original is None else original)
    return restored


def _labelled(text: str, spans: Iterable[SecretSpan]) -> list[tuple[str, str]]:
    return [(span.label, text[span.start : span.end]) for span in _merged(spans)]


def _restored(typed: str, secrets: list[tuple[str, str]], before: str = "") -> str:
    text, *parts = typed.split(MASK)
    for part in parts:
        preceding = before + text
        values = {value for label, value in secrets if preceding.endswith(label)}
        text += (values.pop() if len(values) == 1 else MASK) + part
    return text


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
    except Exception, SystemExit:  # importing project code can raise anything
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
