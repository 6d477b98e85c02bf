"""Ask an admin class whether a user may see an object, or act on it."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from django.contrib.admin import AdminSite, ModelAdmin
from django.db.models import Model, QuerySet
from django.http import HttpRequest

if TYPE_CHECKING:
    # The base of mixins, so that the type checker knows the methods that they extend.
    AnyAdmin = ModelAdmin[Any]
else:
    AnyAdmin = object


def permission_test(
    model_admin: ModelAdmin[Any], request: HttpRequest, verb: str
) -> Callable[[Any], bool]:
    """Return a function that calls the admin's ``has_<verb>_permission()`` for an object.

    As in Django, ``has_add_permission()`` is called without the object.
    """
    method = getattr(model_admin, f"has_{verb}_permission")
    if verb != "add":
        return lambda row: method(request, row)
    is_allowed = method(request)
    return lambda _row: is_allowed


def visible_rows(site: AdminSite, request: HttpRequest, model: type[Model]) -> QuerySet[Any]:
    """Return the queryset of the model's ModelAdmin, or all rows if it is not registered."""
    if not site.is_registered(model):
        return model._default_manager.all()
    return site.get_model_admin(model).get_queryset(request)
