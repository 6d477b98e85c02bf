"""Normalization of schedule values to the form in which they are stored and compared.

One value is implied by others. By default, a one-off that overlaps another run waits instead of
being skipped. An explicit choice to skip it is stored as ``max_queued=0``, so all code that writes
a schedule adds ``implied_limit()`` to its values.
"""

import contextlib
import itertools
import re
from collections.abc import Callable, Mapping
from typing import Any

from django.db.models import Case, F, IntegerField, Q, When

from distcron_app.conf.environments import join_environments, normalize_environments
from distcron_app.models.policies import DEFAULT_MAX_QUEUED
lazy from distcron_app.parsing import durations
lazy from distcron_app.timetable import grammar, zones

FIELDS = ("kind", "overlap", "max_queued")
_SKIPS = ("once", "skip")
_NEW = {"kind": "cron", "overlap": "skip", "max_queued": None}


def normalized(values: Mapping[str, Any]) -> dict[str, str]:
    """Return the normalized form of the fields that have one, leaving out invalid values."""
    found = {}
    for name, normalize in _NORMALIZERS.items():
        if isinstance(values.get(name), str):
            with contextlib.suppress(ValueError):
                found[name] = normalize(values[name])
    if isinstance(labels := values.get("environments"), list | tuple):
        found["environments"] = normalize_environments(join_environments(map(str, labels)))
    return found


def _delays_in_seconds(text: str) -> str:
    """Convert ``30s, 5 min`` to ``30, 300``.

    Text with a comma between digits, such as ``1,5 jam``, is left unchanged, because the comma
    could be a decimal mark or a separator.
    """
    if not re.search(r"[a-zA-Z]", text) or re.search(r"\d,\d", text):
        return text
    items = re.split(r"[,;]" if re.search(r"[,;]", text) else r"\s+(?=\d)", text.strip())
    return ", ".join(f"{durations.parse_duration(item).total_seconds():.15g}" for item in items)


_NORMALIZERS: dict[str, Callable[[str], str]] = {
    "cron": lambda text: grammar.stored_spelling(text),
    "timezone": lambda text: zones.parse_zone(text),
    "backoff_delays": _delays_in_seconds,
    "environments": normalize_environments,
}


def implied_limit(given: Mapping[str, Any], stored: Mapping[str, Any] | None) -> dict[str, int]:
    """Return ``{"max_queued": n}`` if a write chooses or revokes an explicit skip, or else {}.

    ``given`` has the values to write, and ``stored`` the current ones, or None for a new schedule.
    A ``max_queued`` in ``given`` takes precedence, unless it only repeats the stored value while
    the kind or overlap policy changes. An empty ``overlap`` asks for the default.
    """
    kind, overlap, limit = ((stored or _NEW)[name] for name in FIELDS)
    new = (given.get("kind", kind), given.get("overlap", overlap))
    if given.get("max_queued", limit) != limit:
        return {}
    if new == _SKIPS:
        is_chosen = "overlap" in given and ("max_queued" not in given or overlap != "skip")
        return {"max_queued": 0} if is_chosen else {}
    is_revoked = (kind, overlap) == _SKIPS and limit == 0
    return {"max_queued": DEFAULT_MAX_QUEUED} if is_revoked else {}


def implied_limits(model: Any, values: Mapping[str, Any]) -> dict[str, Case]:
    """Return ``implied_limit()`` as an expression, for an update of many rows."""
    given = {name: values[name] for name in FIELDS if name in values}
    if not given or not all(isinstance(value, str) for value in given.values()):
        return {}
    cases = [
        When(Q(max_queued__gt=0) if limit else Q(max_queued=0), kind=kind, overlap=policy, then=new)
        for kind, policy, limit in itertools.product(model.Kind, model.Overlap, (0, 1))
        for new in implied_limit(
            given, {"kind": kind, "overlap": policy, "max_queued": limit}
        ).values()
    ]
    return {"max_queued": Case(*cases, default=F("max_queued"), output_field=IntegerField())}
