"""The health check for other groups that have the permissions of the default groups."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from django.apps import apps
from django.db import router
from django.utils.translation import gettext as _

from distcron_app.conf import Config
from distcron_app.operations.roles import PERMISSIONS, has_groups
from distcron_app.queries.findings import OK, WARNING, Finding


def check_groups(config: Config) -> Iterator[Finding]:
    """Report the other groups that have any of the default groups' permissions.

    Warn if such a group seems to have replaced a default group: a fixture that reuses a default
    group's primary key renames that group and keeps its permissions.
    """
    if not has_groups():
        return
    groups = _permissions_by_group()
    missing = [name for name in PERMISSIONS if name not in groups and config.create_default_groups]
    for name in sorted(groups.keys() - PERMISSIONS.keys()):
        codenames = sorted(permission.partition(".")[2] for permission in groups[name])
        text = _("the group has these permissions: %s") % ", ".join(codenames)
        replaced = [default for default in missing if groups[name] == set(PERMISSIONS[default])]
        if not replaced:
            yield Finding(code="groups.permissions", level=OK, subject=name, text=text)
            continue
        yield Finding(
            code="groups.permissions",
            level=WARNING,
            subject=name,
            text=text,
            consequence=_(
                "Its members have the access of “%s”. A fixture with the same primary key may "
                "have overwritten that group."
            )
            % replaced[0],
            fix=_(
                "Remove the permissions if they are not intended. If the project manages its own "
                "groups, set DISTCRON['CREATE_DEFAULT_GROUPS'] to False."
            ),
        )


def _permissions_by_group() -> dict[str, set[str]]:
    defaults = {permission for permissions in PERMISSIONS.values() for permission in permissions}
    group = apps.get_model("auth", "Group")
    rows = (
        group.objects.using(router.db_for_write(group))
        .filter(permissions__content_type__app_label="distcron")
        .values_list("name", "permissions__codename")
    )
    groups = defaultdict(set)
    for name, codename in rows:
        if (permission := f"distcron.{codename}") in defaults:
            groups[name].add(permission)
    return groups
