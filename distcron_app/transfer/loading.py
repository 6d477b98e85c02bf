"""Parse JSON or YAML strictly, and within limits.

YAML values are built from PyYAML's parser events. Its loaders would accept duplicate keys,
recurse without limit and discard how a scalar was spelled.
"""

import json
import re
from collections.abc import Iterator, Sequence
from typing import IO, Any, NoReturn

from django.utils.translation import gettext as _

MAX_BYTES = 32 * 1024 * 1024
MAX_DEPTH = 32
MAX_ITEMS = 2_000_000
MAX_ENTRIES = 600_000
MAX_SCHEDULES = 200_000
MAX_ANCHORS = 10_000
MAX_KEYS = 20_000  # The maximum number of keys in one object.
# The maximum size that aliases may add, counting each value as its length plus _VALUE_SIZE.
MAX_ALIAS_BYTES = 32 * 1024 * 1024
_VALUE_SIZE = 16

# Only JSON's number syntax is accepted, so 18:30 and 010 are text. 1e3 is also text, because
# earlier exports wrote such strings without quotes.
NUMBER = re.compile(r"-?(?:0|[1-9][0-9]{0,4000})(\.[0-9]+(?:[eE][-+][0-9]+)?)?$")
_CONSTANTS = {"": None, "~": None, "null": None, "true": True, "false": False}
_TAGS = {
    f"tag:yaml.org,2002:{name}"
    for name in ("str", "int", "float", "bool", "null", "seq", "map", "timestamp")
}


