"""Keep the users of a django-tenants tenant apart from the scheduler in the public schema.

A tenant's search path falls back to the public schema. If the tenant has its own users table but
not distcron's tables, the same user ID means different people in the two schemas. The checks look
at the tables rather than the settings, because adding an app to ``TENANT_APPS`` does not create its
tables in existing schemas. django-tenants is never imported. Outside a tenant's schema, nothing
here makes a query.
"""

from __future__ import annotations

from django.apps import apps
from django.conf import settings
from django.core.exceptions import PermissionDenied
from django.db import connection  # noqa: TID251 - tenants are in the project's database
from django.utils.translation import gettext as _

from distcron_app.db import is_separate

_TABLES_SQL = """
    SELECT relname FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    WHERE nspname = %s AND relname = ANY(%s)
"""


def uses_tenants() -> bool:
    """Return whether the database backend is that of django-tenants."""
    return hasattr(connection, "schema_name")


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
    if schema in (None, getattr(settings, "PUBLIC_SCHEMA_NAME", "public")):
        return False
    ours, *theirs = (apps.get_model(each)._meta.db_table for each in ("distcron.Schedule", *labels))
    with connection.cursor() as cursor:
        cursor.execute(_TABLES_SQL, [schema, [ours, *theirs]])
        found = {name for (name,) in cursor.fetchall()}
    return bool(found - {ours}) and (ours not in found or is_separate())
