"""The jobs in distcron."""

from benchmarks.deployed import work
from distcron_app import cron, every, job

job(schedule=every(work.INTERVAL_SECONDS, key="frequent"))(work.run_frequent)
job(schedule=cron("@yearly", key="long"))(work.run_long)
