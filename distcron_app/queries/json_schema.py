"""The building blocks of the JSON that ``schedulerctl --json`` and the HTTP API return.

Additional keys are allowed. Removing a key or changing its meaning requires a new
``JSON_VERSION``.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

# Increment when a key is renamed or changes its meaning, but not for new keys.
JSON_VERSION = 1

type Schema = dict[str, Any]
# The schemas of the possible responses, for each value of a response's "verb" key.
type Schemas = Mapping[str, Sequence[Schema]]

STRING: Schema = {"type": "string"}
INTEGER: Schema = {"type": "integer"}
COUNT: Schema = {"type": "integer", "minimum": 0}
NUMBER: Schema = {"type": "number"}
BOOLEAN: Schema = {"type": "boolean"}
DATETIME: Schema = {"type": "string", "format": "date-time"}
OBJECT: Schema = {"type": "object"}
ANY: Schema = {}


def enum(*words: str) -> Schema:
    return {"type": "string", "enum": list(words)}


def nullable(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


def array(schema: Schema) -> Schema:
    return {"type": "array", "items": schema}


def record(given: Mapping[str, Schema] | None = None, /, **named: Schema) -> Schema:
    """Describe an object in which every listed key is required."""
    properties = {**(given or {}), **named}
    return {"type": "object", "required": list(properties), "properties": properties}


class Document[T](dict[str, Any]):
    """A JSON schema that can also serialize a ``T`` into the object that it describes.

    Each keyword argument is a key of the object. Its value is a pair: the key's schema, and a
    function that returns its value.
    """

    def __init__(self, **keys: tuple[Schema, Callable[[T], object]]) -> None:
        super().__init__(record({key: schema for key, (schema, _getter) in keys.items()}))
        self._getters = {key: getter for key, (_schema, getter) in keys.items()}

    def serialize(self, source: T) -> dict[str, Any]:
        return {key: getter(source) for key, getter in self._getters.items()}

    def serialize_all(self, sources: Iterable[T]) -> list[dict[str, Any]]:
        return [self.serialize(source) for source in sources]


def json_document(verb: str, **payload: Any) -> dict[str, Any]:
    """Return the top-level object of a response."""
    return {"version": JSON_VERSION, "verb": verb, **payload}


def iso(at: datetime | None) -> str | None:
    """Format a time as ISO 8601 in UTC.

    >>> iso(datetime(2027, 3, 14, 7, tzinfo=UTC))
    '2027-03-14T07:00:00Z'
    """
    return None if at is None else at.astimezone(UTC).isoformat().replace("+00:00", "Z")
