"""Matching a message by its key terms, so that a test does not depend on the rest of it."""

from __future__ import annotations

import re

Terms = str | tuple[str, ...]


def has_terms(text: str, terms: Terms) -> bool:
    """Return whether ``terms`` occur in order on one line, with no HTML tag between them."""
    parts = (terms,) if isinstance(terms, str) else terms
    return re.search(r"[^\n<]*".join(map(re.escape, parts)), text) is not None
