"""Only the dates that a schedule's definition can use count as literals."""

import sys
from datetime import date
from types import ModuleType

import pytest

from distcron_app.lifecycle import unsynced

DEFINITION = "@job(schedule=every(7, start=START))\ndef work(): {}\n"
USED = [
    "@job(schedule=every(7, start='2090-01-31'))\ndef work(): pass",
    "START = datetime(2090, 1, 31)\n" + DEFINITION.format("pass"),
    "DAY: str = '2090-01-31'\nSTART = parse(DAY)\n" + DEFINITION.format("pass"),
    "def first(): return date(2090, 1, 31)\nSTART = first()\n" + DEFINITION.format("pass"),
    "work = job(schedule=every(7, start='2090-01-31'))(other)",
    "work = distcron_app.job(schedule=every(7, start='2090-01-31'))(other)",
    "work = make_job('a', datetime(2090, 1, 31))",
    "def make(end=date(2090, 1, 31)): pass\nmake()",
    "DATES['end'] = '2090-01-31'",
    "for each in jobs:\n    job(schedule=every(7, start='2090-01-31'))(each)",
]
UNUSED = [
    "FREEZE = '2090-01-31'\nSTART = now()\n" + DEFINITION.format("return FREEZE"),
    "FREEZE = dt.date(2090, 1, 31)\nSTART = now()\n" + DEFINITION.format("return FREEZE"),
    "START = now()\n" + DEFINITION.format("return date(2090, 1, 31)"),
]


@pytest.mark.parametrize("source", USED + UNUSED)
def test_a_date_counts_if_a_definition_uses_it(source, tmp_path, monkeypatch):
    module = ModuleType(tmp_path.name)
    module.__file__ = str(tmp_path / "jobs.py")
    (tmp_path / "jobs.py").write_text(source)
    monkeypatch.setitem(sys.modules, module.__name__, module)
    unsynced._literal_dates.cache_clear()

    assert unsynced.is_literal(date(2090, 1, 31), module.__name__) is (source in USED)
