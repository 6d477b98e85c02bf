"""Mask secrets for display, and restore them when masked arguments are submitted again.

``declared`` maps parameter names to whether they are secret, and overrides recognition by name.
``registry.declared_secrets`` looks it up by job. User input is restored through
``restoring.restore_secrets()``, which also checks that the secrets stay masked.

If the arguments have a ``command``, their ``args`` are also read as that management command would
read them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Any
from urllib.parse import quote, quote_plus, unquote

from django.utils.translation import gettext as _

from distcron_app.jobs.conversion import short_repr
from distcron_app.jobs.secrets.command_secrets import find_in_args, find_in_line
from distcron_app.jobs.secrets.secret_patterns import MASK as MASK
from distcron_app.jobs.secrets.secret_patterns import (
    SecretSpan,
    find_in_list,
    find_in_text,
    is_secret_name,
)

# Shorter secrets are not masked in free text. They match ordinary words, and hiding every match
# would make the text unreadable.
SHORTEST_MASKED_VALUE = 4

Declared = Mapping[str, bool]
_UNDECLARED: Declared = MappingProxyType({})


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
    pattern = re.compile("|".join(map(re.escape, sorted(forms, key=len, reverse=True))))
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
