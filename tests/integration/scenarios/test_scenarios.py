"""Jobs see, and recipients hear, what the manual says, in every combination of features."""

import ast
import functools
import itertools
import os
from pathlib import Path

import pytest

from tests.integration.scenarios.driver import editable_fields, given_fields, new_project
from tests.integration.scenarios.options import EXEMPT, OPTIONS
from tests.integration.scenarios.scenario import Scenario
from tests.integration.scenarios.values import EVENTS, HAZARDS, ORIGINS, TASK_EVENTS, TIMINGS

PAIRS = set(itertools.product(ORIGINS, EVENTS))
OVERLAPS = set(itertools.product(OPTIONS["overlap"].values, TIMINGS))
COUNT = int(os.environ.get("DISTCRON_SCENARIOS", "300"))
FIRST = int(os.environ.get("DISTCRON_SCENARIOS_FROM", "0"))
REPLAY = os.environ.get("DISTCRON_SCENARIO_SEED")
QUICK_COUNT = 6
# The long run is split, so that pytest-xdist can share it out.
BATCH = 50
REHEARSED = range(300)


@functools.cache
def rehearse(seed):
    """Return a scenario that has been played without the product."""
    scenario = Scenario(seed)
    scenario.play()
    return scenario


@functools.cache
def quick_seeds():
    """Return a few seeds: half for the most pairs with alerts, and half for the most overlaps."""
    seeds = []
    with_alerts = [seed for seed in REHEARSED if rehearse(seed).generator.checks_alerts]
    for candidates, wanted in ((with_alerts, PAIRS), (REHEARSED, OVERLAPS)):
        for _ in range(QUICK_COUNT // 2):
            missing = wanted.difference(*(rehearse(seed).model.covered for seed in seeds))
            gains = {seed: len(missing & rehearse(seed).model.covered) for seed in candidates}
            seeds.append(max(gains, key=gains.get))
    return seeds


def play(seeds, webhook):
    """Play every seed and return what they covered, or fail with the steps of each bad one."""
    reports, covered = [], set()
    for seed in seeds:
        with new_project(webhook) as driver:
            scenario = Scenario(seed, driver)
            try:
                scenario.play()
            except Exception as error:
                error.add_note("\n".join([f"DISTCRON_SCENARIO_SEED={seed}", *scenario.log]))
                reports.append(error)
            covered |= scenario.model.covered
    if reports:
        raise reports[0] if len(reports) == 1 else ExceptionGroup("Scenarios failed", reports)
    return covered


def play_until_covered(missing, seeds, webhook):
    """Play until each item has really occurred, because a play can differ from its rehearsal.

    Return the items that no seed covers.
    """
    seeds = sorted(seeds, key=lambda seed: len(rehearse(seed).log))
    while missing:
        best = max(seeds, key=lambda seed: len(missing & rehearse(seed).model.covered))
        if not missing & rehearse(best).model.covered:
            break
        seeds.remove(best)
        missing = missing - play([best], webhook)
    return missing


def test_one_scenario(db, webhook):
    play([int(REPLAY)] if REPLAY else quick_seeds()[:1], webhook)


@pytest.mark.tier("matrix")
@pytest.mark.parametrize("rank", [] if REPLAY else range(1, QUICK_COUNT))
def test_a_few_more_scenarios(db, webhook, rank):
    play([quick_seeds()[rank]], webhook)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("hazards", [] if REPLAY else [HAZARDS])
@pytest.mark.every_database
def test_no_hazard_stops_a_schedule_silently(db, webhook, hazards):
    seeds = [seed for seed in REHEARSED if rehearse(seed).generator.waits_for_alerts]
    assert play_until_covered(set(hazards), seeds, webhook) == set()


@pytest.mark.tier("ci")
@pytest.mark.parametrize("overlap", [] if REPLAY else sorted({policy for policy, _ in OVERLAPS}))
def test_a_burst_of_manual_runs(db, webhook, overlap):
    seeds = (seed for seed in range(2000) if ("burst", overlap) in rehearse(seed).model.covered)
    assert any(("burst", overlap) in play([seed], webhook) for seed in seeds)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("events", [] if REPLAY else [TASK_EVENTS])
@pytest.mark.every_database
def test_tasks_beside_schedules(db, webhook, events):
    seeds = [seed for seed in REHEARSED if rehearse(seed).generator.tasks.are_used]
    assert play_until_covered({("task", event) for event in events}, seeds, webhook) == set()


@pytest.mark.tier("scale")
@pytest.mark.parametrize("first", [] if REPLAY else range(FIRST, FIRST + COUNT, BATCH))
def test_many_scenarios(db, webhook, first):
    play(range(first, min(first + BATCH, FIRST + COUNT)), webhook)


@pytest.mark.tier("ci")
def test_the_generator_combines_origins_with_events_and_policies_with_jitter():
    missing = PAIRS | OVERLAPS
    for seed in range(2000):
        missing -= rehearse(seed).model.covered
        if not missing:
            break
    assert not missing


def test_each_schedule_option_varies_or_is_exempt():
    given = [given_fields(each) for seed in REHEARSED for each in rehearse(seed).model.schedules]
    uncovered = set()
    for name, (default, choices) in editable_fields().items():
        values = {str(fields.get(name, default)) for fields in given}
        if len(values) < 2 or choices - values:
            uncovered.add(name)
    assert uncovered == set().union(*EXEMPT.values()), "Add the option or its choice to options.py."


def test_only_the_driver_and_its_nodes_import_the_product():
    def imports_product(path):
        nodes = ast.walk(ast.parse(path.read_text()))
        imports = (ast.unparse(n) for n in nodes if isinstance(n, ast.Import | ast.ImportFrom))
        return any("distcron_app" in line for line in imports)

    paths = filter(imports_product, Path(__file__).parent.glob("*.py"))
    assert {path.name for path in paths} == {
        "driver.py",
        "node.py",
        "sleeping.py",
        "test_sleeping.py",
    }
