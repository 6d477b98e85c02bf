"""Check that a job's writes can be committed atomically with its outcome."""

from __future__ import annotations

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, connections, router  # noqa: TID251
from django.utils.translation import gettext as _


def setting_problem() -> str:
    """Return why the settings prevent transactional delivery, or "". Runs no query.

    The job's writes and the outcome must both use the ``default`` database.
    """
    aliases = {router.db_for_write(model) for model in apps.get_app_config("distcron").get_models()}
    if alias := min(aliases - {DEFAULT_DB_ALIAS}, default=""):
        return _(
            "DATABASE_ROUTERS routes distcron's tables to %(alias)r, but nodes write "
            "outcomes to %(default)r"
        ) % {"alias": alias, "default": DEFAULT_DB_ALIAS}
    if not connections.settings[DEFAULT_DB_ALIAS].get("AUTOCOMMIT", True):
        return _("AUTOCOMMIT is disabled for the database %r") % (DEFAULT_DB_ALIAS)
    return ""


def atomicity_problem() -> str:
    """Return why transactional delivery is unavailable, or "".

    On MariaDB and MySQL this runs one query per connection and may raise DatabaseError.
    """
    problem = setting_problem()
    if problem:
        return problem
    connection = connections[DEFAULT_DB_ALIAS]
    if connection.vendor == "mysql" and not connection.features.supports_transactions:
        return _(
            "the database's default storage engine is MyISAM, which does not support transactions"
        )
    return ""
