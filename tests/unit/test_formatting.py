"""Durations at the boundaries between units, and state icons."""

from distcron_app.models import Run, Schedule
from distcron_app.text.formatting import STATE_ICONS, format_approximate, format_duration


def test_rounding_carries_into_the_next_unit():
    durations = [format_duration(seconds) for seconds in (0.9996, 59.96, 3599.6, 90_000, -2)]

    assert durations == ["1.0 s", "1 min", "1 h", "1 day 1 h", "−2.0 s"]


def test_approximate_durations_round_down():
    durations = [format_approximate(seconds) for seconds in (59.9, 3599, 691_199, 10**7, 10**8)]

    assert durations == ["59 s", "59 min", "7 days", "3 months", "3 years"]


def test_every_stored_state_has_an_icon():
    assert {*Run.State.values, *Schedule.State.values} <= STATE_ICONS.keys()
