"""Jobs that write to a directory of the test, so that runs are counted outside the database."""

from datetime import datetime

from tests.containers.engine import TIMEOUT
from tests.services import wait_for

SECONDS = 5
JOBS = f"""
import os, socket, time
from distcron_app import JobContext, every, job

def count(name, text):
    with open(f"/data/{{name}}", "a") as file:
        file.write(f"{{text}}\\n")

def ticks(key):
    return every({SECONDS}, key=key, misfire="run_all", overlap="allow")

def count_tick(ctx, label):
    count(ctx.schedule_key, f"{{ctx.scheduled_at.isoformat()}} {{label}}")
"""


class Counts:
    """The directory that containers mount as /data."""

    def __init__(self, path):
        self.path = path
        path.mkdir()
        path.chmod(0o777)

    def read(self, name):
        file = self.path / name
        return file.read_text().splitlines() if file.exists() else []

    def wait_for(self, name):
        return wait_for(lambda: self.read(name), TIMEOUT, name)

    def labels(self, key):
        return [line.split()[1] for line in self.read(key)]

    def wait_for_tick(self, key, label):
        """Wait for one more run of this schedule with this label."""
        before = self.labels(key).count(label)
        wait_for(lambda: self.labels(key).count(label) > before, TIMEOUT, f"{key} on {label}")

    def assert_each_time_ran_once(self, key, lost=()):
        """Wait until no time up to the latest is missing, except the ``lost`` timestamps."""

        def times():
            return [int(datetime.fromisoformat(x.split()[0]).timestamp()) for x in self.read(key)]

        expected = set(range(min(times()), max(times()) + 1, SECONDS)) - set(lost)
        wait_for(
            lambda: expected <= set(times()), TIMEOUT, f"a run for every scheduled time of {key}"
        )
        found = times()
        assert sorted(found) == sorted(set(found))
