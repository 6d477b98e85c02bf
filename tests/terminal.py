"""The output of a process on a pseudo-terminal."""

import os
import select


def read_terminal(terminal: int) -> bytes:
    """Return the next output, or nothing once the process has ended."""
    select.select([terminal], [], [], 60)
    try:
        return os.read(terminal, 65_536)
    except OSError:  # the process has closed its end
        return b""
