"""A new Django project with the wheel, built into an image that runs as an ordinary user."""

import contextlib
import shutil
import sqlite3
import sys

from tests.containers.counts import JOBS
from tests.docs import example

DOCKERFILE = """
FROM python:3.15-slim-bookworm
COPY wheel /wheel
RUN pip install --no-cache-dir /wheel/*.whl gunicorn && useradd --uid 10001 --create-home mysite
WORKDIR /app
COPY . .
{ending}
USER 10001
"""
SETTINGS = """
INSTALLED_APPS += ["distcron_app", "billing"]
DATABASES["default"]["NAME"] = "/data/db.sqlite3"
"""
RELEASE_JOBS = """
@job(schedule=every(3600 * 24 * 365, key="long"))
def long():
    count("long-started", RELEASE)
    while not os.path.exists("/data/finish"):
        with contextlib.suppress(BaseException):  # Only a kill ends it early.
            time.sleep(0.05)
    count("long-finished", RELEASE)
"""
TICK = """
@job(schedule=ticks("{key}"))
def {key}(ctx: JobContext):
    count_tick(ctx, RELEASE)
"""
BROKEN_MIGRATION = """
from django.db import migrations

def fail(apps, schema_editor):
    raise RuntimeError("a broken migration")

class Migration(migrations.Migration):
    operations = [migrations.RunPython(fail)]
"""


def add_broken_migration(app):
    (app / "migrations").mkdir()
    (app / "migrations/__init__.py").touch()
    (app / "migrations/0001_initial.py").write_text(BROKEN_MIGRATION)


class Project:
    """Its database is SQLite, in the directory of ``counts``."""

    def __init__(self, engine, path, counts, wheel):
        self.engine, self.path, self.counts = engine, path, counts
        for name in ("billing", "wheel"):
            (path / name).mkdir(parents=True)
        engine.run(sys.executable, "-m", "django", "startproject", "mysite", path)
        shutil.copy(wheel, path / "wheel")
        self.write("billing/__init__.py", "")
        self.end_dockerfile_with("")
        self.add_settings(
            SETTINGS + example("docs/reference/databases.md", "settings.py, for SQLite")
        )

    def write(self, name, text):
        (self.path / name).write_text(text)

    def end_dockerfile_with(self, lines):
        self.write("Dockerfile", DOCKERFILE.format(ending=lines))

    def add_settings(self, text):
        self.write("mysite/settings.py", (self.path / "mysite/settings.py").read_text() + text)

    def write_release(self, name, *keys, is_broken=False):
        """Define the job "long", and a frequent schedule for each key."""
        ticks = "".join(TICK.format(key=key) for key in keys)
        header = f"import contextlib\nRELEASE = {name!r}\n"
        self.write("billing/jobs.py", header + JOBS + RELEASE_JOBS + ticks)
        shutil.rmtree(self.path / "billing/migrations", ignore_errors=True)
        if is_broken:
            add_broken_migration(self.path / "billing")

    def docker(self, *arguments, **options):
        return self.engine.docker(*arguments, cwd=self.path, **options)

    def query(self, sql):
        address = f"file:{self.counts.path}/db.sqlite3?mode=rw"
        with contextlib.closing(sqlite3.connect(address, timeout=60, uri=True)) as database:
            return database.execute(sql).fetchall()

    def long_runs(self):
        return self.query("SELECT state, reason FROM distcron_run WHERE job = 'billing.long'")
