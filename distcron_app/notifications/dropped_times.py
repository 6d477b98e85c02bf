"""Describe the missed times that were not caught up, despite the ``run_all`` policy.

The default catch-up window drops such times after a long outage.
"""

import contextlib
import shlex
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Exists, OuterRef
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.database.bulk import inline_ids
from distcron_app.errors import TimetableError
from distcron_app.lifecycle.repairs.clock_steps import last_occurrence
from distcron_app.models import Run, Schedule
from distcron_app.models.replanning import TICK
from distcron_app.models.zones import zone_or_default
from distcron_app.timetable import limits
from distcron_app.timetable.rules import Span
from distcron_app.timetable.text.phrases import group_digits

_SECOND = timedelta(seconds=1)


def span_of(runs: Sequence[Run]) -> Span:
    """Return the range of scheduled times that these skipped runs of one schedule cover."""
    return Span(
        first=min(run.scheduled_at for run in runs),
        last=max(map(last_occurrence, runs)),
        count=sum((run.details or {}).get("count", 1) for run in runs),
    )


def among_catch_ups(run_ids: Collection[int]) -> set[int]:
    """Return the ``run_ids`` that were already due when their schedule dropped missed times.

    These are the catch-up runs of the same outage. Their success does not count as a recovery,
    because that would close the alert about the dropped times as soon as it is sent.
    """
    dropped = Run.objects.needing_backfill().filter(
        schedule=OuterRef("schedule"), finished_at__gte=OuterRef("scheduled_at")
    )
    runs = Run.objects.filter(Exists(dropped), pk__in=inline_ids(run_ids)).order_by()
    return set(runs.values_list("pk", flat=True))


def describe_dropped(schedule: Schedule, span: Span) -> dict[str, Any]:
    """Return the details of an alert about dropped times.

    The range is included in the error text, because every message format shows that.
    """
    zone = zone_or_default(schedule.timezone)

    def local(at: datetime, separator: str) -> str:
        return at.astimezone(zone).isoformat(separator, "seconds")

    text = ngettext(
        "%(count)s missed run was not caught up: %(first)s.",
        "%(count)s missed runs were not caught up: %(first)s to %(last)s.",
        span.count,
    ) % {
        "count": group_digits(span.count),
        "first": local(span.first, " "),
        "last": local(span.last, " "),
    }
    sentences = [text, _("To catch up more in future, set catchup_window_seconds.")]
    facts = {"first_at": span.first.isoformat(), "last_at": span.last.isoformat()}
    # Suggest a backfill only for a stored schedule. A deleted one is an unsaved instance here, and
    # cannot be backfilled.
    if not schedule._state.adding:
        last = _end_of_one_backfill(schedule, span)
        if last < span.last:
            limit = _("The command covers the first %s times. Repeat it for the later ones.")
            sentences.append(limit % group_digits(limits.MAX_BACKFILL))
        # Round the period outwards to whole seconds, so that it includes both ends.
        period = f"--from {local(span.first, 'T')} --to {local(last + _SECOND - TICK, 'T')} --yes"
        key = shlex.quote(schedule.key)
        words = f"{period} -- {key}" if schedule.key.startswith("-") else f"{key} {period}"
        facts["command"] = f"python manage.py schedulerctl backfill {words}"
    return facts | {"error": " ".join(sentences), "count": span.count}


def _end_of_one_backfill(schedule: Schedule, span: Span) -> datetime:
    with contextlib.suppress(TimetableError):
        times, start = schedule.timetable(), span.first - TICK
        if times.count(start, span.last) > limits.MAX_BACKFILL:
            return max(times.between(start, span.last, limit=limits.MAX_BACKFILL))
    return span.last
