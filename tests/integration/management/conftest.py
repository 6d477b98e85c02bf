"""Fixtures for the tests that run a command as a subprocess."""

import fcntl
import os
import shutil
import subprocess
import sys

import pytest

from tests.docs import ROOT


@pytest.fixture(scope="session")
def copy_database(request, tmp_path_factory):
    """Return a function that puts the sample project's migrated db.sqlite3 in a directory."""
    shared = tmp_path_factory.getbasetemp()
    if hasattr(request.config, "workerinput"):
        shared = shared.parent
    template, done = shared / "sample-database", shared / "sample-database.done"
    environment = {
        "PATH": os.environ["PATH"],
        "DJANGO_SETTINGS_MODULE": "project.settings",
        "DISTCRON_DATA_DIR": str(template),
    }
    command = [sys.executable, "manage.py", "migrate", "--verbosity", "0"]
    with open(shared / "sample-database.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not done.exists():
            subprocess.run(command, env=environment, cwd=ROOT, check=True)
            done.touch()
    return lambda directory: shutil.copytree(template, directory, dirs_exist_ok=True)
