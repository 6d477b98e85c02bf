"""Read the parents of chained schedules, which ``Schedule.in_words()`` names."""

from collections import defaultdict
from collections.abc import Collection, Iterable

from django.db.models import QuerySet

from distcron_app.database.bulk import inline_ids
from distcron_app.models import ChainLink, Schedule
from distcron_app.timetable.text.chains import Parent


def load_parents(
    schedules: Collection[Schedule], visible: QuerySet[Schedule] | None = None
) -> None:
    """Store each schedule's parents in its ``distcron_parents`` attribute, in one query.

    With ``visible``, a second query blanks the names of the parents that are not in that queryset.
    """
    links = links_to([each.pk for each in schedules if each.pk is not None])
    hidden = hidden_parents(links, visible)
    by_follower = defaultdict(list)
    for link in links:
        by_follower[link.follower_id].append(link)
    for schedule in schedules:
        schedule.distcron_parents = as_parents(by_follower[schedule.pk], hidden)


def links_to(schedule_ids: Collection[int]) -> list[ChainLink]:
    """Return the links that start these schedules, with the names and keys of their parents."""
    links = ChainLink.objects.filter(follower__in=inline_ids(schedule_ids))
    ordered = links.select_related("schedule").order_by("schedule__key", "event", "pk")
    return list(ordered.only("event", "follower", "schedule__key", "schedule__name"))


def hidden_parents(links: Iterable[ChainLink], visible: QuerySet[Schedule] | None) -> set[int]:
    """Return the ids of the parents that are not in ``visible``, or no ids if it is None."""
    ids = {link.schedule_id for link in links}
    if visible is None or not ids:
        return set()
    return ids.difference(visible.filter(pk__in=inline_ids(ids)).values_list("pk", flat=True))


def as_parents(links: Iterable[ChainLink], hidden: Collection[int] = ()) -> list[Parent]:
    """Return the parents of one schedule's incoming links, without the names of ``hidden`` ones."""
    return [
        Parent("" if link.schedule_id in hidden else str(link.schedule), link.event)
        for link in links
    ]
