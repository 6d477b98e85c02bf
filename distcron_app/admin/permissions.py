"""Ask an admin class whether a user may act on an object."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from django.http import HttpRequest

if TYPE_CHECKING:
    from django.contrib.admin import ModelAdmin


def permission_test(
    model_admin: ModelAdmin[Any], request: HttpRequest, verb: str
) -> Callable[[Any], bool]:
    """Return a function that asks ``has_<verb>_permission()`` about an object.

    As in Django, the method for adding gets no object, and a custom one need not take it.
    """
    method = getattr(model_admin, f"has_{verb}_permission")
    if verb != "add" and _takes_object(method):
        return lambda row: method(request, row)
    is_allowed = method(request)
    return lambda _row: is_allowed


def _takes_object(method: Callable[..., bool]) -> bool:
    try:
        inspect.signature(method).bind("request", "obj")
    except TypeError:
        return False
    return True
