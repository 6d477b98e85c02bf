"""Run jobs and schedules synchronously in tests, without a node or Redis."""

# Django may import a backend before the models are loaded, which the other modules need.
lazy from distcron_app.testing.backends import DummyBackend, ImmediateBackend
lazy from distcron_app.testing.clock import FrozenClock, frozen_clock
lazy from distcron_app.testing.jobs import RecordingContext, make_context, run_job
lazy from distcron_app.testing.node import run_due, run_until

__all__ = [
    "DummyBackend",
    "FrozenClock",
    "ImmediateBackend",
    "RecordingContext",
    "frozen_clock",
    "make_context",
    "run_due",
    "run_job",
    "run_until",
]
