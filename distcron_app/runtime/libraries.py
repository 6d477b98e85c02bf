"""Tell the project's code from that of libraries."""

import os
import re

_LIBRARY = re.compile(r"(site-packages|dist-packages|[/\\]lib[/\\]python3|^<frozen )")
_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep


def is_library(path: str) -> bool:
    """Return whether the path belongs to the standard library or an installed package."""
    return _LIBRARY.search(path) is not None or (path + os.sep).startswith(_STANDARD_LIBRARY)
