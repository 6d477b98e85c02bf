"""The default viewer and operator groups.

They are created with the tables and then belong to the project: an existing group is never changed,
and a deleted one is not recreated.
"""

from typing import Any

from django.apps import AppConfig
from django.apps import apps as global_apps
from django.apps.registry import Apps
from django.contrib.auth.management import create_permissions
from django.db import router

from distcron_app.conf.config import get_setting, is_set, is_testing
from distcron_app.operations.permissions import (
    BACKFILL_SCHEDULE,
    CANCEL_RUN,
    DRAIN_NODE,
    PAUSE_SCHEDULE,
    RUN_SCHEDULE,
    SILENCE_FAILURE,
    VIEW_DASHBOARD,
    VIEW_LOCK,
    VIEW_OUTPUT,
)

VIEWER, OPERATOR = "Cron viewer", "Cron operator"

_VIEW_PERMISSIONS = (
    VIEW_DASHBOARD,
    VIEW_LOCK,
    "distcron.view_schedule",
    "distcron.view_calendar",
    "distcron.view_run",
    "distcron.view_attempt",
    "distcron.view_node",
    "distcron.view_maintenance",
)
PERMISSIONS = {
    VIEWER: _VIEW_PERMISSIONS,
    OPERATOR: (
        *_VIEW_PERMISSIONS,
        "distcron.view_auditentry",
        VIEW_OUTPUT,
        RUN_SCHEDULE,
        PAUSE_SCHEDULE,
        BACKFILL_SCHEDULE,
        CANCEL_RUN,
        SILENCE_FAILURE,
        DRAIN_NODE,
    ),
}


def has_groups() -> bool:
    """Return whether Django's groups and permissions exist; their models may not be importable."""
    return global_apps.is_installed("django.contrib.auth")


def create_default_groups(
    sender: AppConfig, *, using: str, apps: Apps = global_apps, plan: Any = None, **_options: Any
) -> None:
    """Create the default groups, as a ``post_migrate`` receiver.

    This happens only if distcron's tables are new or its permissions do not exist yet, so it must
    run before Django's receiver, which creates the permissions. After a partial ``migrate``, only
    the apps in ``apps`` have tables, which may be older than the models.
    """
    if not has_groups() or not get_setting("CREATE_DEFAULT_GROUPS"):
        return
    # A group would take the first id in a test database, where a project's tests may expect none.
    if is_testing() and not is_set("CREATE_DEFAULT_GROUPS"):
        return
    try:
        apps.get_app_config(sender.label)
        apps.get_app_config("auth")
    except LookupError:
        return
    # Import here, because the auth app may be loaded after this module.
    from django.contrib.auth.models import Group, Permission

    if router.db_for_write(Group) != using:
        return
    ours = Permission.objects.using(using).filter(content_type__app_label=sender.label)
    # ``flush`` sends no plan. It has emptied the tables, so treat them as new.
    has_new_tables = plan is None or any(
        migration.app_label == sender.label and migration.name == "0001_initial" and not backwards
        for migration, backwards in plan
    )
    if not has_new_tables and ours.exists():
        return
    create_permissions(sender, verbosity=0, using=using, apps=apps)
    for name, granted in PERMISSIONS.items():
        group, created = Group.objects.using(using).get_or_create(name=name)
        if created:
            codenames = [permission.partition(".")[2] for permission in granted]
            group.permissions.set(ours.filter(codename__in=codenames))


def revoke_if_overwritten(group: Any, using: str) -> None:
    """Keep a fixture's group from inheriting the permissions of a default group with its id."""
    stored = type(group).objects.using(using).filter(pk=group.pk, name__in=PERMISSIONS)
    if replaced := stored.exclude(name=group.name).first():
        replaced.permissions.clear()
