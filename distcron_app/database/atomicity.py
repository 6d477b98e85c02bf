"""Check that distcron's writes, and a job's writes with its outcome, can commit atomically."""

from django.apps import apps
from django.db import connections, router
from django.utils.translation import gettext as _

from distcron_app.database.connection import connection, db_alias, is_separate


def setting_problem() -> str:
    """Return why routers or AUTOCOMMIT keep distcron from writing atomically, or "".

    This runs no query.
    """
    own, models = db_alias(), list(apps.get_app_config("distcron").get_models())
    # Check the project's proxies of these models too. They use the same tables, but have another
    # app label, so a router may send them elsewhere.
    candidates = apps.get_models() if is_separate() else models
    routed = [each for each in candidates if each._meta.concrete_model in models]
    if alias := min({router.db_for_write(model) for model in routed} - {own}, default=""):
        if alias in connections:
            text = _("DATABASE_ROUTERS splits distcron's tables between %(own)r and %(alias)r")
        else:
            text = _(
                "DATABASE_ROUTERS routes distcron's tables to %(alias)r, which is not in DATABASES"
            )
        return text % {"own": own, "alias": alias}
    if is_separate() and not all(router.allow_migrate_model(own, model) for model in models):
        return _("a router's allow_migrate() keeps distcron's tables out of %r") % own
    if not connections.settings[own].get("AUTOCOMMIT", True):
        return _("AUTOCOMMIT is disabled for the database %r") % own
    return ""


def atomicity_problem() -> str:
    """Return why transactional delivery is unavailable, or "".

    On MariaDB and MySQL this runs one query per connection and may raise DatabaseError.
    """
    if is_separate():
        text = _("a job's writes to 'default' cannot be committed together with its outcome in %r")
        return text % db_alias()
    problem = setting_problem()
    if problem:
        return problem
    if connection.vendor == "mysql" and not connection.features.supports_transactions:
        return _(
            "the database's default storage engine is MyISAM, which does not support transactions"
        )
    return ""
