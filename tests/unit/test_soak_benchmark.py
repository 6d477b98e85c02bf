"""The soak benchmark detects lost runs, duplicates and growth."""

import pytest

from benchmarks import soak


@pytest.mark.parametrize(
    ("executed", "succeeded", "skipped", "lost", "doubled"),
    [
        (5, 5, 0, 0, 0),
        (4, 4, 1, 0, 0),
        (4, 4, 0, 1, 0),
        (4, 5, 0, 1, 0),
        (5, 4, 0, 1, 0),
        (6, 5, 0, 0, 1),
        (6, 6, 0, 0, 1),
    ],
)
def test_every_scheduled_time_is_accounted_for(
    executed: int, succeeded: int, skipped: int, lost: int, doubled: int
) -> None:
    counts = soak.count_runs([(1, succeeded, skipped)], bytes([0, executed]), 5)
    assert (counts["lost"], counts["doubled"]) == (lost, doubled)


def test_growth_misses_the_target_unless_it_levels_off() -> None:
    samples = [
        {"per_second": 100, "rows": number, "database_mb": min(number, 4), "nodes_mb": 50}
        for number in range(1, 13)
    ]
    targets = soak.targets(soak.window_means(samples), 100, {"lost": 0, "doubled": 0})
    missed = [each.what for each in targets if not each.is_met]
    assert missed == ["final rows relative to the middle"]
