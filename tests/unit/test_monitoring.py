"""Alert rules, the Grafana dashboard and runbooks refer to metrics and commands that exist."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from distcron_app.management.cli.registry import NAMES
from tests.prometheus import PROMTOOL, promtool

ROOT = Path(__file__).resolve().parent.parent.parent
FOLDER = ROOT / "deploy" / "prometheus"
RUNBOOKS = (ROOT / "docs/how-to/runbooks.md").read_text()
RULES = yaml.safe_load((FOLDER / "distcron.rules.yml").read_text())["groups"][0]["rules"]
BOARD = json.loads((ROOT / "deploy" / "grafana" / "distcron.json").read_text())
NEEDS_PROMTOOL = pytest.mark.skipif(PROMTOOL is None, reason="promtool is not installed")


def exported() -> set[str]:
    """Return the names that the document lists, which are those that are exported."""
    page = (ROOT / "docs/reference/metrics.md").read_text()
    found = dict(re.findall(r"^\| `(distcron_\w+)` \| (\w+) \|", page, re.MULTILINE))
    histograms = {name for name, kind in found.items() if kind == "histogram"}
    return {*found, *(f"{name}_{part}" for name in histograms for part in ("bucket", "count"))}


def expressions(part: Any) -> Iterator[str]:
    """Yield every query of the dashboard."""
    if isinstance(part, dict):
        for name, value in part.items():
            if name in ("expr", "query") and isinstance(value, str) and "distcron_" in value:
                yield value
            yield from expressions(value)
    elif isinstance(part, list):
        for each in part:
            yield from expressions(each)


@pytest.mark.parametrize("expression", [*(rule["expr"] for rule in RULES), *expressions(BOARD)])
def test_expressions_use_only_exported_metrics(expression: str) -> None:
    names = set(re.findall(r"\bdistcron_\w+", expression))
    assert names or expression.startswith("up")
    assert names - exported() == set()


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule["alert"])
def test_alert_links_to_its_runbook(rule: dict[str, Any]) -> None:
    assert rule["annotations"]["runbook"].endswith(f"runbooks.md#{rule['alert'].lower()}")
    assert f"\n## {rule['alert']}\n" in RUNBOOKS


def test_there_is_no_runbook_without_an_alert() -> None:
    titles = re.findall(r"^## (\w+)$", RUNBOOKS, re.MULTILINE)
    assert titles == [rule["alert"] for rule in RULES]


def test_the_runbooks_name_commands_that_exist() -> None:
    assert set(re.findall(r"`schedulerctl ([a-z-]+)", RUNBOOKS)) - set(NAMES) == set()


@pytest.mark.tier("ci")
@NEEDS_PROMTOOL
def test_each_rule_fires_only_on_its_condition() -> None:
    promtool("check", "config", "--syntax-only", "prometheus.yml", folder=str(FOLDER))
    promtool("check", "rules", "distcron.rules.yml", folder=str(FOLDER))
    promtool("test", "rules", "distcron.tests.yml", folder=str(FOLDER))


@pytest.mark.tier("ci")
@NEEDS_PROMTOOL
def test_dashboard_queries_are_valid(tmp_path: Path) -> None:
    queries = [each for each in expressions(BOARD) if not each.startswith("label_values")]
    assert len(queries) > 10
    rules = [
        {"record": f"query:{number}", "expr": query.replace("$__rate_interval", "5m")}
        for number, query in enumerate(queries)
    ]
    groups = {"groups": [{"name": "dashboard", "rules": rules}]}
    (tmp_path / "queries.yml").write_text(yaml.safe_dump(groups))
    promtool("check", "rules", "queries.yml", folder=str(tmp_path))


def test_dashboard_panels_do_not_overlap() -> None:
    cells = [
        (x, y)
        for grid in (panel["gridPos"] for panel in BOARD["panels"])
        for x in range(grid["x"], grid["x"] + grid["w"])
        for y in range(grid["y"], grid["y"] + grid["h"])
    ]
    assert len(cells) == len(set(cells))
    assert max(x for x, _y in cells) < 24
