"""Find the work that a resume, a catch-up or a backfill would drop, to warn beforehand."""

from collections.abc import Collection, Iterable
from typing import Any

from django.db.models import F
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.conf import get_config
from distcron_app.database.bulk import inline_ids
from distcron_app.database.instants import DatabaseNow
from distcron_app.errors import TimetableError
from distcron_app.lifecycle.policies.overlap import (
    OVERLAP_FIELDS,
    OpenRuns,
    absorbs_bursts,
    overlap_action,
)
from distcron_app.models import ChainLink, Schedule
from distcron_app.timetable.kinds import Once
from distcron_app.timetable.planning import POLICY_COLUMNS, SchedulePlanner, SchedulingRules
from distcron_app.timetable.text.phrases import group_digits

_MISFIRE_FIELDS = ("pk", "now", "run_at", "on_resume", "paused_until", *POLICY_COLUMNS)
_MAX_NAMED = 20


def count_dropped_one_offs(ids: Collection[int], missed: str = "") -> int:
    """Count the one-offs among these schedules that ``resume(missed=missed)`` would skip."""
    if missed in Schedule.CatchUp.values:
        return 0
    passed = Schedule.objects.filter(
        pk__in=inline_ids(ids),
        state=Schedule.State.PAUSED,
        kind=Schedule.Kind.ONCE,
        run_at__gt=F("planned_from"),
        run_at__lte=DatabaseNow(),
    )
    rows = passed.annotate(now=DatabaseNow()).order_by().values_list(*_MISFIRE_FIELDS, named=True)
    return sum(_is_skipped_by_pause(row, missed) or _is_too_late(row) for row in rows)


def _is_skipped_by_pause(row: Any, missed: str) -> bool:
    is_within = row.run_at <= (row.paused_until or row.now)
    return bool(is_within and (missed or row.on_resume) == Schedule.OnResume.FROM_NOW)


def _is_too_late(row: Any) -> bool:
    """Return whether a node would skip the one-off now, by its misfire policy or start deadline."""
    rules, once = SchedulingRules.of(row), Once(at=row.run_at)
    grace = get_config().allowed_delay_seconds(rules.misfire_grace_seconds)
    try:
        return bool(SchedulePlanner(row.pk, rules, once, None, grace).step(once.at, row.now).skips)
    except TimetableError:
        # The timing is invalid, so the resume will mark the schedule as invalid instead of skipping
        # its run.
        return False


def describe_dropped_one_offs(ids: Collection[int], missed: str = "") -> str:
    """Return the warning for a resume confirmation, or "" if it drops no one-off."""
    count = count_dropped_one_offs(ids, missed)
    message = ngettext(
        "%s one-off became due while it was paused. Unless you run the missed runs, it never runs.",
        "%s one-offs became due while they were paused. Unless you run the missed runs, they never "
        "run.",
        count,
    )
    return message % group_digits(count) if count else ""


def _may_skip(follower: Schedule, count: int) -> bool:
    """Return whether the overlap policy drops any of ``count`` runs that arrive together."""
    limit = follower.active_limit
    if limit is None or count <= limit or absorbs_bursts(follower):
        return False
    ahead = OpenRuns(active=limit, own_waiting=count - limit - 1)
    is_replacing = follower.overlap == Schedule.Overlap.REPLACE
    return is_replacing or overlap_action(follower, ahead, is_chained=True) == "skip"


def followers_that_may_skip(schedule_ids: Collection[int], count: int) -> list[str]:
    """Return the keys of the chained schedules, at any depth, that may skip one of ``count`` runs.

    Takes one query for each level of the chains.
    """
    found: dict[int, Schedule] = {}
    while schedule_ids and count > 1:
        links = ChainLink.objects.filter(schedule__in=inline_ids(schedule_ids))
        followers = Schedule.objects.filter(pk__in=links.values("follower")).only(
            "key", *OVERLAP_FIELDS
        )
        level = {each.pk: each for each in followers.order_by() if each.pk not in found}
        found |= level
        schedule_ids = level.keys()
    return sorted(each.key for each in found.values() if _may_skip(each, count))


def describe_skipping_followers(schedule_ids: Collection[int], count: int) -> str:
    """Return the warning for a backfill confirmation, or "" if all chained runs can wait."""
    keys = followers_that_may_skip(schedule_ids, count)
    message = _(
        "These chained schedules skip a run that arrives while they are busy: %(keys)s. To run "
        "every one, first give them the default overlap policy and queue limit."
    )
    return message % {"keys": list_keys(keys)} if keys else ""


def list_keys(keys: Iterable[str]) -> str:
    """Join the first few keys, and count the rest."""
    keys = list(keys)
    names = ", ".join(keys[:_MAX_NAMED])
    if len(keys) <= _MAX_NAMED:
        return names
    count = len(keys) - _MAX_NAMED
    message = ngettext("%(names)s and %(count)d more", "%(names)s and %(count)d more", count)
    return message % {"names": names, "count": count}
