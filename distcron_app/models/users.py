"""The foreign key to the project's user model."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from django.db import models

from distcron_app.database.tenants import has_tenant_users, uses_tenants

if TYPE_CHECKING:
    _ForeignKey = models.ForeignKey[Any, Any]
else:
    _ForeignKey = models.ForeignKey


class UserKey(_ForeignKey):
    """A foreign key that ignores the deletion of a tenant's user with the same ID.

    To migrations it is a plain ForeignKey.
    """

    def __init__(self, to: str, on_delete: Callable[..., None], **options: Any) -> None:
        self._declared_on_delete = on_delete
        # Django deletes without a SELECT only if it recognizes the handler.
        super().__init__(to, _unless_tenant(on_delete) if uses_tenants() else on_delete, **options)

    def deconstruct(self) -> Any:
        name, _path, args, options = super().deconstruct()
        options["on_delete"] = self._declared_on_delete
        return name, "django.db.models.ForeignKey", args, options


def _unless_tenant(on_delete: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(on_delete)
    def handler(*args: Any) -> None:
        if not has_tenant_users():
            on_delete(*args)

    return handler
