"""Fixtures for the tests that run a command as a subprocess."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.docs import ROOT


@pytest.fixture(scope="session")
def copy_database(tmp_path_factory):
    """Return a function that puts the sample project's migrated db.sqlite3 in a directory."""
    template = tmp_path_factory.mktemp("migrated")
    environment = {
        "PATH": os.environ["PATH"],
        "DJANGO_SETTINGS_MODULE": "project.settings",
        "DISTCRON_DATA_DIR": str(template),
    }
    command = [sys.executable, "manage.py", "migrate", "--verbosity", "0"]
    subprocess.run(command, env=environment, cwd=ROOT, check=True)
    return lambda directory: shutil.copytree(template, directory, dirs_exist_ok=True)
