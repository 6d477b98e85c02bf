"""A subprocess that uses ``lock()``: ``python -m tests.contracts.named_holder '{...}'``.

``{"settings": {...}, "do": "check"}`` takes the lock "export", prints ``held``, waits for a
line of its input, moves its clock forward by the seconds on that line, and prints what ``check()``
then raises. ``"fork"`` does the same in a forked child, which then leaves the block; the parent
lets more than a TTL pass before it checks too. ``"count"`` adds one to the number in the file
``counter``, ``times`` times in each of ``threads`` threads.
"""

import json
import os
import sys
import threading
import time
from pathlib import Path
from typing import Any

NAME = "export"
# Seconds. It only runs out on a clock that a test moves.
TTL = 600


def count(counter: Path, times: int) -> None:
    """Add one to the number in ``counter``, ``times`` times, each under the lock."""
    from distcron_app.locks import lock

    for _ in range(times):
        with lock(NAME, ttl=TTL, wait=120):
            # Not atomic, so concurrent callers would lose an increment.
            counter.write_text(str(int(counter.read_text()) + 1))


def count_in_threads(counter: Path, *, times: int, threads: int) -> None:
    """Run ``count`` in several threads."""
    started = [threading.Thread(target=count, args=(counter, times)) for _ in range(threads)]
    for thread in started:
        thread.start()
    for thread in started:
        thread.join()


def renew_past_the_ttl(clock: Any, *locks: Any) -> None:
    """Advance a stopped clock beyond the TTL, and let the locks be renewed after each third."""
    for _ in range(4):
        clock.advance(TTL / 3)
        # Not wait_for(): its module takes long to import.
        for _ in range(6000):
            if all(held._lease.expires_at == clock.monotonic() + TTL for held in locks):
                break
            time.sleep(0.01)
        else:
            raise AssertionError("Timed out waiting for a renewal.")


def check(held: Any) -> None:
    """Print the result of ``check()``."""
    from distcron_app.errors import LeaseLost

    try:
        held.check()
    except LeaseLost as error:
        print(error, flush=True)
    else:
        print("still held", flush=True)


def main(given: dict[str, Any]) -> None:
    from django.conf import settings

    settings.configure(USE_I18N=False, **given["settings"])
    from distcron_app.clock import Clock
    from distcron_app.locks import lock
    from tests.clock import FrozenClock

    if given["do"] == "count":
        count_in_threads(Path(given["counter"]), times=given["times"], threads=given["threads"])
        return
    clock = FrozenClock()
    Clock.monotonic = lambda _: clock.monotonic()
    Clock.wait = lambda _, event, seconds: event.wait(min(seconds, 0.01))
    with lock(NAME, ttl=TTL) as held:
        if given["do"] == "fork" and (child := os.fork()):
            os.waitpid(child, 0)
            renew_past_the_ttl(clock, held)
            check(held)
            return
        print("held", flush=True)
        clock.advance(float(sys.stdin.readline()))
        check(held)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
