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
from tests.integration.scenarios.values import EVENTS, HAZARDS, ORIGINS, TIMINGS
from tests.receivers import webhook_server

PAIRS = set(itertools.product(ORIGINS, EVENTS))
OVERLAPS = set(itertools.product(OPTIONS["overlap"].values, TIMINGS))
COUNT = int(os.environ.get("DISTCRON_SCENARIOS", "300"))
FIRST = int(os.environ.get("DISTCRON_SCENARIOS_FROM", "0"))
REPLAY = os.environ.get("DISTCRON_SCENARIO_SEED")
QUICK_COUNT = 8
# The long run is split, so that pytest-xdist can share it out.
BATCH = 50
REHEARSED = range(300)


@pytest.fixture(scope="module")
def webhook():
    with webhook_server() as server:
        yield server


@functools.cache
def rehearse(seed):
    """Return a scenario that has been played without the product."""
    scenario = Scenario(seed)
    scenario.play()
    return scenario


@functools.cache
def quick_seeds():
    """Return a few seeds: for the most pairs with alerts, the most overlaps, and the hazards."""
    seeds = []
    with_alerts = [seed for seed in REHEARSED if rehearse(seed).generator.checks_alerts]
    groups = ((with_alerts, PAIRS, 2), (REHEARSED, OVERLAPS, 3), (with_alerts, set(HAZARDS), 3))
    for candidates, wanted, count in groups:
        for _ in range(count):
            missing = wanted.difference(*map(covered, seeds))
            gains = {seed: len(missing & covered(seed)) for seed in candidates}
            seeds.append(max(gains, key=gains.get))
    return seeds


def covered(seed):
    """A hazard counts only in a scenario that waits for its alert."""
    scenario = rehearse(seed)
    return scenario.model.covered.difference(() if scenario.generator.waits_for_alerts else HAZARDS)


def play(seeds, webhook):
    """Play every seed, then fail with the steps of each one that went wrong."""
    reports = []
    for seed in seeds:
        with new_project(webhook) as driver:
            scenario = Scenario(seed, driver)
            try:
                scenario.play()
            except Exception as error:
                error.add_note("\n".join([f"DISTCRON_SCENARIO_SEED={seed}", *scenario.log]))
                reports.append(error)
    if reports:
        raise reports[0] if len(reports) == 1 else ExceptionGroup("Scenarios failed", reports)


@pytest.mark.every_database
def test_one_scenario(db, webhook):
    play([int(REPLAY)] if REPLAY else quick_seeds()[:1], webhook)


@pytest.mark.tier("ci")
@pytest.mark.parametrize("rank", [] if REPLAY else range(1, QUICK_COUNT))
def test_a_few_more_scenarios(db, webhook, rank):
    play([quick_seeds()[rank]], webhook)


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


def test_the_seeds_of_ci_have_every_hazard():
    assert len(set(quick_seeds())) == QUICK_COUNT
    assert not set(HAZARDS).difference(*map(covered, quick_seeds()))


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
    assert {path.name for path in paths} == {"driver.py", "node.py"}
