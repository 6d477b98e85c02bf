"""No overlap under network partitions; each guard is needed, and each stated limit is real."""

import pytest

from tests.model.explorer import explore
from tests.model.partition import NEEDLESS_STOP, OVERLAP, Partition, State

COVERED = frozenset({"A-database", "A-Redis", "B-database", "database", "Redis"})


def run(model):
    return explore(
        State(faults=5),
        steps=model.steps,
        broken=model.broken,
        is_end=lambda state: state.run == "settled",
    )


@pytest.mark.tier("ci")
def test_job_never_overlaps_its_successor():
    found = run(Partition(COVERED))
    print(f"\npartitions: {found}")
    assert not found.broken, str(found)


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("guard", "broken"),
    [
        ("liveness lock", NEEDLESS_STOP),
        ("lock check", OVERLAP),
        ("self-fencing", OVERLAP),
        ("waiting in doubt", OVERLAP),
        ("adoption", OVERLAP),
    ],
)
def test_each_guard_is_needed(guard, broken):
    assert run(Partition(COVERED, without=guard)).broken == broken


@pytest.mark.tier("ci")
@pytest.mark.parametrize("fault", ["A frozen", "B-Redis", "flapping", "flush"])
def test_each_documented_limit_allows_an_overlap(fault):
    assert run(Partition(COVERED | {fault})).broken == OVERLAP
