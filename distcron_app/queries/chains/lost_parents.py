"""Find followers that can no longer start because their parents are gone.

A parent is gone if it was deleted or removed from the code, or if its link was removed by accident
or could not be created. A paused parent, or a link that a user has removed, is not reported.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from django.db.models import Exists, F, OuterRef, Q, QuerySet, Subquery
from django.utils.translation import gettext as _

from distcron_app.database.bulk import inline_ids
from distcron_app.models import ChainLink, Schedule, ScheduleQuerySet

_MAX_NAMED = 20


class LostParent(NamedTuple):
    """A parent that no longer starts its follower.

    ``has_left_code`` is true if the parent is still stored but no longer defined in code, and false
    if the link to it is gone.
    """

    key: str
    has_left_code: bool

    def __str__(self) -> str:
        if self.has_left_code:
            cause = _("Nothing starts this schedule, because its parent “%s” has left the code.")
        else:
            cause = _("Nothing starts this schedule, because it has no link to its parent “%s”.")
        remedy = _("Link it to a parent, or pause it.")
        return f"{cause % self.key} {remedy}"


def without_parent(schedules: ScheduleQuerySet) -> ScheduleQuerySet:
    """Return the active manual schedules that have lost their last parent."""
    # A parent that was removed from the code keeps its row. It counts as gone if it is inactive and
    # its state has not changed since that removal; see ``Schedule.waits_for_code``. Any other
    # parent counts as present.
    is_present = (
        Q(schedule__left_code_at=None)
        | Q(schedule__state=Schedule.State.ACTIVE)
        | Q(schedule__state_at__gt=F("schedule__left_code_at"))
    )
    # Filtering on next_run_at lets an index find the manual schedules among many timed ones.
    manual = schedules.filter(
        state=Schedule.State.ACTIVE, next_run_at=None, kind=Schedule.Kind.MANUAL
    )
    had_parent = ~Q(lost_parent="") | Q(Exists(_incoming()))
    return manual.filter(had_parent, ~Exists(_incoming().filter(is_present)))


def lost_parents(schedule_ids: Collection[int]) -> dict[int, LostParent]:
    """Return the lost parents of these schedules in this environment, in at most one query."""
    if not schedule_ids:
        return {}
    found = without_parent(Schedule.objects.here().filter(pk__in=inline_ids(schedule_ids)))
    linked = Subquery(_incoming().order_by("pk").values("schedule__key")[:1])
    rows = found.order_by().values_list("pk", "lost_parent", linked)
    return {pk: LostParent(left or lost, has_left_code=bool(left)) for pk, lost, left in rows}


def lost_parents_of(schedules: Iterable[Schedule]) -> dict[int, LostParent]:
    """Return ``lost_parents()`` for schedule instances.

    No query is made if all of them have their own timing, because those need no parent.
    """
    return lost_parents([each.pk for each in schedules if not each.has_timetable])


def follower_keys(
    parent_ids: Collection[int], visible: QuerySet[Schedule] | None = None
) -> list[str]:
    """Return the keys of the schedules that would lose a parent if ``parent_ids`` were deleted.

    If ``visible`` is given, only schedules in that queryset are returned.
    """
    links = ChainLink.objects.filter(schedule__in=inline_ids(parent_ids)).order_by()
    ids = set(links.values_list("follower", flat=True)).difference(parent_ids)
    rows = Schedule.objects.all() if visible is None else visible
    return sorted(rows.filter(pk__in=inline_ids(ids)).values_list("key", flat=True)) if ids else []


def followers_warning(keys: Collection[str]) -> str:
    """Return the warning for the followers of a parent that is deleted or leaves the code."""
    if not keys:
        return ""
    more = [_("%d more") % (len(keys) - _MAX_NAMED)] if len(keys) > _MAX_NAMED else []
    message = _(
        "These schedules lose a parent: %s. If nothing else starts one, link it to another "
        "parent, or pause it."
    )
    return message % ", ".join([*sorted(keys)[:_MAX_NAMED], *more])


def _incoming() -> QuerySet[ChainLink]:
    return ChainLink.objects.filter(follower=OuterRef("pk")).order_by()
