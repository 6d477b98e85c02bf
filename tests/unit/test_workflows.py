"""The GitHub workflows run every make target of the tiers."""

import re

import yaml

from tests.docs import ROOT
from tests.tiers import QUICK, TIERS

DEFAULT_PYTHON = (ROOT / ".python-version").read_text().strip()
MAKEFILE = (ROOT / "Makefile").read_text()


def job(workflow, name):
    return yaml.safe_load((ROOT / ".github/workflows" / workflow).read_text())["jobs"][name]


def matrix(workflow, name):
    return job(workflow, name)["strategy"]["matrix"]


def stages(tier):
    (line,) = re.findall(rf"^{tier.upper()}_STAGES := (.*)", MAKEFILE, re.M)
    return line.split()


def test_ci_has_a_job_for_each_stage_of_its_tier():
    jobs = matrix("ci.yml", "checks")["target"] + matrix("ci.yml", "stages")["target"]
    assert sorted(jobs) == sorted(stages("ci"))


def test_the_other_tiers_run_nightly():
    tiers = [f"test-{name}" for name in TIERS if name not in (QUICK, "ci", "matrix")]
    assert matrix("nightly.yml", "tiers")["target"] == stages("matrix") + tiers


def test_the_job_that_installs_from_a_git_url_fetches_the_full_history():
    assert "test-hosts" in matrix("nightly.yml", "tiers")["target"]
    assert job("nightly.yml", "tiers")["uses"] == "./.github/workflows/make.yml"
    steps = job("make.yml", "make")["steps"]
    (checkout,) = (step for step in steps if step.get("uses", "").startswith("actions/checkout@"))
    assert checkout["with"]["fetch-depth"] == 0


def test_the_images_have_the_default_python():
    assert job("make.yml", "make")["container"]["image"].startswith(f"python:{DEFAULT_PYTHON}-")
    assert f"FROM python:{DEFAULT_PYTHON}-" in (ROOT / "deploy/docker/Dockerfile").read_text()
