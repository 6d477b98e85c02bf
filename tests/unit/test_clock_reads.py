"""Only distcron_app.clock reads a clock, so that tests can control time."""

import ast
from collections.abc import Iterator

import pytest

from tests.unit.sources import dotted, sources

CLOCK_READS = {
    *(f"time.{name}" for name in ("time", "monotonic", "perf_counter", "time_ns")),
    *("time.monotonic_ns", "time.perf_counter_ns", "time.clock_gettime", "time.localtime"),
    *("datetime.now", "datetime.utcnow", "datetime.today", "datetime.datetime.now"),
    *("date.today", "datetime.date.today", "timezone.now", "django_timezone.now"),
    *("timezone.localtime", "timezone.localdate"),
}
# Readings that decide nothing, by module and function.
ALLOWED_READS = {
    ("admin.display", "local_time"): "whether the year is worth showing to a person",
    ("admin.display", "relative_text"): "how long ago, for a person",
}


def clock_reads(tree: ast.AST, function: str = "") -> Iterator[tuple[str, str]]:
    """Yield (function, call) for each call that reads a clock; a reference is not a call."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield from clock_reads(node, node.name)
            continue
        if isinstance(node, ast.Call) and dotted(node.func) in CLOCK_READS:
            yield function, dotted(node.func)
        yield from clock_reads(node, function)


def test_only_the_clock_module_reads_a_clock() -> None:
    found = {
        (source.name, function, call)
        for source in sources("|".join(CLOCK_READS))
        for function, call in clock_reads(source.tree)
        if source.name != "clock" and (source.name, function) not in ALLOWED_READS
    }
    assert found == set()


@pytest.mark.parametrize(
    "code",
    ["time.time()", "datetime.now(UTC)", "timezone.now().year", "f(time.monotonic())"],
)
def test_a_clock_read_is_seen(code: str) -> None:
    assert [function for function, _ in clock_reads(ast.parse(f"def f():\n  {code}"))] == ["f"]


def test_a_field_default_is_not_a_clock_read() -> None:
    assert list(clock_reads(ast.parse("at = Field(default=timezone.now)"))) == []
