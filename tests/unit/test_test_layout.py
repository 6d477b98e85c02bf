"""Test modules are never imported: shared code belongs in a plain module or a conftest.py."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
TEST_MODULES = {path.stem for path in (ROOT / "tests").rglob("test_*.py")}
# An import statement in a script that a test passes to a subprocess.
SCRIPT_IMPORT = re.compile(
    r"\bfrom +([\w.]+) +import +(\([^)]*\)|[\w, *]+)|\bimport +(tests\.[\w.]+)"
)


def imported_names(source: str) -> Iterator[str]:
    """Yield the text that names what each import loads, including imports inside strings."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import | ast.ImportFrom):
            yield ast.unparse(node)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield from (match.group() for match in SCRIPT_IMPORT.finditer(node.value))
        elif isinstance(node, ast.Call):
            function = getattr(node.func, "attr", getattr(node.func, "id", ""))
            if function in ("import_module", "__import__", "importorskip"):
                yield ast.unparse(node)


def imported_test_modules(source: str) -> set[str]:
    if TEST_MODULES.isdisjoint(re.findall(r"test_\w+", source)):
        return set()  # without the cost of parsing
    return TEST_MODULES & set(re.findall(r"\w+", " ".join(imported_names(source))))


@pytest.mark.tier("ci")
def test_nothing_imports_a_test_module() -> None:
    paths = [path for top in ("tests", "benchmarks") for path in (ROOT / top).rglob("*.py")]
    found = {
        str(path.relative_to(ROOT)): modules
        for path in paths
        if (modules := imported_test_modules(path.read_text(encoding="utf-8")))
    }
    assert found == {}, "Move the shared code to a module whose name does not start with test_."


@pytest.mark.parametrize(
    "template",
    [
        "import tests.unit.{}",
        "from tests.unit.{} import ROOT",
        "from tests.unit import {}",
        "from .{} import *",
        "def late():\n    from . import {}",
        "script = 'import django; from tests.unit.{} import ROOT'",
        "script = 'import tests.unit.{}'",
        "importlib.import_module('tests.unit.{}')",
    ],
)
def test_every_form_of_import_is_detected(template: str) -> None:
    module = Path(__file__).stem
    assert imported_test_modules(template.format(module)) == {module}
