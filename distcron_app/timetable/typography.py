"""Removal of the typography that web pages and word processors add to pasted text."""

_INVISIBLE = "\ufeff\u200b\u200e\u200f\u202a\u202c\u2060"
_DASHES = "\u2010\u2011\u2012\u2013\u2014\u2212"
_REPLACEMENTS = str.maketrans(_DASHES, "-" * len(_DASHES), _INVISIBLE)


def plain_text(text: str) -> str:
    """Return the text trimmed, with single spaces, ASCII hyphens and no zero-width characters."""
    return " ".join(text.translate(_REPLACEMENTS).split())
