"""Run the cases in portable/, as the workflow does natively on Windows and macOS."""

import pytest

from tests.hosts.environments import GROUPS, Environment
from tests.windows.conftest import run

PYTEST = ("-P", "-m", "pytest", "-q", "-c", "tests/windows/portable/pytest.ini")


@pytest.mark.parametrize("name", ["jobs", "locks", "node"])
def test_under_wine(windows, name):
    cases = f"tests/windows/portable/cases_{name}.py"
    assert "skipped" not in run(*windows.python, *PYTEST, cases, env=windows.env)


def test_on_this_system(installer):
    python = installer.python(Environment("portable", tuple(GROUPS["portable"]), pinned=True))
    assert "passed" in run(python, *PYTEST, "tests/windows/portable")
