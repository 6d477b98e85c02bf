"""Measure and limit the memory of a process."""

import contextlib
import sys
from collections.abc import Iterator

lazy import psutil

MB = 1024 * 1024


@contextlib.contextmanager
def limited(limit_mb: int | None) -> Iterator[None]:
    """Limit the process's data size (RLIMIT_DATA) within the block. None means no limit.

    Allocations over the limit raise MemoryError, or may crash a C library. The limit covers all
    threads and includes memory allocated earlier; each child process is limited separately. Only
    Linux enforces it.
    """
    if limit_mb is None or sys.platform != "linux":
        yield
        return
    import resource  # not available on Windows

    soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
    limit_bytes = limit_mb * MB
    if hard != resource.RLIM_INFINITY:
        limit_bytes = min(limit_bytes, hard)
    resource.setrlimit(resource.RLIMIT_DATA, (limit_bytes, hard))
    try:
        yield
    finally:
        # Lift the limit again, because reporting the outcome needs memory too.
        resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


def resident_mb(pid: int) -> float | None:
    """Return the resident set size of a process, or None if it is unavailable."""
    with contextlib.suppress(psutil.Error, OSError):
        return float(psutil.Process(pid).memory_info().rss / MB)
    return None
