"""Record a release by running its code: python -m tests.compatibility.record COMMIT

Needs the Git history and libfaketime. The clock is set back, so that the recorded
schedules are overdue whenever the tests run.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

from tests.compatibility import DOCUMENTED_API, RECORDS, RELEASES, ROOT

RECORDED_AT = datetime(2025, 3, 12, 9, 0, tzinfo=UTC)


def main():
    parser = argparse.ArgumentParser(description="Record a release for the compatibility tests.")
    parser.add_argument("commit", help="The released commit or its tag.")
    revision = f"{parser.parse_args().commit}^{{commit}}"
    commit = git("rev-parse", "--verify", revision).decode().strip()
    if any(commit.startswith(release.commit) for release in RELEASES):
        parser.error("This commit is already recorded, and records never change.")
    archive = git("archive", commit, "distcron_app", "docs", "README.md", "pyproject.toml")
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
        Path(directory, "record").mkdir()
        database = {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": f"{directory}/db.sqlite3",
            "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 30},
        }
        environment = {
            "PYTHONPATH": os.pathsep.join([directory, str(ROOT)]),
            "DJANGO_SETTINGS_MODULE": "tests.compatibility.settings",
            "COMPATIBILITY_DATABASE": json.dumps(database),
            "COMPATIBILITY_RECORD": "1",
            "LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))),
            "FAKETIME": f"{RECORDED_AT.timestamp() - time.time():+.0f}",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }
        code = "from tests.compatibility.scenario import record; record()"
        command = [sys.executable, "-m", "django", "shell", "--no-imports", "-c", code]
        subprocess.run(command, cwd=directory, env=environment, check=True)
        shutil.move(Path(directory, "record", DOCUMENTED_API.name), DOCUMENTED_API)
        print(shutil.move(Path(directory, "record"), RECORDS / commit[:8]))


def git(*arguments):
    return subprocess.check_output(["git", *arguments], cwd=ROOT)


if __name__ == "__main__":
    main()
