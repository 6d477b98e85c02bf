"""Fields that survive ``dumpdata`` and ``loaddata``. Migrations see them as Django's fields."""

import functools
import json
import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ObjectDoesNotExist
from django.db import models
from django.db.models.fields.related_descriptors import ForwardManyToOneDescriptor

from distcron_app.database.serialization import calling_serializer

# The first part of a deleted schedule's natural key. The second is its id.
DELETED = "deleted"
# The options of a foreign key from a history row, which outlives the row that it refers to. If the
# key needs an index, the model declares one.
LOOSE_KEY: dict[str, Any] = {
    "on_delete": models.DO_NOTHING,
    "db_constraint": False,
    "db_index": False,
}
_ID_PREFIX = "was:"
_TEXT_PREFIX = "distcron:json:"
# Matches text that an XML dump would damage: XML has no control characters and changes line ends,
# and Django strips the text that it reads. Text that starts with the prefix is escaped too.
_NOT_FOR_XML = re.compile(rf"[\x00-\x08\x0b-\x1f\ufffe\uffff]|\A\s|\s\Z|\A{_TEXT_PREFIX}")


class FormerId(int):
    """The id that a row had when it was dumped with ``--natural-primary``.

    ``loaddata`` gives the row this id again, unless another row needs it.
    """


def keep_text_in_xml(model_classes: Iterable[type[models.Model]]) -> None:
    """Make these models' text fields use ``to_dump()`` and ``from_dump()``.

    The methods are set on the field instances. With field subclasses, Django would reject
    expressions such as ``Concat(Value(" "), "tags")`` for having mixed types.
    """
    fields: list[Any] = [field for model in model_classes for field in model._meta.local_fields]
    for field in fields:
        if isinstance(field, models.CharField | models.TextField):
            vars(field).update(
                value_to_string=functools.partial(_write_text, field),
                to_python=functools.partial(_read_text, field),
            )


def to_dump(text: str, serializer: object) -> str:
    """Return the text for ``serializer`` to write, encoded as JSON if XML would damage it."""
    if serializer is not None and _is_xml(serializer) and _NOT_FOR_XML.search(text):
        return _TEXT_PREFIX + json.dumps(text)
    return text


def from_dump(text: str) -> Any:
    """Return the text that was given to ``to_dump()``."""
    if text.startswith(f'{_TEXT_PREFIX}"'):
        return json.loads(text.removeprefix(_TEXT_PREFIX))
    return text


def _write_text(field: Any, obj: models.Model) -> str:
    return to_dump(type(field).value_to_string(field, obj), calling_serializer())


def _read_text(field: Any, value: Any) -> Any:
    if isinstance(value, str) and value.startswith(_TEXT_PREFIX) and _is_xml(calling_serializer()):
        return from_dump(value)
    return type(field).to_python(field, value)


def _is_xml(serializer: object) -> bool:
    return any(each.__module__.endswith(".xml_serializer") for each in type(serializer).__mro__)


class _Plain(models.Field):
    def deconstruct(self) -> Any:
        name, _path, args, options = super().deconstruct()
        return name, f"django.db.models.{type(self).__bases__[-1].__name__}", args, options


class _AnyId(type):
    def __instancecheck__(cls, field: object) -> bool:
        # Make isinstance(field, KeptId) true for every BigAutoField. Django would otherwise reject
        # an expression that combines the two, such as ``Coalesce("parent", "schedule")``, for
        # having mixed types.
        return isinstance(field, models.BigAutoField)


class _DeletedSchedule:
    def __init__(self, pk: int) -> None:
        self.pk = pk

    def natural_key(self) -> tuple[str, int]:
        return DELETED, self.pk


class _ScheduleDescriptor(ForwardManyToOneDescriptor):  # type: ignore[type-arg]
    def __get__(self, instance: Any, cls: Any = None) -> Any:
        try:
            return super().__get__(instance, cls)
        except ObjectDoesNotExist:
            if calling_serializer() is None:
                raise
            return _DeletedSchedule(getattr(instance, self.field.attname))


if TYPE_CHECKING:
    # django-stubs infers the types of attributes only for Django's classes.
    from django.db.models import BigAutoField as KeptId
    from django.db.models import ForeignKey as HistoryKey
else:

    class HistoryKey(_Plain, models.ForeignKey):
        """A foreign key from a history row to a schedule that may have been deleted.

        A dump with natural keys writes a deleted schedule as ``(DELETED, id)`` instead of failing.
        """

        forward_related_accessor_class = _ScheduleDescriptor

    class KeptId(_Plain, models.BigAutoField, metaclass=_AnyId):
        """A primary key that survives ``dumpdata --natural-primary``, which normally drops ids.

        The id is dumped as an ordinary field and loaded as a FormerId. It must be kept because the
        audit log, idempotency keys, start jitter and links in alerts all depend on it.
        """

        @property
        def serialize(self) -> bool:
            return getattr(calling_serializer(), "use_natural_primary_keys", False)

        @serialize.setter
        def serialize(self, value: bool) -> None:
            pass

        def value_from_object(self, obj: models.Model) -> Any:
            pk = super().value_from_object(obj)
            is_natural = getattr(calling_serializer(), "use_natural_primary_keys", False)
            return f"{_ID_PREFIX}{pk}" if is_natural and pk is not None else pk

        def value_to_string(self, obj: models.Model) -> str:
            is_natural = getattr(calling_serializer(), "use_natural_primary_keys", False)
            return f"{_ID_PREFIX if is_natural else ''}{obj.pk}"

        def to_python(self, value: Any) -> Any:
            # Convert an id that was dumped with ``_ID_PREFIX`` to a FormerId. Do so for any caller,
            # not only a deserializer, because Django also writes and reads many-to-many links
            # through this field.
            if isinstance(value, str) and re.fullmatch(rf"{_ID_PREFIX}[0-9]{{1,19}}", value):
                return FormerId(value.removeprefix(_ID_PREFIX))
            return super().to_python(value)


__all__ = ["LOOSE_KEY", "HistoryKey", "KeptId"]
