"""The benchmarks run from the command line, on their own servers."""

import json
import subprocess
import sys
import time
from pathlib import Path

import pytest

from benchmarks.queued.backends import OURS
from benchmarks.queued.sites import Site

pytestmark = pytest.mark.tier("scale")


ROOT = Path(__file__).resolve().parents[2]


def test_the_benchmark_prints_one_json_line_and_a_table() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks.locks", "standard", "--rounds", "1", "--samples", "20"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
    (line,) = done.stdout.splitlines()
    found = json.loads(line)
    assert found["benchmark"] == "locks"
    assert found["options"] == {"quick": False, "rounds": 1, "samples": 20}
    assert list(found["ms"]) == ["distcron", "redis-py", "django-redis", "SET NX PX"]
    assert all(row["acquire_p50"] > 0 for row in found["ms"].values())
    assert list(found["names_per_second"]) == ["distcron", "pipeline", "one by one"]
    assert [claim["what"] for claim in found["target"]] == [
        "acquire, p50",
        "1,000 names in one call",
    ]
    assert "redis-py" in done.stderr


def test_workloads_reports_the_target_of_the_selected_cases() -> None:
    command = [sys.executable, "-m", "benchmarks.workloads", "--rounds", "1", "process", "fork"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    result = json.loads(done.stdout)
    process = result["cases"]["process"]
    assert (process["lost"], process["doubled"]) == (0, 0)
    assert process["runs"] > 0


def test_a_drain_includes_the_time_before_the_first_claim() -> None:
    with Site(OURS).running() as site:
        site.freeze()
        batch = site.stage("add_due", 20)
        site.call("commit")
        time.sleep(1)  # the delay that is measured
        site.thaw()
        first, last = (site.seconds_to_outcome(batch, number) for number in (1, 20))
    assert batch.count == 20
    assert 1 <= first <= last


def test_unknown_target_is_rejected_by_name() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks.locks", "fair"], cwd=ROOT, capture_output=True, text=True
    )
    assert done.returncode == 2
    assert "fair: choose from quorum, standard." in done.stderr
