"""The foreign key to the project's user model, whose table may be in another database."""

import functools
from collections.abc import Callable
from typing import Any

from django.apps import apps
from django.conf import settings
from django.db import models
from django.db.models.fields.related_descriptors import ForwardManyToOneDescriptor
from django.db.models.signals import class_prepared, post_delete

from distcron_app.database.connection import atomic, on_commit, other_alias
from distcron_app.database.tenants import has_tenant_users, uses_tenants


class _UserDescriptor(ForwardManyToOneDescriptor):  # type: ignore[type-arg]
    """Reads and assigns a user who is stored in another database.

    Django would look for the user in the row's database, and refuse a user from another.
    """

    def get_queryset(self, **hints: Any) -> Any:
        users = super().get_queryset(**hints)
        return users.using(alias) if (alias := other_user_alias()) else users

    def __set__(self, instance: Any, user: Any) -> None:
        if other_user_alias() and isinstance(user, self.field.related_model):
            setattr(instance, self.field.attname, user.pk)
            self.field.set_cached_value(instance, user)
        else:
            super().__set__(instance, user)


class UserKey(models.ForeignKey[Any, Any]):
    """A foreign key to the user model that also works with tenants or several databases.

    Deleting a tenant's user does not affect rows that refer to a shared user with the same id. To
    migrations it is a plain ForeignKey.
    """

    forward_related_accessor_class = _UserDescriptor

    def __init__(self, to: str, on_delete: Callable[..., None], **options: Any) -> None:
        # Wrap ``on_delete`` so that it ignores the deletion of a tenant's user, but only if the
        # project has tenants. Django does not recognize a wrapped handler, and so could no longer
        # handle the deletion without a SELECT.
        super().__init__(to, _unless_tenant(on_delete) if uses_tenants() else on_delete, **options)

    def deconstruct(self) -> Any:
        name, _path, args, options = super().deconstruct()
        options["on_delete"] = getattr(options["on_delete"], "__wrapped__", options["on_delete"])
        return name, "django.db.models.ForeignKey", args, options

    def validate(self, value: Any, model_instance: models.Model | None) -> None:
        """Look for the user in the users' database, not in the database of the instance."""
        super().validate(value, None if other_user_alias() else model_instance)


def other_user_alias() -> str | None:
    """Return the alias of the users' database, or None if distcron's tables are in it too."""
    return other_alias(settings.AUTH_USER_MODEL)


def with_users[M: models.Model](rows: models.QuerySet[M]) -> models.QuerySet[M]:
    """Make ``rows`` load their users, by a join or from the users' separate database.

    In a separate database, a row's user may no longer exist.
    """
    return rows.prefetch_related("user") if other_user_alias() else rows.select_related("user")


def detach_key(key: Any) -> None:
    """Remove the constraint and ``on_delete`` of a foreign key into another database."""
    key.db_constraint = False
    key.remote_field.on_delete = models.DO_NOTHING


def detach_from_users() -> None:
    """Set up the foreign keys to users for a user table that is in another database.

    The keys lose their constraints and ``on_delete``. Instead, a signal receiver deletes a deleted
    user's API tokens and clears the user from audit entries.
    """
    for name in ("ApiToken", "AuditEntry"):
        detach_key(apps.get_model("distcron", name)._meta.get_field("user"))
    # A proxy of the user model sends its own signals. It may be defined later, such as in an admin
    # module, so watch new models too.
    class_prepared.connect(_watch_deletions)
    for model in apps.get_models():
        _watch_deletions(model)


def _watch_deletions(sender: Any, **_kwargs: Any) -> None:
    meta = sender._meta.concrete_model._meta
    if meta.apps is apps and meta.label_lower == settings.AUTH_USER_MODEL.lower():
        post_delete.connect(_user_deleted, sender=sender)


def _user_deleted(instance: models.Model, using: str, **_kwargs: Any) -> None:
    if using != other_user_alias() or has_tenant_users():
        return
    pk = instance.pk

    def forget_deleted_user() -> None:
        with atomic():
            apps.get_model("distcron", "AuditEntry").objects.filter(user=pk).update(user=None)
            apps.get_model("distcron", "ApiToken").objects.filter(user=pk).delete()

    # Wait for the commit, so that a rollback keeps the tokens. If the cleanup fails, the tokens are
    # still refused, because their user no longer exists.
    on_commit(forget_deleted_user, using, robust=True)


def _unless_tenant(on_delete: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(on_delete)
    def handler(*args: Any) -> None:
        if not has_tenant_users():
            on_delete(*args)

    return handler
