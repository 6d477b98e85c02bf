"""Lock files on Linux and macOS."""

import os

# The longest lock name that is used as a file name: the limit on Linux in bytes, minus two
# suffixes and 16 random digits. Longer names are hashed.
MAX_STEM_LENGTH = 255 - 32


def open_file(path: str, flags: int, mode: int = 0o600) -> int:
    """Open a file that child programs do not inherit, and that can be removed while it is open."""
    return os.open(path, flags | os.O_CLOEXEC | os.O_NOFOLLOW, mode)


def lock(fd: int) -> None:
    """Lock the file until it is closed, or raise BlockingIOError. Others can still read it."""
    import fcntl

    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)


def write_at_start(fd: int, content: bytes) -> None:
    os.pwrite(fd, content, 0)


def remove(path: str) -> None:
    """Delete a file, and free its name at once."""
    os.unlink(path)
