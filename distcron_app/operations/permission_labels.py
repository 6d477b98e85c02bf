"""Clearer names for the permissions whose default names would mislead in the admin's user form.

Django creates four permissions for each model, and never renames one. The codenames all stay,
because a project's groups and fixtures may refer to them.
"""

from typing import Any

from django.apps import AppConfig
from django.apps import apps as global_apps
from django.apps.registry import Apps
from django.conf import settings
from django.db import router
from django.utils import translation

_ALL = ("add", "change", "delete", "view")
_ADD_DELETE = ("add", "delete")
# Permissions that have no effect, by model. Either only distcron writes the model, or the
# permissions of another model govern it.
_UNNEEDED = {
    "attempt": _ADD_DELETE,
    "auditentry": _ADD_DELETE,
    "calendarentry": _ALL,
    "chaingraph": _ALL,
    "chainlink": _ALL,
    "chainstart": _ALL,
    "maintenance": _ADD_DELETE,
    "node": _ADD_DELETE,
    "run": ("add",),
    "runday": _ALL,
    "runoutput": _ALL,
}
_NOT_NEEDED = "Not needed (%s)"
_CLEARER = {
    "change_maintenance": "Can start and end maintenance mode",
    "delete_run": "Can prune the run history",
    "run_schedule": "Can run and retry a schedule, with any arguments",
    # Nobody can change these objects. The change permission only lets a user see them in the admin.
    "change_attempt": "Can view attempts in the admin (change_attempt)",
    "change_auditentry": "Can view audit entries in the admin (change_auditentry)",
    "change_node": "Can view nodes in the admin (change_node)",
    "change_run": "Can view runs in the admin (change_run)",
}


def relabel_permissions(
    sender: AppConfig, *, using: str, apps: Apps = global_apps, **_options: Any
) -> None:
    """Rename the permissions that the project has not renamed (a ``post_migrate`` receiver)."""
    try:
        permission_model = apps.get_model("auth", "Permission")
    except LookupError:
        return
    if not router.allow_migrate_model(using, permission_model):
        return
    labels = dict(_CLEARER)
    for model_name, verbs in _UNNEEDED.items():
        for verb in verbs:
            labels[f"{verb}_{model_name}"] = _NOT_NEEDED % f"{verb}_{model_name}"
    permissions = permission_model.objects.using(using)
    renamed = []
    for permission in permissions.filter(content_type__app_label=sender.label).order_by():
        label = labels.get(permission.codename, permission.name)
        if permission.name != label and permission.name in _defaults(sender, permission.codename):
            permission.name = label
            renamed.append(permission)
    permissions.bulk_update(renamed, ["name"])


def _defaults(app: AppConfig, codename: str) -> set[str]:
    """Return the default names that Django or any release may have stored for a permission."""
    verb, model_name = codename.split("_")
    options = app.get_model(model_name)._meta
    names = {_NOT_NEEDED % codename, f"Can {verb} {options.verbose_name_raw}"}
    if declared := dict(options.permissions).get(codename):
        # Include the translated name. Unlike ``migrate``, ``flush`` creates the permission in the
        # project's language.
        for language in (None, settings.LANGUAGE_CODE):
            with translation.override(language):
                names.add(str(declared))
    return names
