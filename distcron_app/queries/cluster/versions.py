"""The distcron versions that live nodes run."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Sequence

from django.utils.translation import gettext as _

from distcron_app.errors import TimetableError
from distcron_app.models import Node, Schedule
from distcron_app.timetable.fields import fields

# Two releases report this version. They are told apart by the node's list of jobs, which only the
# second one reports.
_REUSED_VERSION = "0.1.0"
_MAX_NAMES = 3
# The first version that understands cron days such as L-3, counted back from the end of the month.
_READS_BEFORE_LAST = [0, 4]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class VersionGroup:
    """The names of the nodes that run one release of distcron."""

    version: str
    is_first_release: bool
    names: tuple[str, ...]

    @property
    def label(self) -> str:
        """Return the version, marked "first" or "second" if two releases share it."""
        if self.version != _REUSED_VERSION:
            return self.version
        return (_("first %s") if self.is_first_release else _("second %s")) % self.version


def group_by_version(alive: Iterable[Node]) -> list[VersionGroup]:
    """Group live nodes by their release of distcron, oldest first. Retired ones are left out."""
    names: dict[tuple[str, bool], set[str]] = {}
    for node in alive:
        if node.retired_at:
            continue
        is_first = node.version == _REUSED_VERSION and node.jobs is None
        names.setdefault((node.version, is_first), set()).add(node.name)
    groups = (
        VersionGroup(version=version, is_first_release=is_first, names=tuple(sorted(members)))
        for (version, is_first), members in names.items()
    )
    return sorted(groups, key=_release_order)


def _release_order(group: VersionGroup) -> tuple[list[int], bool]:
    return version_numbers(group.version), not group.is_first_release


def version_numbers(version: str) -> list[int]:
    """Return the parts of a version, for comparisons."""
    return [int(part) for part in re.findall(r"\d+", version)]


def is_mixed(groups: Sequence[VersionGroup]) -> bool:
    """Return whether the nodes run more than one release."""
    return len(groups) > 1


def version_warning(groups: Sequence[VersionGroup]) -> str:
    """Return a warning that names each version's nodes, or "" if the versions are not mixed."""
    if not is_mixed(groups):
        return ""
    return _("nodes run different versions: %s") % _listed(groups)


def old_node_warning(schedule: Schedule) -> str:
    """Return a warning if a live node is too old to read the schedule's timing, otherwise ""."""
    lines = schedule.cron.splitlines() if schedule.kind == Schedule.Kind.CRON else []
    try:
        if not any(fields(line).before_last for line in lines if line.strip()):
            return ""
    # The expression is invalid on every version, so an upgrade would not help.
    except TimetableError:
        return ""
    groups = group_by_version(Node.objects.alive().scheduling())
    old = [group for group in groups if _release_order(group)[0] < _READS_BEFORE_LAST]
    message = _(
        "Nodes on version %(nodes)s cannot read days before the end of the month. "
        "“%(key)s” may be marked as invalid and miss runs until they are upgraded."
    )
    return message % {"nodes": _listed(old), "key": schedule.key} if old else ""


def _listed(groups: Sequence[VersionGroup]) -> str:
    return ", ".join(f"{group.label} ({shorten_names(group.names)})" for group in groups)


def shorten_names(names: Sequence[str]) -> str:
    rest = [f"+{len(names) - _MAX_NAMES}"] if len(names) > _MAX_NAMES else []
    return ", ".join([*names[:_MAX_NAMES], *rest])
