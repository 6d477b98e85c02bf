"""Describe the chain links that start a schedule."""

from collections.abc import Sequence
from typing import NamedTuple

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.timetable.text.phrases import group_digits, join_or

_MAX_NAMED = 3


class Parent(NamedTuple):
    """A schedule whose outcome starts another. ``name`` is "" if it is hidden from the user."""

    name: str
    event: str


def with_parents(times: str, parents: Sequence[Parent]) -> str:
    """Describe when a schedule runs: at its own times, and after its parents.

    ``times`` is the description of its own times. Pass "" for a schedule that has none.

    >>> with_parents("", [Parent("Import", "succeeded"), Parent("Backup", "failed")])
    'After Import succeeds or Backup fails'
    """
    if not parents:
        return times or _("Only manually")
    clauses = [_clause(parent) for parent in parents[:_MAX_NAMED]]
    if more := len(parents[_MAX_NAMED:]):
        text = ngettext("%s more link fires", "one of %s more links fires", more)
        clauses.append(text % group_digits(more))
    params = {"times": times, "events": join_or(clauses)}
    if times:
        return _("%(times)s, and after %(events)s") % params
    return _("After %(events)s") % params


def _clause(parent: Parent) -> str:
    clauses = {
        "succeeded": _("%s succeeds"),
        "failed": _("%s fails"),
        "skipped": _("%s is skipped"),
    }
    return clauses[parent.event] % (parent.name or _("another schedule"))
