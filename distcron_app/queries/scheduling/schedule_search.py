"""The schedule search that the admin and the dashboard share.

``schedulerctl`` and the HTTP API match a phrase instead; see ``schedules_matching()``.
"""

from collections.abc import Iterable
from typing import Any

from django.db.models import Case, Q, Value, When
from django.db.models.functions import Concat
from django.db.models.lookups import IContains
from django.utils.text import smart_split, unescape_string_literal

from distcron_app.database.text_matching import contains
from distcron_app.jobs.workloads import SCHEDULES
from distcron_app.models import Schedule, ScheduleQuerySet
from distcron_app.models.schedule_fields import SEARCHED_FIELDS
from distcron_app.queries.scheduling.command_search import mentions_command


def search_condition(text: str) -> Q:
    """Return the condition that each word or quoted phrase of ``text`` occurs in a schedule.

    A management command is also found by its command line, up to the first secret.
    """
    each = [contains(word, *SEARCHED_FIELDS) | mentions_command(word) for word in _words(text)]
    return Q(*each) | mentions_command(text) if each else Q()


def relevance(text: str) -> Case:
    """Return an ordering: the exact key, an exact tag, whole words of the name, then the rest."""
    words = _words(text) or [""]
    whole = " ".join(words)
    ranks = (Q(key__iexact=whole), _has_words("tags", [whole]), _has_words("name", words))
    return Case(*(When(each, then=rank) for rank, each in enumerate(ranks)), default=len(ranks))


def search_schedules(text: str) -> ScheduleQuerySet:
    """Return the schedules that match ``text``, the most relevant first."""
    matches = Schedule.objects.of(SCHEDULES).filter(search_condition(text))
    return matches.order_by(relevance(text), "name", "pk")


def searched_tag(text: str, among: Any = Schedule.objects) -> str:
    """Return ``text`` if it is the tag of a schedule in the queryset ``among``, otherwise ""."""
    words = text.split()
    return words[0] if len(words) == 1 and among.of(SCHEDULES).tagged(words[0]).exists() else ""


def _words(text: str) -> list[str]:
    """Split ``text`` as Django's admin does."""
    words = (
        unescape_string_literal(word) if word[0] in "\"'" and word[0] == word[1:][-1:] else word
        for word in smart_split(text)
    )
    return list(dict.fromkeys(words))


def _has_words(column: str, words: Iterable[str]) -> Q:
    spaced = Concat(Value(" "), column, Value(" "))
    return Q(*(IContains(spaced, f" {word} ") for word in words))
