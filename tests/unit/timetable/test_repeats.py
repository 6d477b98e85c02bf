"""Repeat rules and suggested fixes."""

from datetime import UTC, datetime, time
from itertools import combinations
from typing import Any

import pytest

from distcron_app.timetable.fields import fields
from distcron_app.timetable.grammar import canonical
from distcron_app.timetable.kinds import Cron
from distcron_app.timetable.limits import MAX_CRON_LINES
from distcron_app.timetable.repeats import Repeat, read_repeat
from distcron_app.timetable.rules import build
from distcron_app.timetable.text.warnings import suggest_fix, timetable_warnings

NOW = datetime(2027, 1, 15, 12, tzinfo=UTC)


def test_every_set_of_weekdays_round_trips_through_cron() -> None:
    for chosen in (days for count in range(7) for days in combinations(range(1, 8), count)):
        rule = Repeat(at=time(23, 5), weekdays=chosen)
        assert read_repeat(rule.text) == rule


@pytest.mark.parametrize("step", [1, 2, 3, 5, 10, 15, 20, 30, 40, 45, 60, 90, 120, 300])
@pytest.mark.parametrize("weekdays", [(7,), (1, 2, 3, 4, 5)])
def test_period_round_trips_also_past_midnight(step: int, weekdays: tuple[int, ...]) -> None:
    for first in (0, 9 * 60 + 7, 22 * 60 + 30):
        for length in (600 // step * step, 1439 // step * step):
            at, until = (time(*divmod(each % 1440, 60)) for each in (first, first + length))
            rule = Repeat(at=at, until=until, step=step, weekdays=weekdays)
            assert len(rule.text.splitlines()) <= MAX_CRON_LINES
            assert read_repeat(rule.text) == rule
            for line in rule.text.splitlines():
                assert timetable_warnings(build(kind="cron", cron=line)) == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("00 09 * * 1-5", "0 9 * * mon-fri"),
        ("0,30 2 L-3,1 * *", "0,30 2 1,L-3 * *"),
        ("0 17 * * *\n0 9,12 * * *", "0 9,12,17 * * *"),
        ("@daily", "0 0 * * *"),
        ("0 9 * * sat,sun", "0 9 * * sat,sun"),
        ("0 9 1-31 * *", "0 9 * * *"),
        ("0 9 * * 1\n0 9 * * 1", "0 9 * * mon"),
        ("0 9 29-L 1/6 *", "0 9 29-31 jan,jul *"),
    ],
)
def test_another_spelling_of_a_plain_rule_means_the_same(text: str, expected: str) -> None:
    found = read_repeat(text)
    assert found is not None and found.text == expected


@pytest.mark.parametrize(
    "text",
    ["*/45 * * * *", "0 1-11 1 * *", "0 9 1 * *\n0 8 2 * *", "0 9 1 * mon", "0 9 * * fri#2,L5",
     "0 9 13 * &fri", "bad", ""],
)  # fmt: skip
def test_complex_expression_is_not_a_repeat(text: str) -> None:
    assert read_repeat(text) is None


def built(values: dict[str, Any]) -> Any:
    seconds = values.pop("interval_seconds", None)
    return build(**values, interval_seconds=seconds and int(seconds))


@pytest.mark.parametrize(
    ("rule", "code", "label", "result"),
    [
        ("0 0 13 * fri", "either", "Require both to match", "0 0 13 * &fri"),
        ("*/7 * * * *", "uneven", "Every 7 minutes", "420"),
        ("15 */5 * * *", "uneven", "Every 5 hours", "18000"),
        ("0 0 31 * *", "missing_days", "Last day of the month", "0 0 L * *"),
        ("0 0 15,31 * *", "missing_days", "Last day of the month", "0 0 15,L * *"),
        ("0 0 * * fri#5", "missing_days", "Last Friday of the month", "0 0 * * L5"),
    ],
)
def test_suggested_fix_removes_the_warning(rule: str, code: str, label: str, result: str) -> None:
    timetable = build(kind="cron", cron=rule)
    assert code in {mark.code for mark in timetable_warnings(timetable, after=NOW)}
    found = suggest_fix(code, timetable)
    assert found is not None and found.label == label
    assert result in found.values.values()
    fixed = built(dict(found.values))
    assert code not in {mark.code for mark in timetable_warnings(fixed, after=NOW)}


@pytest.mark.parametrize(
    ("rule", "code"),
    [("*/7 9 * * *", "uneven"), ("0 0 */3 * *", "uneven"), ("0 0 30 * *", "missing_days")],
)
def test_ambiguous_warning_has_no_fix_button(rule: str, code: str) -> None:
    assert suggest_fix(code, Cron(expression=canonical(rule), timezone="UTC")) is None


def test_friday_the_13th_is_both() -> None:
    assert not fields("0 0 13 * &fri").day_or
