"""The "Runs after" field, which edits the chain links from parent schedules to this one.

The page posts back which links it showed, and only those can be removed. That preserves links from
schedules that the user cannot see, links added since the page was loaded, and all links if a POST
lacks the field.
"""

import dataclasses
import itertools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from django import forms
from django.core.exceptions import ValidationError
from django.core.validators import ProhibitNullCharactersValidator
from django.db.models import Q, QuerySet
from django.utils.text import Truncator
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from distcron_app.models import ChainLink, Schedule
from distcron_app.timetable.text.phrases import join_or
lazy from distcron_app.queries.chains import parents

RUNS_AFTER = "runs_after"
# Limits the suggestions only; any name or key can be entered.
MAX_SUGGESTIONS = 100
# The field shows at most this many links. Further links are kept, and can be edited from their
# parents.
_MAX_SHOWN = 20
_MAX_NAMED = 5  # The most schedules that an error message names.
# Entered text is cut to this length, which fits the longest "name (key)" label.
_MAX_TEXT_LENGTH = 310
_MAX_SEARCH_WORDS = 8


class Row(NamedTuple):
    """One row of the field: the text that names a parent, and the outcome that fires the link."""

    text: str
    event: str


@dataclasses.dataclass(frozen=True, slots=True)
class Entered:
    """The value of the "Runs after" field.

    ``shown`` has a "parent id:event" token for each stored link that the page displayed when
    loaded.
    """

    rows: Sequence[Row] = ()
    shown: Sequence[str] = ()


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LinkEdit:
    """The links that start a schedule, grouped by whether saving keeps, adds or removes them."""

    kept: Sequence[ChainLink] = ()
    added: Sequence[ChainLink] = ()
    removed: Sequence[ChainLink] = ()


class RunsAfterInput(forms.Widget):
    """A name and an outcome for each link, and a blank pair to add one."""

    template_name = "admin/distcron/widgets/runs_after.html"
    # The form sets this function, so that suggestions are queried only if the widget is rendered.
    suggest: Callable[[Entered], list[str]] | None = None

    def get_context(self, name: str, value: Any, attrs: dict[str, Any] | None) -> dict[str, Any]:
        entered = value if isinstance(value, Entered) else Entered()
        return super().get_context(name, None, attrs) | {
            "rows": [*entered.rows, Row("", ChainLink.Event.SUCCEEDED)],
            "shown": entered.shown,
            "events": ChainLink.Event.choices,
            "suggestions": self.suggest(entered) if self.suggest else [],
        }

    def value_from_datadict(self, data: Mapping[str, Any], files: Any, name: str) -> Entered:
        def values(key: str) -> list[str]:
            return forms.SelectMultiple().value_from_datadict(data, files, key) or []

        events = itertools.chain(values(f"{name}_event"), itertools.repeat("succeeded"))
        rows = [Row(text.strip(), event) for text, event in zip(values(name), events, strict=False)]
        shown = values(f"{name}_shown") if name in data else []
        return Entered([row for row in rows if row.text], shown)


class RunsAfterField(forms.Field):
    """A field whose value is an ``Entered``, which the form compares with the stored links."""

    widget = RunsAfterInput

    def __init__(self) -> None:
        help_text = gettext_lazy("The name or key of the schedule that starts this one.")
        super().__init__(label=gettext_lazy("Runs after"), required=False, help_text=help_text)

    def has_changed(self, initial: Any, data: Any) -> bool:
        is_posted = bool(data.rows or data.shown)
        return is_posted and not self.disabled and data != initial


def opened_links(schedule: Schedule, visible: QuerySet[Schedule]) -> Entered:
    """Return the initial "Runs after" value: the schedule's links from ``visible`` parents."""
    links = parents.links_to([schedule.pk])
    hidden = parents.hidden_parents(links, visible)
    shown = [link for link in links if link.schedule_id not in hidden][:_MAX_SHOWN]
    rows = [Row(picker_label(link.schedule), link.event) for link in shown]
    return Entered(rows, [_token(link) for link in shown])


