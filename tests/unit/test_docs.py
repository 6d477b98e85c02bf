"""The reference tables match the code, and the translations match the English pages."""

import ast
import dataclasses
import re
from pathlib import Path
from typing import Any

import pytest
from django.dispatch import Signal

from distcron_app import signals
from distcron_app.conf import Config
from distcron_app.jobs.definitions import Options
from distcron_app.models import Schedule
from distcron_app.task_backend.options import POLICY_OPTIONS
from distcron_app.views.navigation import SECTIONS
from tests.docs import INDONESIAN_PAGES, PAGES, ROOT
from tests.transitions import TRANSITIONS


def find(pattern: str, page: str) -> list[Any]:
    return re.findall(pattern, (ROOT / page).read_text(), re.MULTILINE)


def test_settings_and_defaults() -> None:
    page = (ROOT / "docs/reference/settings.md").read_text().partition("## Tasks")[0]
    rows = re.findall(r"^\| `([A-Z_]+)` \| `(.*?)` \|", page, re.MULTILINE)
    documented = {key: ast.literal_eval(default) for key, default in rows}
    assert documented == {field.name.upper(): field.default for field in dataclasses.fields(Config)}


def test_task_options() -> None:
    page = (ROOT / "docs/reference/settings.md").read_text().partition("## Tasks")[2]
    table = "".join(re.findall(r"^\|.*", page.partition("\n## ")[0], re.MULTILINE))
    assert sorted(re.findall(r"`(\w+)`", table)) == sorted(POLICY_OPTIONS)


def test_environment_variables() -> None:
    used = set(find(r'environ\.get\(\s*"([A-Z_]+)"', "project/settings.py"))
    assert used
    assert used <= set(find(r"`([A-Z_]+)`", "deploy/README.md"))


def test_schedule_options_and_defaults() -> None:
    table = (ROOT / "docs/reference/schedule-options.md").read_text().partition("\n## ")[0]
    cells = " ".join(re.findall(r"^\| (`[^|]+)", table, re.MULTILINE))
    assert set(re.findall(r"`(\w+)`", cells)) == set(Options.__annotations__)
    defaults = dict(re.findall(r"`(\w+)` \((\w+)\)", cells))
    assert defaults == {name: str(getattr(Schedule(), name)) for name in defaults}


@pytest.mark.parametrize(
    ("page", "choices"),
    [
        ("how-to/overlap.md", Schedule.Overlap.values),
        ("how-to/retries.md", Schedule.Backoff.values),
        ("reference/schedule-options.md", Schedule.Misfire.values + Schedule.Kind.values),
    ],
)
def test_option_choices(page: str, choices: list[str]) -> None:
    assert set(choices) <= set(find(r"^\| `(\w+)`", f"docs/{page}"))


def test_signals() -> None:
    names = {name for name, value in vars(signals).items() if isinstance(value, Signal)}
    page = (ROOT / "docs/reference/python-api.md").read_text()
    section = page.partition("\n## Signals\n")[2].partition("\n## ")[0]
    assert set(re.findall(r"^\| `(\w+)`", section, re.MULTILINE)) == names


def test_state_transitions() -> None:
    rows = find(r"^\| `([a-z]+)` \| .* \|(.*)\|$", "docs/internals/lifecycle.md")
    documented = {state: set(re.findall(r"`([a-z]+)`", targets)) for state, targets in rows}
    assert documented == {state: targets for state, targets in TRANSITIONS.items() if state}


def test_dashboard_pages() -> None:
    row = r"^\| (\w+) \| \[?([\w ]+)\S* \| `g (\w)` \| `(\w+)` \|"
    assert find(row, "docs/reference/dashboard.md") == [
        (str(section.label), str(tab.label), tab.shortcut, tab.permission)
        for section in SECTIONS
        for tab in section.tabs
    ]


def test_make_targets() -> None:
    documented = {name for page in PAGES for name in find(r"(?:`|^)make ([a-z-]+)", str(page))}
    assert {"demo", "test"} <= documented <= set(find(r"^([a-z-]+):", "Makefile"))


def outline(page: Path) -> tuple[list[str], list[tuple[int, set[str]]]]:
    """Return the code blocks, and each section's table row count and inline code."""
    parts = re.split(r"(```.*?```)", page.read_text(), flags=re.DOTALL)
    sections = re.split(r"^#+ .*$", "".join(parts[::2]), flags=re.MULTILINE)
    return parts[1::2], [
        (section.count("\n|"), set(re.findall(r"`([^`]+)`", " ".join(section.split()))))
        for section in sections
    ]


@pytest.mark.parametrize("page", INDONESIAN_PAGES, ids=lambda page: page.name)
def test_translation_has_the_same_sections_and_code(page: Path) -> None:
    (link,) = find(r"\[English\]\((.*?)\)", str(page))
    assert outline(page) == outline(page.parent / link)


@pytest.mark.parametrize("page", INDONESIAN_PAGES, ids=lambda page: page.name)
def test_translation_links_to_other_translations(page: Path) -> None:
    translated = {
        (each.parent / find(r"\[English\]\((.*?)\)", str(each))[0]).resolve()
        for each in INDONESIAN_PAGES
    }
    links = find(r"(?<!\[English)\]\(([\w./-]+\.md)", str(page))
    assert [link for link in links if (page.parent / link).resolve() in translated] == []
