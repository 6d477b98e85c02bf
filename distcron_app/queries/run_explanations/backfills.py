"""Describe how a backfill runs and which scheduled times it excludes."""

from collections.abc import Iterator

from django.utils.translation import ngettext

from distcron_app.models import Backfill
from distcron_app.timetable.text.phrases import group_digits


def describe_backfill_pace(*, overlap: str, most_active: int | None, per_minute: int | None) -> str:
    """Describe a backfill's concurrency and rate limit."""
    if overlap == Backfill.Overlap.SIDE_BY_SIDE and most_active is not None:
        concurrency = ngettext(
            "concurrently, %d at a time, if the schedule allows it",
            "concurrently, up to %d at a time, if the schedule allows it",
            most_active,
        )
        concurrency %= most_active
    else:
        concurrency = str(Backfill.Overlap(overlap).label)
    if per_minute is None:
        return concurrency
    pace = ngettext("at most %d run per minute", "at most %d runs per minute", per_minute)
    return f"{concurrency}, {pace % per_minute}"


def describe_backfill_exclusions(
    *, existing: int, excluded: int, upcoming: int, outside: int, repeated: int
) -> Iterator[str]:
    """Describe the scheduled times in a backfill's range that are repeated or excluded."""
    if repeated:
        yield ngettext(
            "%s of them already has a run.", "%s of them already have a run.", repeated
        ) % group_digits(repeated)
    if existing:
        yield ngettext(
            "Excluded: %s scheduled time that already has a run.",
            "Excluded: %s scheduled times that already have a run.",
            existing,
        ) % group_digits(existing)
    if excluded:
        yield ngettext(
            "Excluded: %s scheduled time in the holiday calendar.",
            "Excluded: %s scheduled times in the holiday calendar.",
            excluded,
        ) % group_digits(excluded)
    if upcoming:
        yield ngettext(
            "Excluded: %s scheduled time that the scheduler has not processed yet.",
            "Excluded: %s scheduled times that the scheduler has not processed yet.",
            upcoming,
        ) % group_digits(upcoming)
    if outside:
        yield ngettext(
            "Excluded: %s scheduled time outside the schedule's start and end.",
            "Excluded: %s scheduled times outside the schedule's start and end.",
            outside,
        ) % group_digits(outside)
