"""Hide the shared scheduler from the admin of a django-tenants tenant."""

import functools
from collections.abc import Callable
from typing import Any

from django.http import HttpRequest
from django.urls import URLPattern

from distcron_app.admin.permissions import AnyAdmin
from distcron_app.database.tenants import has_tenant_permissions, refuse_tenant_user
from distcron_app.views.routing import decorated


class PublicSchemaMixin(AnyAdmin):
    """Denies access in a tenant that has its own users or groups, but shares the scheduler.

    ``has_perm()`` is not enough there, because it checks permissions that the tenant has granted,
    not those of the public schema.
    """

    @property
    def urls(self) -> list[Any]:
        """Guard every view, including those that a subclass adds in ``get_urls()``."""
        # Included URLconfs need no guard: the dashboard's views refuse tenant users themselves.
        return [
            decorated(each, _guarded) if isinstance(each, URLPattern) else each
            for each in super().urls
        ]

    # The admin site's own views (the index, autocomplete and other models' pages) bypass the guard
    # above, and call these methods instead.

    def has_module_permission(self, request: HttpRequest) -> bool:
        return _is_admitted(request) and super().has_module_permission(request)

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return _is_admitted(request) and super().has_view_permission(request, obj)

    def has_add_permission(self, request: HttpRequest) -> bool:
        return _is_admitted(request) and super().has_add_permission(request)

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return _is_admitted(request) and super().has_change_permission(request, obj)

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return _is_admitted(request) and super().has_delete_permission(request, obj)


def _guarded(view: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(view)
    def guarded(*args: Any, **kwargs: Any) -> Any:
        refuse_tenant_user()
        return view(*args, **kwargs)

    return guarded


def _is_admitted(request: HttpRequest) -> bool:
    # Cache the result on the request. Every admin page checks once per model, and in a tenant each
    # check takes a query.
    cache = vars(request)
    if "distcron_is_admitted" not in cache:
        cache["distcron_is_admitted"] = not has_tenant_permissions()
    return bool(cache["distcron_is_admitted"])
