"""The distcron versions that live nodes run."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Sequence

from django.utils.translation import gettext as _

from distcron_app.models import Node

_MAX_NAMES = 3


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class VersionGroup:
    """The names of the nodes that run one release of distcron."""

    version: str
    names: tuple[str, ...]


def group_by_version(alive: Iterable[Node]) -> list[VersionGroup]:
    """Group live nodes by their release of distcron, oldest first. Retired ones are left out."""
    names: dict[str, set[str]] = {}
    for node in alive:
        if not node.retired_at:
            names.setdefault(node.version, set()).add(node.name)
    return [
        VersionGroup(version=version, names=tuple(sorted(names[version])))
        for version in sorted(names, key=_version_numbers)
    ]


def _version_numbers(version: str) -> list[int]:
    """Return the parts of a version, for comparisons."""
    return [int(part) for part in re.findall(r"\d+", version)]


def is_mixed(groups: Sequence[VersionGroup]) -> bool:
    """Return whether the nodes run more than one release."""
    return len(groups) > 1


def version_warning(groups: Sequence[VersionGroup]) -> str:
    """Return a warning that names each version's nodes, or "" if the versions are not mixed."""
    if not is_mixed(groups):
        return ""
    listed = ", ".join(f"{group.version} ({shorten_names(group.names)})" for group in groups)
    return _("nodes run different versions: %s") % listed


def shorten_names(names: Sequence[str]) -> str:
    rest = [f"+{len(names) - _MAX_NAMES}"] if len(names) > _MAX_NAMES else []
    return ", ".join([*names[:_MAX_NAMES], *rest])
