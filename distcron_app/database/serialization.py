"""Recognize a call from one of Django's serializers.

Serializers use the same methods of a field as forms and queries do, and have no hook for a value
that should differ only in a dump.
"""

import sys

from django.core.serializers.base import Deserializer, Serializer


def calling_serializer() -> Serializer | Deserializer | None:
    """Return the serializer or deserializer that directly called the caller, if one did."""
    owner = sys._getframe(2).f_locals.get("self")
    # Check type(owner), because isinstance() would evaluate a lazy object.
    return owner if issubclass(type(owner), Serializer | Deserializer) else None
