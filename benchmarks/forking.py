"""The baseline for jobs in a separate process. Runs in a Django subprocess."""

import os
import time


def forks_per_second(seconds: float) -> float:
    """Return the rate of a loop that forks a child, which exits at once, and waits for it."""
    forks, started = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - started) < seconds:
        pid = os.fork()
        if pid == 0:
            os._exit(0)
        os.waitpid(pid, 0)
        forks += 1
    return forks / elapsed
