"""Support django-tenants: carry a tenant to its tasks, and keep its users from the scheduler.

A tenant's search path falls back to the public schema. If the tenant has its own users table but
not distcron's tables, the same user ID means different people in the two schemas. The checks look
at the tables rather than the settings, because adding an app to ``TENANT_APPS`` does not create its
tables in existing schemas. django-tenants is never imported. Outside a tenant's schema, nothing
here makes a query.
"""

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.exceptions import PermissionDenied
from django.db import DEFAULT_DB_ALIAS, connection, connections  # noqa: TID251 - as django-tenants
from django.utils.translation import gettext as _

from distcron_app.database.connection import is_separate
from distcron_app.errors import JobError

# Stands for the public schema, which needs no row in the tenants' table.
_PUBLIC = sentinel("_PUBLIC")
_SCHEMA_SQL = "SELECT 1 FROM pg_catalog.pg_namespace WHERE nspname = %s"
_TABLES_SQL = """
    SELECT relname FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    WHERE nspname = %s AND relname = ANY(%s)
"""


def uses_tenants() -> bool:
    """Return whether the database backend is that of django-tenants."""
    return hasattr(connection, "schema_name")


def active() -> Any:
    """Return this thread's tenant, or None in a project without tenants."""
    has_tenants = _tenant_model() and hasattr(_tenant_connection(), "set_tenant")
    return _tenant_connection().tenant if has_tenants else None


def reference(tenant: Any) -> dict[str, str]:
    """Return JSON from which ``find()`` gets the tenant.

    It has the ID if that is known, because a new tenant can take a deleted one's schema name.
    """
    pk = getattr(tenant, "pk", None)
    return {"schema": tenant.schema_name} | ({} if pk is None else {"pk": str(pk)})


def find(stored: Mapping[str, str] | None) -> Any:
    """Return the tenant of a ``reference()``, for ``activate()``. Raise JobError if it is gone."""
    if stored is None:
        return None
    if stored["schema"] == _public_schema():
        return _PUBLIC
    if active() is not None:
        lookup = {"pk": stored["pk"]} if "pk" in stored else {"schema_name": stored["schema"]}
        model, database = apps.get_model(_tenant_model()), _tenant_connection()
        if tenant := model._base_manager.using(database.alias).filter(**lookup).first():
            # Without the schema, every query would fall back to the public one.
            with database.cursor() as cursor:
                cursor.execute(_SCHEMA_SQL, [tenant.schema_name])
                if cursor.fetchone():
                    return tenant
    message = _("The task was not called, because its tenant %r no longer exists.")
    raise JobError(message % stored["schema"])


def is_foreign(stored: Mapping[str, str] | None) -> bool:
    """Return whether a ``reference()`` is to one tenant, while another one is active."""
    if stored is None or (tenant := active()) is None:
        return False
    own = reference(tenant)
    key = "pk" if "pk" in own and "pk" in stored else "schema"
    return own[key] != stored[key] and _public_schema() not in (own["schema"], stored["schema"])


def activate(tenant: Any) -> None:
    """Make ``tenant`` the tenant of this thread. None changes nothing."""
    if tenant is not None and active() is not None:
        _switch(_tenant_connection(), tenant)


def using(tenant: Any = None) -> contextlib.AbstractContextManager[None]:
    """Activate a tenant for the block. Afterwards, undo every switch on every database."""
    return _using(tenant) if _tenant_model() else contextlib.nullcontext()


@contextlib.contextmanager
def _using(tenant: Any) -> Iterator[None]:
    before = {each.alias: each.tenant for each in _open_connections()}
    try:
        activate(tenant)
        yield
    finally:
        for each in _open_connections():
            _switch(each, before.get(each.alias, _PUBLIC))


def _switch(database: Any, tenant: Any) -> None:
    # Avoid needless switches, because each clears the process's cache of content types.
    if tenant is _PUBLIC:
        if database.schema_name != _public_schema():
            database.set_schema_to_public()
    elif database.tenant is not tenant:
        database.set_tenant(tenant)


def _open_connections() -> list[Any]:
    return [each for each in connections.all(initialized_only=True) if hasattr(each, "set_tenant")]


def _tenant_model() -> str:
    return getattr(settings, "TENANT_MODEL", "")


def _tenant_connection() -> Any:
    return connections[getattr(settings, "TENANT_DB_ALIAS", DEFAULT_DB_ALIAS)]


def _public_schema() -> str:
    return getattr(settings, "PUBLIC_SCHEMA_NAME", "public")


def has_tenant_users() -> bool:
    """Return whether the active tenant has its own users, but shares the scheduler's tables.

    The user IDs in API tokens and audit entries then belong to the public schema, and would
    identify the wrong people in the tenant.
    """
    return _hides_shared(settings.AUTH_USER_MODEL)


def has_tenant_permissions() -> bool:
    """Return whether the active tenant has its own users or groups, but shares the scheduler.

    The current user's permissions then come from the tenant, not from the public schema.
    """
    return _hides_shared(settings.AUTH_USER_MODEL, "auth.Group")


def refuse_tenant_user() -> None:
    """Raise PermissionDenied in a tenant that has its own permissions but a shared scheduler."""
    if has_tenant_permissions():
        raise PermissionDenied(
            _("A tenant's users cannot use the shared scheduler. Use a user of the public schema.")
        )


def _hides_shared(*labels: str) -> bool:
    """Return whether the active tenant has a table for any of ``labels``, but shares distcron's."""
    schema = getattr(connection, "schema_name", None)
    if schema in (None, _public_schema()):
        return False
    ours, *theirs = (apps.get_model(each)._meta.db_table for each in ("distcron.Schedule", *labels))
    with connection.cursor() as cursor:
        cursor.execute(_TABLES_SQL, [schema, [ours, *theirs]])
        found = {name for (name,) in cursor.fetchall()}
    return bool(found - {ours}) and (ours not in found or is_separate())
