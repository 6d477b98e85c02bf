"""Hints for unknown ``DISTCRON`` keys.

Similar names often mean different things (MAX_RETRIES and QUORUM_RETRIES, LOG_LEVEL and
LOCK_LEVELS), and a wrong suggestion would then be accepted silently. So there is no fuzzy matching:
a hint needs a known synonym, a missing or different unit, or a single typo.
"""

import difflib
import operator
import re
from collections.abc import Collection, Iterable

from django.utils.translation import gettext as _

_UNIT = re.compile(r"_(MS|S|SECS?|SECONDS?|MINUTES?|HOURS?|DAYS?|BYTES?|[KMG]B)$")
_SYNONYMS = {
    "ALERT_CHANNELS": "NOTIFY_CHANNELS",
    "BASE_URL": "SITE_URL",
    "HEARTBEAT_INTERVAL": "HEARTBEAT_SECONDS",
    "KEY_PREFIX": "NAMESPACE",
    "LOCK_DIR": "LOCK_DIRECTORY",
    "NOTIFICATION_CHANNELS": "NOTIFY_CHANNELS",
    "NOTIFY_TO": "NOTIFY",
    "POLL_INTERVAL": "POLL_SECONDS",
    "RECIPIENTS": "NOTIFY",
    "RETENTION_DAYS": "KEEP_DAYS",
}
# Options that users may mistake for settings, although they are set on each schedule. Each maps to
# the name of its field.
_SCHEDULE_OPTIONS = {
    "LOCK_LEVEL": "lock_level",
    "MAX_ATTEMPTS": "max_attempts",
    "MAX_RETRIES": "max_attempts",
    "MAX_RUNS": "max_runs",
    "PRIORITY": "priority",
    "QUEUE": "queue",
    "RETRIES": "max_attempts",
    "TIMEOUT": "run_timeout_seconds",
    "TIMEZONE": "timezone",
    "TIME_ZONE": "timezone",
}
# These unknown keys get no suggestion. Each is one letter away from a setting, but is just as
# likely to mean a different one.
_AMBIGUOUS = frozenset({"PING_SCHEDULE", "PING_URLS", "REDIS_URLS"})


def unknown_setting_hint(key: str, settings: Collection[str]) -> str:
    """Suggest the intended setting if that is certain. Otherwise list all settings."""
    name = re.sub(r"[-\s]", "_", key.strip().upper()).removeprefix("DISTCRON_")
    stem = _UNIT.sub("", name)
    if option := _SCHEDULE_OPTIONS.get(stem.removeprefix("DEFAULT_")):
        return _("Set the option %r on each schedule instead.") % option
    match = name if name in settings else _SYNONYMS.get(name)
    if match is None and (with_unit := _with_unit(stem, settings)):
        return _("Did you mean %r? Give the value in that unit.") % with_unit
    if match is None and name not in _AMBIGUOUS:
        match = correct_typo(name, settings)
    if match is None:
        return _("Valid settings: %s.") % ", ".join(sorted(settings))
    return _("Did you mean %r?") % match


def correct_typo(text: str, names: Collection[str]) -> str | None:
    """Return the only name that is at most one typo away from ``text``, or None.

    >>> correct_typo("fromat", ["format", "secret"]), correct_typo("from", ["format", "secret"])
    ('format', None)
    """
    matches = close_names(text, names)
    return matches[0] if len(matches) == 1 else None


def _with_unit(stem: str, settings: Collection[str]) -> str | None:
    """Return the setting named ``stem`` plus a unit, unless others start with ``stem`` too."""
    related = [name for name in settings if f"{name}_".startswith(f"{stem}_")]
    is_match = len(related) == 1 and _UNIT.fullmatch(related[0].removeprefix(stem))
    return related[0] if is_match else None


def close_names(text: str, names: Iterable[str]) -> list[str]:
    """Return the names that differ from ``text`` in one added, omitted, replaced or moved letter.

    difflib's fixed cutoff would accept more differences in a longer name.
    """
    near = [name for name in names if _has_close_letters(text, name)]
    return difflib.get_close_matches(text, near, cutoff=(len(text) - 1) / len(text)) if text else []


def _has_close_letters(text: str, name: str) -> bool:
    """Rule out one omitted and another added letter, which difflib rates like a replaced one."""
    if len(text) != len(name):
        return abs(len(text) - len(name)) == 1
    return sorted(text) == sorted(name) or sum(map(operator.ne, text, name, strict=False)) == 1