def read_edit(
    entered: Entered, kind: str, schedule: Schedule, visible: QuerySet[Schedule]
) -> LinkEdit:
    """Return the links to keep, add and remove. Raise ValidationError for invalid input.

    The input is ignored unless the page displays the field. ``schedule.css`` does so if ``kind`` is
    "Manual or chained", or if the schedule had links when the page was loaded.
    """
    stored = parents.links_to([schedule.pk]) if schedule.pk else []
    if not entered.shown and (kind != Schedule.Kind.MANUAL or not entered.rows):
        return LinkEdit(kept=stored)
    if len(entered.rows) > 2 * _MAX_SHOWN:
        raise ValidationError(_("Enter at most %d schedules at a time.") % (2 * _MAX_SHOWN))
    hidden = parents.hidden_parents(stored, visible)
    editable = [link for link in stored if link.schedule_id not in hidden]
    known = {_squeeze(picker_label(link.schedule)): link.schedule for link in editable}
    wanted = {}
    for row in entered.rows:
        if row.event not in ChainLink.Event.values:
            raise ValidationError(_("Select an outcome from the list."))
        parent = known.get(_squeeze(row.text)) or find_schedule(row.text, visible)
        link = ChainLink(schedule=parent, event=row.event, follower=schedule)
        wanted[_token(link)] = link
    cleared = set(entered.shown).difference(wanted)
    removed = [link for link in editable if _token(link) in cleared]
    # Never add a link that the page already showed, even if it is no longer stored. Otherwise
    # saving an untouched row would restore a link that another user has removed since.
    existing = {*map(_token, stored), *entered.shown} if schedule.pk else set()
    return LinkEdit(
        kept=[link for link in stored if link not in removed],
        added=[link for token, link in wanted.items() if token not in existing],
        removed=removed,
    )


def picker_label(schedule: Schedule) -> str:
    """Return the name with the key, which tells schedules of the same name apart."""
    name = " ".join(schedule.name.split())
    return schedule.key if name in ("", schedule.key) else f"{name} ({schedule.key})"


def find_schedule(text: str, schedules: QuerySet[Schedule]) -> Schedule:
    """Return the schedule with this key, label or unique name, or raise ValidationError."""
    ProhibitNullCharactersValidator()(text)
    text = text[:_MAX_TEXT_LENGTH]
    if found := schedules.filter(key=text).first():
        return found
    found = schedules.filter(key=text.rpartition("(")[2].removesuffix(")")).first()
    if found and _squeeze(picker_label(found)) == _squeeze(text):
        return found
    named = list(schedules.filter(name__iexact=text).order_by("key")[: _MAX_NAMED + 1])
    if len(named) == 1:
        return named[0]
    params = {"text": Truncator(text).chars(60)}
    if named:
        message = _("Several schedules are named “%(text)s”. Enter one of these keys: %(keys)s.")
        keys = [each.key for each in named[:_MAX_NAMED]] + ["…"] * len(named[_MAX_NAMED:])
        raise ValidationError(message % (params | {"keys": ", ".join(keys)}), code="ambiguous")
    message = _("No schedule has the name or key “%(text)s”.") % params
    if similar := _containing([text], schedules)[:_MAX_NAMED]:
        message += " " + _("Did you mean %s?") % join_or(map(picker_label, similar))
    raise ValidationError(message, code="invalid_choice")


def suggestions(entered: Entered, schedule: Schedule, visible: QuerySet[Schedule]) -> list[str]:
    """Return the labels of the schedules that match the input, followed by some others."""
    others = visible.exclude(pk=schedule.pk) if schedule.pk else visible
    texts = [row.text for row in entered.rows[: _MAX_SHOWN + 1] if "\0" not in row.text]
    found = _containing(texts, others) if texts else []
    found += _first(others)
    return list(dict.fromkeys(map(picker_label, found)))[:MAX_SUGGESTIONS]


def _containing(texts: Collection[str], schedules: QuerySet[Schedule]) -> list[Schedule]:
    """Return the first schedules whose name or key contain all the words of one of the texts."""
    condition = Q()
    for text in texts:
        words = Q()
        for word in text[:_MAX_TEXT_LENGTH].split()[:_MAX_SEARCH_WORDS]:
            words &= Q(name__icontains=word) | Q(key__icontains=word)
        condition |= words
    return _first(schedules.filter(condition))


def _first(schedules: QuerySet[Schedule]) -> list[Schedule]:
    rows: Iterable[tuple[str, str]] = schedules.order_by("name", "key").values_list("name", "key")[
        :MAX_SUGGESTIONS
    ]
    return [Schedule(name=name, key=key) for name, key in rows]


def _token(link: ChainLink) -> str:
    return f"{link.schedule_id}:{link.event}"


def _squeeze(text: str) -> str:
    return " ".join(text.split())
