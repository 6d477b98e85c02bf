"""Sizes that are small by default, and full in the matrix and scale tiers."""

import os

IS_FULL = os.environ.get("DISTCRON_SCALE") == "1"


def size(small, *, full):
    """Return the value for this session, such as a number of rows or examples."""
    return full if IS_FULL else small


def sample(count, cases):
    """Return the first few of a test's expensive cases, or all of them at full size."""
    return list(cases)[: size(count, full=None)]
