"""Hashes that must stay the same across processes, nodes and releases."""

from hashlib import blake2b

_BITS = 53  # the number of bits that a float holds exactly


def stable_number(key: str, below: int) -> int:
    """Hash ``key`` to an integer from 0 to ``below`` - 1."""
    return int(stable_fraction("number", key) * below)


def stable_fraction(*texts: str) -> float:
    """Hash the texts to a number in [0, 1).

    Each text is prefixed with its length, so that ("ab", "c") and ("a", "bc") differ.
    """
    joined = "".join(f"{len(text)}:{text}" for text in texts)
    digest = blake2b(joined.encode("utf-8", "surrogatepass"), digest_size=8).digest()
    return (int.from_bytes(digest) >> (64 - _BITS)) / (1 << _BITS)
