"""Simple rules, pasted crontab lines and suggested fixes."""

from __future__ import annotations

from datetime import UTC, datetime, time
from itertools import combinations
from typing import Any

import pytest

from distcron_app.timetable import Cron, build, canonical, fields
from distcron_app.timetable.simple_rules import LAST_DAY, SimpleRule, simple_rule
from distcron_app.timetable.text import timetable_warnings
from distcron_app.timetable.text.suggested_fixes import suggest_fix

NOW = datetime(2027, 1, 15, 12, tzinfo=UTC)


def test_every_simple_rule_round_trips_through_cron() -> None:
    weekdays = [days for count in range(7) for days in combinations(range(1, 8), count)]
    for chosen in weekdays:
        for day in (None, 1, 31, LAST_DAY):
            rule = SimpleRule(at=time(23, 5), weekdays=chosen, day=day)
            assert simple_rule(rule.text) == rule


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("00 09 * * 1-5", "0 9 * * mon-fri"),
        ("@daily", "0 0 * * *"),
        ("0 9 * * sat,sun", "0 9 * * sat,sun"),
        ("0 9 1-31 * *", "0 9 * * *"),
    ],
)
def test_another_spelling_of_a_plain_rule_means_the_same(text: str, expected: str) -> None:
    found = simple_rule(text)
    assert found is not None and found.text == expected


@pytest.mark.parametrize(
    "text",
    ["*/5 * * * *", "0 9,17 * * *", "0 9 1,15 * *", "0 9 * jan *", "0 9 * * fri#2", "0 9 * * L5",
     "0 9 13 * &fri", "0 9 1,L * *", "bad", ""],
)  # fmt: skip
def test_complex_expression_is_not_a_simple_rule(text: str) -> None:
    assert simple_rule(text) is None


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
