"""The memory that is available to new workers. The control groups are simulated by files."""

import pytest

from distcron_app.workers.node_side import memory_budget
from tests.clock import OffsetClock

MB = 1024 * 1024
VERSION_2 = {"memory.current": 200 * MB, "memory.stat": f"anon 9\ninactive_file {20 * MB}"}


@pytest.mark.parametrize(
    ("membership", "groups"),
    [
        ("0::/", {".": {"memory.max": 256 * MB, **VERSION_2}}),
        (
            "0::/site/node",
            {"site": {"memory.max": 256 * MB, **VERSION_2}, "site/node": {"memory.max": "max"}},
        ),
        (
            "5:cpu,cpuacct:/\n4:memory:/hidden/by/the:container",
            {
                "memory": {
                    "memory.limit_in_bytes": 256 * MB,
                    "memory.usage_in_bytes": 200 * MB,
                    "memory.stat": f"active_file 1\ntotal_active_file {20 * MB}",
                }
            },
        ),
    ],
    ids=["container", "limit of a parent", "version 1"],
)
def test_a_limit_counts_without_the_cached_files(tmp_path, monkeypatch, membership, groups):
    (tmp_path / "membership").write_text(membership)
    for group, files in groups.items():
        (tmp_path / group).mkdir(parents=True, exist_ok=True)
        for name, value in files.items():
            (tmp_path / group / name).write_text(f"{value}\n")
    monkeypatch.setattr(memory_budget, "_MEMBERSHIP", tmp_path / "membership")
    monkeypatch.setattr(memory_budget, "_CGROUPS", tmp_path)
    assert memory_budget.available_mb() == 76


@pytest.mark.parametrize(("is_spawning", "room"), [(True, 3), (False, 18)])
def test_workers_that_a_reading_does_not_show_are_subtracted(monkeypatch, is_spawning, room):
    monkeypatch.setattr(memory_budget, "resident_mb", lambda _pid: 200)
    monkeypatch.setattr(memory_budget, "available_mb", lambda: 1000)
    clock = OffsetClock()
    budget = memory_budget.MemoryBudget(clock, is_spawning=is_spawning)
    old, new, loading = clock.monotonic() - 60, clock.monotonic(), float("inf")
    assert budget.room([old, new, loading]) == room
