"""Keep forked workers from drawing the same numbers, which NumPy does not prevent itself."""

from __future__ import annotations

import gc
import sys


def has_own_numpy_generator() -> bool:
    """Return whether there is a generator besides the global one.

    Nothing shows whether its seed was chosen or random, so a fork cannot renew it.
    """
    kind = getattr(sys.modules.get("numpy.random"), "BitGenerator", None)
    return kind is not None and sum(issubclass(type(each), kind) for each in gc.get_objects()) > 1


def reseed_numpy() -> None:
    """Reseed the global generator, unless the project has chosen its seed."""
    if (random := sys.modules.get("numpy.random")) is None:
        return
    generator = random.get_bit_generator() if hasattr(random, "get_bit_generator") else None
    # seed() clears it. NumPy 1.24 and earlier do not have it.
    if getattr(generator, "seed_seq", True) is not None:
        random.seed()
