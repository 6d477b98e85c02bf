import pytest

from distcron_app.jobs.option_names import suggest_option
from distcron_app.transfer.importer import COLUMNS


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("retries", "max_attempts"),
        ("max_retries", "max_attempts"),
        ("maxRetries", "max_attempts"),
        ("max_retires", "max_attempts"),
        ("timeout", "run_timeout_seconds"),
        ("timout", "run_timeout_seconds"),
        ("total-timeout", "total_timeout_seconds"),
        ("time_zone", "timezone"),
        ("corn", "cron"),
        ("jitter", None),
        ("run_as", None),
        ("hold", None),
        ("min_attempts", None),
        ("", None),
    ],
)
def test_suggestion_is_the_intended_option_or_nothing(typed, expected):
    assert suggest_option(typed, COLUMNS) == expected


def test_synonym_of_an_unavailable_option_is_not_suggested():
    assert suggest_option("timeout", ["name", "timezone"]) is None
