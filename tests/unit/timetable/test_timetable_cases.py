"""Every case of tests/cases/cron.json: rules from public bug reports, with the right answer."""

import json
from datetime import datetime
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from distcron_app.errors import TimetableError
from distcron_app.timetable import rules
from tests.cost import at_most_calls

CASES = json.loads((Path(__file__).parents[2] / "cases" / "cron.json").read_text("utf-8"))


def expression_of(case: dict[str, Any]) -> str:
    if "expr" in case:
        return case["expr"]
    build = case["expr_build"]
    return build["repeat"] * build["times"] + build["then"]


def actual_times(case: dict[str, Any], length: int) -> list[datetime] | str:
    try:
        rule = rules.build(kind="cron", cron=expression_of(case), timezone=case["tz"])
    except TimetableError:
        return "error"
    start = datetime.fromisoformat(case["start"])
    end = datetime.fromisoformat("2200-01-01T00:00:00+00:00")
    return list(islice(rule.between(start, end), length))


def expected_times(expected: list[str] | str) -> list[datetime] | str:
    if isinstance(expected, str):
        return expected
    return [datetime.fromisoformat(text) for text in expected]


@pytest.mark.tier("ci")
@pytest.mark.parametrize("case", CASES, ids=[case["id"] for case in CASES])
def test_case(case: dict[str, Any]) -> None:
    accepted = [expected_times(expected) for expected in [case["expect"], *case.get("also_ok", [])]]
    assert any(actual_times(case, len(expected)) == expected for expected in accepted)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("case", CASES, ids=[case["id"] for case in CASES])
def test_case_is_computed_quickly(case: dict[str, Any]) -> None:
    actual_times(case, 1)  # fills the caches of zone data
    with at_most_calls(50_000):
        actual_times(case, 1)


def test_there_are_81_cases() -> None:
    assert len(CASES) == 81
