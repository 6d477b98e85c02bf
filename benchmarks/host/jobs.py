"""Yearly schedules in code. Only distcron imports this module."""

import os

from distcron_app import cron, job


def close_books() -> None:
    """Do nothing."""


for minute in range(int(os.environ.get("DISTCRON_BENCH_YEARLY", "20"))):
    job(name=f"host.close_books_{minute}", schedule=cron(f"{minute} 3 1 1 *"))(close_books)
