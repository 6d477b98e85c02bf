"""Normalization of schedule values to the form in which they are stored and compared."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from distcron_app.conf.environments import join_environments, normalize_environments
from distcron_app.lazy import deferred

if TYPE_CHECKING:
    from distcron_app.parsing import durations
    from distcron_app.timetable import grammar, zones
else:
    durations = deferred("distcron_app.parsing.durations")
    zones = deferred("distcron_app.timetable.zones")
    grammar = deferred("distcron_app.timetable.grammar")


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
