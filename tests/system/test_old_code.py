"""A real node reports a deploy that did not restart it."""

import contextlib
import json
import sqlite3
import subprocess
import sys

from tests.docs import ROOT
from tests.services import wait_for

SETTINGS = """
INSTALLED_APPS += ["distcron_app", "shop"]
DISTCRON = {"HEARTBEAT_SECONDS": 0.5}
"""
JOBS = """
from distcron_app.management.node import code_watch
code_watch.SCAN_SECONDS = 0.1
"""


def test_a_forgotten_restart_is_reported_until_the_change_is_reverted(tmp_path):
    options = {"cwd": tmp_path, "env": {"PYTHONPATH": str(ROOT), "TMPDIR": str(tmp_path)}}

    def python(*arguments):
        return subprocess.check_output([sys.executable, *arguments], **options)

    def warnings(*words):
        found = json.loads(python("manage.py", "schedulerctl", "doctor", "--json", *words))
        return [each for each in found["findings"] if each["code"] == "nodes.old_code"]

    def has_noticed():
        with contextlib.closing(sqlite3.connect(tmp_path / "db.sqlite3", timeout=30)) as database:
            return database.execute("SELECT code_changed_at FROM distcron_node").fetchone()[0]

    python("-m", "django", "startproject", "shop", ".")
    with (tmp_path / "shop/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    (tmp_path / "shop/jobs.py").write_text(JOBS)
    python("manage.py", "migrate")
    command = [sys.executable, "manage.py", "runscheduler", "--processes=8"]
    with subprocess.Popen(command, **options) as node:
        try:
            assert warnings("--wait") == []
            (tmp_path / "shop/lazy.py").write_text("VERSION = 2")
            wait_for(has_noticed, 60)
            assert len(warnings()) == 1
            (tmp_path / "shop/lazy.py").unlink()
            wait_for(lambda: not has_noticed(), 60)
        finally:
            node.terminate()
