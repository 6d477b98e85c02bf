"""Suggest the schedule option that a user meant by an unknown name.

Many options look alike but differ in meaning (``max_retries`` resembles ``max_recoveries``), so
only known synonyms and single-character typos get a suggestion.
"""

import re
from collections.abc import Collection

from distcron_app.conf.suggestions import close_names

_SYNONYMS = {
    "max_attempts": "attempts retries retry max_retries max_retry max_tries tries retry_count",
    "run_timeout_seconds": "timeout timeout_seconds time_limit max_runtime max_duration",
    "backoff": "retry_backoff",
    "backoff_delays": "retry_delay retry_delays retry_delay_seconds default_retry_delay",
    "backoff_longest_seconds": "retry_backoff_max max_backoff max_retry_delay",
    "backoff_jitter": "retry_jitter",
    "retry_on": "autoretry_for",
    "give_up_on": "dont_autoretry_for",
    "spread_seconds": "start_jitter random_delay",
    "timezone": "tz zone",
    "cron": "crontab expression cron_expression",
    "arguments": "args kwargs params parameters",
    "job": "task func function",
    "notify": "alert alerts email mailto recipients notifications",
    "notes": "description comment",
    "calendar": "holidays holiday_calendar",
    "keep_days": "retention retention_days",
    "environments": "environment envs only_in",
    "max_active": "max_instances concurrency",
    "misfire_grace_seconds": "misfire_grace_time",
    "starts_at": "start_time start_date",
    "ends_at": "end_time end_date",
}


def suggest_option(name: str, known: Collection[str]) -> str | None:
    """Return the option in ``known`` that ``name`` unambiguously stands for, if any."""
    spellings = {
        _normalize(spelling): option
        for option in known
        for spelling in (
            re.sub(r"_(seconds|mb|url)$", "", option),
            *_SYNONYMS.get(option, "").split(),
            option,
        )
    }
    name = _normalize(name)
    if name in spellings:
        return spellings[name]
    options = {spellings[word] for word in close_names(name, spellings) if _is_typo(name, word)}
    return options.pop() if len(options) == 1 else None


def _normalize(name: str) -> str:
    return re.sub(r"[\W_]", "", name.lower())


def _is_typo(typed: str, word: str) -> bool:
    # In a short word, accept only swapped letters rather than a replaced one, which often makes
    # another word: run_as is not a typo for run_at.
    if len(typed) == len(word) <= 5 and sorted(typed) != sorted(word):
        return False
    return len(word) > 2
