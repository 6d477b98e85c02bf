"""A stage of CI keeps its exit code, and the report names what failed and what was slow."""

import re
import subprocess

import pytest

from tests.docs import ROOT


def run(script, *arguments):
    command = ["bash", ROOT / ".ci" / script, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.tier("ci")
def test_stages_are_labelled_and_reported(tmp_path, monkeypatch):
    monkeypatch.setenv("STAGE_LOGS", str(tmp_path))
    good = run("stage", "sh", "-c", "echo 9.50s call a; echo 10.25s setup b", "good")
    bad = run("stage", "sh", "-c", "printf 'the cause' >&2; exit 3", "bad")
    assert (good.returncode, bad.returncode, bad.stdout) == (
        0,
        3,
        "[bad] the cause\n[bad] STAGE FAILED\n",
    )

    report = run("report", tmp_path, "125", "1").stdout

    assert "  10.25s setup b  (good)\n  9.50s call a  (good)\n" in report
    assert "The end of bad:\nthe cause" in report
    assert re.search(r"good +\d+:\d\d\n +bad +\d+:\d\d  FAILED\n +total +2:05  FAILED\n$", report)
