"""Run jobs and schedules synchronously in tests, without a node or Redis."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from distcron_app.testing.backends import DummyBackend as DummyBackend
    from distcron_app.testing.backends import ImmediateBackend as ImmediateBackend
    from distcron_app.testing.clock import FrozenClock, frozen_clock
    from distcron_app.testing.jobs import RecordingContext, make_context, run_job
    from distcron_app.testing.node import run_due, run_until
else:
    # Django may import a backend before the models are loaded, which the other modules need.
    _MODULES = {
        **dict.fromkeys(("DummyBackend", "ImmediateBackend"), "backends"),
        **dict.fromkeys(("FrozenClock", "frozen_clock"), "clock"),
        **dict.fromkeys(("RecordingContext", "make_context", "run_job"), "jobs"),
        **dict.fromkeys(("run_due", "run_until"), "node"),
    }

    def __getattr__(name: str) -> Any:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


# The backends are left out, because on Django 5.2 they need a package that may be missing.
__all__ = [
    "FrozenClock",
    "RecordingContext",
    "frozen_clock",
    "make_context",
    "run_due",
    "run_job",
    "run_until",
]
