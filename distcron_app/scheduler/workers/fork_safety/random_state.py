"""Forked workers inherit the node's random state. Keep them from all drawing the same numbers."""

from __future__ import annotations

import gc
import sys
from random import Random, SystemRandom

from distcron_app.scheduler.workers.fork_safety.trial_fork import holds_in_fork


def has_repeating_generator() -> bool:
    """Return whether a fork keeps the state of a ``random.Random()``. This takes a trial fork.

    A worker cannot simply reseed such a generator, because nothing shows whether the project chose
    its seed on purpose.
    """
    objects = gc.get_objects()
    # Ignore tempfile's generator, which tempfile replaces itself in a new process.
    owners = [each for each in objects if getattr(type(each), "__module__", "") == "tempfile"]
    replaced = {id(value) for each in owners for value in getattr(each, "__dict__", {}).values()}
    states = [
        (each, _state(each))
        for each in objects
        if issubclass(type(each), Random)
        and not isinstance(each, SystemRandom)
        and id(each) not in replaced
    ]
    return not holds_in_fork(lambda: all(_state(each) != old for each, old in states))


def has_own_numpy_generator() -> bool:
    """Return whether NumPy has a generator besides the global one."""
    kind = getattr(sys.modules.get("numpy.random"), "BitGenerator", None)
    return kind is not None and sum(issubclass(type(each), kind) for each in gc.get_objects()) > 1


def reseed_numpy() -> None:
    """Reseed the global generator, unless the project has chosen its seed."""
    if (random := sys.modules.get("numpy.random")) is None:
        return
    generator = random.get_bit_generator() if hasattr(random, "get_bit_generator") else None
    # seed_seq is None if the project called seed(). NumPy 1.24 and earlier lack the attribute, so
    # always reseed there.
    if getattr(generator, "seed_seq", True) is not None:
        random.seed()


def _state(generator: Random) -> object:
    try:
        return generator.getstate()
    except Exception:  # noqa: BLE001 - a subclass need not support it
        return None
