"""The jobs in Celery."""

from benchmarks.deployed import work
from benchmarks.host.celery_app import app

frequent = app.task(name="frequent")(work.run_frequent)
long = app.task(name="long")(work.run_long)
