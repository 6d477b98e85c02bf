"""Find and show a schedule by its name, which need not be unique."""

import re

from distcron_app.models import Run, Schedule
from distcron_app.queries.scheduling.schedules import schedules_matching

_ID_SUFFIX = re.compile(r"\(ID ([1-9][0-9]{0,18})\)$")
# Longer text cannot be a name and is not looked up, because SQLite rejects a LIKE pattern of more
# than 50,000 bytes.
_MAX_LENGTH = 1000


def with_id(name: str, schedule_id: int) -> str:
    """Return "name (ID 42)", which identifies a schedule with a shared name or a deleted one."""
    return f"{name} (ID {schedule_id})".lstrip()


def looks_like_id(name: str) -> bool:
    """Return whether a filter would read this name as an id."""
    return name.isdigit() or _ID_SUFFIX.search(name) is not None


def id_of_name(text: str) -> int | None:
    """Return the id for a unique name, ignoring case, or for a result of ``with_id()``.

    Return None if the text is an id or a key, which take precedence over names.
    """
    if match := _ID_SUFFIX.search(text):
        return int(match[1])
    if not 0 < len(text) <= _MAX_LENGTH or "\0" in text or text.isdigit() or id_of_key(text):
        return None
    ids = list(Schedule.objects.filter(name__iexact=text).values_list("pk", flat=True)[:2])
    return ids[0] if len(ids) == 1 else None


def id_of_key(key: str) -> int | None:
    matches = schedules_matching(Schedule.objects.all(), schedule_key=key)
    return matches.values_list("pk", flat=True).first()


def unambiguous_name(name: str, schedule_id: int) -> str:
    """Return the name for a text input, adding the id unless the name identifies the schedule."""
    name = " ".join(name.split())
    if name and not looks_like_id(name) and (id_of_name(name) or id_of_key(name)) == schedule_id:
        return name
    return with_id(name, schedule_id)


def current_name(schedule_id: int) -> str:
    """Return the schedule's name, or "" if it was deleted."""
    return Schedule.objects.filter(pk=schedule_id).values_list("name", flat=True).first() or ""


def name_in_history(schedule_id: int) -> str:
    """Return the name on the schedule's newest run, or "" if it has none."""
    names = Run.objects.of_schedule(schedule_id).values_list("schedule_name", flat=True)
    return names.first() or ""
