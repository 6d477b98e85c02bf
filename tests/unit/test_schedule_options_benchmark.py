"""The check for lost and doubled runs in the benchmark of schedule options."""

import pytest

from benchmarks.schedule_options import count_errors


@pytest.mark.parametrize(
    ("executions", "attempts", "succeeded", "waiting", "lost", "doubled"),
    [
        pytest.param(2, 2, 1, 0, 0, 0, id="retried"),
        pytest.param(1, 1, 0, 1, 0, 0, id="waiting for its retry"),
        pytest.param(1, 1, 0, 0, 1, 0, id="never retried"),
        pytest.param(0, 1, 1, 0, 1, 0, id="stored but not executed"),
        pytest.param(2, 1, 1, 0, 0, 1, id="executed twice"),
        pytest.param(1, 1, 1, 1, 0, 1, id="queued twice"),
    ],
)
def test_each_attempt_is_executed_once_and_each_run_succeeds_or_waits(
    executions: int, attempts: int, succeeded: int, waiting: int, lost: int, doubled: int
) -> None:
    counts = count_errors([(1, attempts, succeeded, waiting)], bytes([0, executions]), runs=1)
    assert counts == {"runs": succeeded, "lost": lost, "doubled": doubled}
