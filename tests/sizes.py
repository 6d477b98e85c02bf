"""Sizes that are small by default, and full in the matrix and scale tiers."""

import os

IS_FULL = os.environ.get("DISTCRON_SCALE") == "1"


def size(small, *, full):
    """Return the value for this session, such as a number of rows or examples.

    The full value may only repeat a rule that the small one already tests.
    """
    return full if IS_FULL else small
