"""Check the values and key terms in a message without depending on its wording."""

import re

Terms = str | tuple[str, ...]


def assert_mentions(message: object, *terms: str) -> None:
    """Fail unless ``message`` contains the terms in this order, each as whole words."""
    __tracebackhide__ = True
    assert terms, "no terms were given"
    pattern = ".*".join(rf"(?<!\w){re.escape(term)}(?!\w)" for term in terms)
    assert re.search(pattern, str(message), re.DOTALL), f"{terms} not found in {str(message)!r}"


def has_terms(text: str, terms: Terms) -> bool:
    """Return whether ``terms`` occur in order on one line, with no HTML tag between them."""
    parts = (terms,) if isinstance(terms, str) else terms
    return re.search(r"[^\n<]*".join(map(re.escape, parts)), text) is not None
