"""The distcron versions that live nodes run."""

import re
from collections.abc import Sequence

from distcron_app.queries.cluster.nodes import Membership

_MAX_NAMES = 3


def names_by_version(members: Membership) -> dict[str, list[str]]:
    """Return the names of the live nodes by release, oldest first. Retired ones are left out."""
    names: dict[str, set[str]] = {}
    for node in (*members.live, *members.live_celery):
        if not node.retired_at:
            names.setdefault(node.version, set()).add(node.name)
    versions = sorted(names, key=lambda text: [int(part) for part in re.findall(r"\d+", text)])
    return {version: sorted(names[version]) for version in versions}


def shorten_names(names: Sequence[str]) -> str:
    rest = [f"+{len(names) - _MAX_NAMES}"] if len(names) > _MAX_NAMES else []
    return ", ".join([*names[:_MAX_NAMES], *rest])
