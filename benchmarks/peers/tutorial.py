"""The simple loop found in tutorials: one django-redis lock and one ORM row per run."""

import sys
from typing import Any

import django


def run(first: int, count: int) -> None:
    """Run every unclaimed occurrence, starting at number ``first``."""
    from django.core.cache import caches
    from django.utils import timezone

    from benchmarks.peers.models import Occurrence

    cache: Any = caches["default"]  # lock() is specific to django-redis
    for offset in range(count):
        number = (first + offset) % count
        lock = cache.lock(f"occurrence:{number}", timeout=60)
        if not lock.acquire(blocking=False):
            continue
        try:
            if not Occurrence.objects.filter(number=number).exists():
                occurrence = Occurrence.objects.create(number=number)
                occurrence.finished_at = timezone.now()
                occurrence.save(update_fields=["finished_at"])
        finally:
            lock.release()


if __name__ == "__main__":
    django.setup()
    run(*map(int, sys.argv[1:]))
