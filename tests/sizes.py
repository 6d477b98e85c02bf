"""Sizes that are small by default, and full in the matrix and scale tiers."""

import os

IS_FULL = os.environ.get("DISTCRON_SCALE") == "1"


def size(small, *, full):
    """Return a number of rows or examples, or a list of cases."""
    return full if IS_FULL else small
