"""Sizes that are small by default, and full in the matrix and scale tiers."""

import itertools
import os

IS_FULL = os.environ.get("DISTCRON_SCALE") == "1"


def size(small, *, full):
    """Return the value for this session, such as a number of rows or examples.

    The full value may only repeat a rule that the small one already tests.
    """
    return full if IS_FULL else small


def combinations(*dimensions):
    """Return every combination of the values in a full session, and otherwise each value once."""
    count = max(map(len, dimensions))
    each_once = list(itertools.islice(zip(*map(itertools.cycle, dimensions), strict=True), count))
    return size(each_once, full=list(itertools.product(*dimensions)))


def ends(values):
    """Return all values in a full session, and otherwise the first and the last."""
    return size([values[0], values[-1]], full=values)
