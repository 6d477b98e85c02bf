"""Clearer names for the permissions whose default names would mislead in the admin's user form.

Django creates four permissions for each model, and never renames one. The codenames all stay,
because a project's groups and fixtures may refer to them.
"""

from __future__ import annotations

from typing import Any

from django.apps import AppConfig
from django.apps import apps as global_apps
from django.apps.registry import Apps
from django.db import router

_ALL = ("add", "change", "delete", "view")
_WRITE = ("add", "change", "delete")
# Only distcron writes these models, or the permissions of another model govern them.
_UNNEEDED = {
    "attempt": _WRITE,
    "auditentry": _WRITE,
    "calendarentry": _ALL,
    "chaingraph": _ALL,
    "chainlink": _ALL,
    "chainstart": _ALL,
    "maintenance": ("add", "delete"),
    "node": _WRITE,
    "run": ("add", "change"),
    "runday": _ALL,
    "runoutput": _ALL,
}
_CLEARER = {
    "change_maintenance": "Can start and end maintenance mode",
    "delete_run": "Can prune the run history",
    "run_schedule": "Can run and retry a schedule, with any arguments",
}


def relabel_permissions(
    sender: AppConfig, *, using: str, apps: Apps = global_apps, **_options: Any
) -> None:
    """Rename the permissions that exist (a ``post_migrate`` receiver)."""
    try:
        permission_model = apps.get_model("auth", "Permission")
    except LookupError:
        return
    if not router.allow_migrate_model(using, permission_model):
        return
    labels = dict(_CLEARER)
    for model_name, verbs in _UNNEEDED.items():
        for verb in verbs:
            labels[f"{verb}_{model_name}"] = f"Not needed ({verb}_{model_name})"
    permissions = permission_model.objects.using(using)
    renamed = []
    for permission in permissions.filter(content_type__app_label=sender.label).order_by():
        label = labels.get(permission.codename, permission.name)
        if permission.name != label:
            permission.name = label
            renamed.append(permission)
    permissions.bulk_update(renamed, ["name"])