class Fraction(float):
    """A float that keeps its source text, since ``3.600`` may mean a version or 3,600."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


class Switch(str):
    """An unquoted yes, no, on or off: a boolean in YAML 1.1, but text in YAML 1.2."""

    __slots__ = ()


class YamlMapping(dict[str, Any]):
    """A top-level mapping. ``templates`` are the keys whose values define an anchor."""

    templates: frozenset[str] = frozenset()


def parse_document(text: str) -> Any:
    """Parse JSON or, if PyYAML is installed, YAML. Raise ValueError with the reason."""
    text = text.removeprefix("\ufeff")
    is_json = re.match(r"\s*[{\[]", text) is not None
    _check_size(text, is_json=is_json)
    try:
        value = json.loads(text, object_pairs_hook=_unique_keys, parse_float=Fraction)
    except json.JSONDecodeError as error:
        return _parse_yaml(text, _("invalid JSON: %s") % error, is_json=is_json)
    except RecursionError:
        raise ValueError(_too_deep()) from None
    _check_depth(value)
    return value


def _check_size(text: str, *, is_json: bool) -> None:
    """Raise ValueError if the document has too many items or schedules.

    The counts are estimated from the punctuation, which is much faster than parsing.
    """
    if sum(map(text.count, ",[{" if is_json else ",[{\n")) > MAX_ITEMS:
        raise ValueError(_("The document has more than %d lines or items. Split it.") % MAX_ITEMS)
    if sum(map(text.count, ("{", "[", "- "))) > MAX_ENTRIES:
        raise ValueError(_("The document has more than %d entries. Split it.") % MAX_ENTRIES)
    if text.count("- key:") > MAX_SCHEDULES:
        raise ValueError(_("The document has more than %d schedules. Split it.") % MAX_SCHEDULES)


def _unique_keys(pairs: Sequence[tuple[str, Any]]) -> dict[str, Any]:
    if len(pairs) > MAX_KEYS:
        raise ValueError(_too_many_keys())
    mapping: dict[str, Any] = {}
    for key, value in pairs:
        if key in mapping:
            raise ValueError(_("The key %.60r appears twice in one object.") % key)
        mapping[key] = value
    return mapping


def _check_depth(value: Any) -> None:
    level = [value] if isinstance(value, dict | list) else []
    for _depth in range(MAX_DEPTH):
        children = (each.values() if isinstance(each, dict) else each for each in level)
        level = [item for items in children for item in items if isinstance(item, (dict, list))]
    if level:
        raise ValueError(_too_deep())


def _too_deep() -> str:
    return _("The document is nested more than %d levels deep.") % MAX_DEPTH


def _too_many_keys() -> str:
    return _("An object has more than %d keys.") % MAX_KEYS


def _parse_yaml(text: str, json_problem: str, *, is_json: bool) -> Any:
    try:
        import yaml
    except ImportError:
        raise ValueError(_("%s. To read YAML, install PyYAML.") % json_problem) from None
    try:
        events = yaml.parse(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        return _YamlBuilder(yaml, events).document()
    except yaml.YAMLError as error:
        if "nesting depth" in str(error):
            raise ValueError(_too_deep()) from None
        if is_json:
            raise ValueError(json_problem) from None
        problem = " ".join(str(error).replace('in "<unicode string>",', "at").split())
        problem = f"{problem}. {_syntax_hint(text, problem)}".rstrip()
        raise ValueError(_("invalid YAML: %s") % problem) from None


def _syntax_hint(text: str, problem: str) -> str:
    if "alias" in problem or re.search(r"cron: +@", text):
        return _("Put quotes around a value that starts with * or @.")
    if re.search(r"^ *[\t\xa0]|:\xa0", text, re.MULTILINE):
        return _("Use plain spaces, not tabs or no-break spaces.")
    if match := re.search(r"^ *(```|//)", text, re.MULTILINE):
        return _("Remove the lines that start with %s.") % match[1]
    return ""


class _YamlBuilder:
    """Build plain values from YAML events."""

    def __init__(self, yaml: Any, events: Iterator[Any]) -> None:
        self._yaml, self._events = yaml, events
        # The value and the size of each anchor.
        self._anchors: dict[str, tuple[Any, int]] = {}
        self._size = self._alias_size = self._count = 0

    def document(self) -> Any:
        value = None
        for event in self._events:
            if isinstance(event, self._yaml.NodeEvent) and getattr(event, "value", None) != "":
                if value is not None:
                    _fail(event, _("A second YAML document starts here. Import it separately."))
                value = self._node(event, 1)
        if self._alias_size:
            _check_depth(value)
        return value

    def _node(self, event: Any, depth: int) -> Any:
        if isinstance(event, self._yaml.AliasEvent):
            return self._alias(event)
        if event.tag is not None and event.tag not in _TAGS:
            _fail(event, _("The tag %.60r is not supported.") % event.tag)
        self._count += 1
        if self._count > 2 * MAX_ITEMS:
            _fail(event, _("The document has more than %d lines or items. Split it.") % MAX_ITEMS)
        start = self._size
        self._size += _VALUE_SIZE
        if isinstance(event, self._yaml.ScalarEvent):
            self._size += len(event.value)
            value = _scalar(event)
        elif depth > MAX_DEPTH:
            _fail(event, _too_deep())
        elif isinstance(event, self._yaml.SequenceStartEvent):
            value = [self._node(item, depth + 1) for item in self._children()]
        else:
            value = self._mapping(depth)
        if event.anchor:
            if len(self._anchors) == MAX_ANCHORS:
                _fail(event, _("The document has more than %d anchors.") % MAX_ANCHORS)
            self._anchors[event.anchor] = value, self._size - start
        return value

    def _children(self) -> Iterator[Any]:
        for event in self._events:
            if isinstance(event, self._yaml.CollectionEndEvent):
                return
            yield event

    def _alias(self, event: Any) -> Any:
        if event.anchor not in self._anchors:
            _fail(event, _("The alias %.60r is undefined or contains itself.") % event.anchor)
        value, size = self._anchors[event.anchor]
        self._size += size
        self._alias_size += size
        if self._alias_size > MAX_ALIAS_BYTES:
            _fail(event, _("Aliases expand to more than %d MB.") % (MAX_ALIAS_BYTES >> 20))
        return value

    def _mapping(self, depth: int) -> dict[str, Any]:
        mapping: dict[str, Any] = YamlMapping() if depth == 1 else {}
        inherited: dict[str, Any] = {}
        templates = []
        for event in self._children():
            if not isinstance(event, self._yaml.ScalarEvent):
                _fail(event, _("A key must be text."))
            key, anchor_count = event.value, len(self._anchors)
            if key in mapping:
                message = _("The key %.60r appears twice. Remove one, or add the missing dash.")
                _fail(event, message % key)
            if len(mapping) == MAX_KEYS:
                _fail(event, _too_many_keys())
            self._size += len(key)
            value = self._node(next(self._events), depth + 1)
            if key == "<<" and not event.style:
                for parent in reversed(value) if isinstance(value, list) else [value]:
                    if not isinstance(parent, dict):
                        _fail(event, _("<< can only merge mappings."))
                    inherited.update(parent)
                continue
            mapping[key] = value
            if len(self._anchors) > anchor_count:
                templates.append(key)
        if isinstance(mapping, YamlMapping):
            mapping.templates = frozenset(templates)
        for key, value in inherited.items():
            mapping.setdefault(key, value)
        return mapping


def _scalar(event: Any) -> Any:
    text: str = event.value
    if event.tag.endswith(":str") if event.tag else event.style:
        return text
    word = text[:6].lower()
    if text in (word, word.upper(), word.title()):
        if word in _CONSTANTS:
            return _CONSTANTS[word]
        if word in ("yes", "no", "on", "off"):
            return Switch(text)
    if match := NUMBER.match(text):
        return Fraction(text) if match.lastindex else int(text)
    return text


def _fail(event: Any, problem: str) -> NoReturn:
    values = {"number": event.start_mark.line + 1, "problem": problem}
    raise ValueError(_("Line %(number)d: %(problem)s") % values)


def read_bytes(stream: IO[Any], limit: int) -> bytes:
    """Return the content of a stream. Raise ValueError if it is longer than ``limit``."""
    content = getattr(stream, "buffer", stream).read(limit + 1)
    data: bytes = content.encode() if isinstance(content, str) else content
    if len(data) > limit:
        raise ValueError(_("The file is larger than %d MB. Split it.") % (limit >> 20))
    if max(data.count(b"\n"), data.count(b"\r")) > MAX_ITEMS:
        raise ValueError(_("The document has more than %d lines or items. Split it.") % MAX_ITEMS)
    return data
