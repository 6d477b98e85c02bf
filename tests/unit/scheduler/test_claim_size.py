"""The size of a claim follows the speed of the database."""

from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.scheduler.claiming.slots import PrefetchEstimator


def test_claim_size_recovers_after_a_slow_claim() -> None:
    estimator = PrefetchEstimator(Clock(), Config())
    estimator.record_claim(40, seconds=5.0)
    assert estimator.max_claim_size < 40

    estimator.record_claim(estimator.max_claim_size, seconds=0.01)

    assert estimator.max_claim_size > 1_000
