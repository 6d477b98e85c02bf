"""Every test is in a tier, and every tier has a make target.

The plugin checks markers whenever it collects a test. The tests here cover the files that a
session does not collect.
"""

import ast
import os
import re
import shlex
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest
from django import test

from tests.docs import ROOT
from tests.tiers import QUICK, TESTS, TIERS, command_of, tier_of, uses_database

MAKEFILE = (ROOT / "Makefile").read_text()


def test_every_test_file_and_tier_marker_is_in_a_tier():
    found = set()
    for path in TESTS.rglob("*.py"):
        if path.name.startswith("test_"):
            found.add(tier_of(path))
        for argument in re.findall(r"[@=\[ ]pytest\.mark\.tier\((\".*?\")\)", path.read_text()):
            found.add(tier_of(path, ast.literal_eval(argument)))
    assert found == TIERS.keys()


def test_no_test_file_is_outside_the_tests_directory():
    directories = ("benchmarks", "deploy", "distcron_app", "project")
    paths = [path for name in directories for path in (ROOT / name).rglob("test_*.py")]
    paths += ROOT.glob("test_*.py")
    assert [path for path in paths if re.search(r"^def test_", path.read_text(), re.M)] == []


@pytest.mark.parametrize(
    ("path", "markers", "tier"),
    [
        ("unit/jobs/test_new.py", {}, "quick"),
        ("unit/jobs/test_new.py", {"marked": "ci"}, "ci"),
        ("integration/test_new.py", {"vendors": ("sqlite", "mysql")}, "quick"),
        ("integration/test_new.py", {"vendors": ("postgresql",)}, "ci"),
        ("integration/test_new.py", {"vendors": ("sqlite",), "marked": "ci"}, "ci"),
        ("integration/test_new.py", {"marked": "matrix"}, "matrix"),
        ("deployment/test_new.py", {}, "hosts"),
        ("system/test_new.py", {"marked": "scale"}, "scale"),
    ],
)
def test_directory_and_markers_give_the_tier(path, markers, tier):
    assert tier_of(TESTS / path, **markers) == tier


@pytest.mark.parametrize(
    ("path", "markers"),
    [
        ("test_new.py", {}),
        ("new/test_new.py", {}),
        ("unit/test_new.py", {"marked": "nightly"}),
        ("unit/test_new.py", {"marked": "browser"}),
        ("unit/test_new.py", {"marked": ""}),
        ("integration/test_new.py", {"vendors": ("mariadb",)}),
        ("integration/test_new.py", {"vendors": ()}),
        ("unit/test_new.py", {"vendors": ("mysql",)}),
        ("contracts/test_new.py", {"vendors": ("sqlite",), "marked": "matrix"}),
        ("integration/test_new.py", {"vendors": ("postgresql",), "marked": "scale"}),
        ("unit/test_new.py", {"vendors": ("mysql",), "marked": "ci"}),
    ],
)
def test_a_test_that_no_tier_would_run_is_refused(path, markers):
    with pytest.raises(LookupError):
        tier_of(TESTS / path, **markers)


@pytest.mark.parametrize(("cls", "expected"), [(test.TestCase, True), (test.SimpleTestCase, False)])
def test_djangos_classes_use_the_database_without_a_marker(cls, expected):
    item = SimpleNamespace(cls=cls, fixturenames=[], get_closest_marker=lambda name: None)
    assert uses_database(item) is expected


def test_the_makefile_runs_every_tier():
    targets = re.findall(r"^(test[a-z-]*):", MAKEFILE, re.M)
    assert {f"make {name}" for name in targets} == {"make test-all", *map(command_of, TIERS)}
    (in_test_all,) = re.findall(r"^TIERS := (.*)", MAKEFILE, re.M)
    assert {QUICK, *in_test_all.split()} == TIERS.keys()
    assert set(re.findall(r"--tier (\w+)", MAKEFILE)) == TIERS.keys()


def test_the_contributing_guide_lists_every_tier():
    rows = re.findall(r"^\| `(make test[a-z-]*)` \|", (ROOT / "tests/README.md").read_text(), re.M)
    assert rows == [command_of(name) for name in TIERS]


SAMPLE = """
import os
import tempfile

import pytest

def test_plain(tmp_path):
    tempfile.mkdtemp()
    os.system("mktemp -d")
    (tmp_path / "locked/inner").mkdir(parents=True)
    (tmp_path / "locked").chmod(0)

@pytest.mark.tier("ci")
def test_slow(): ...

@pytest.mark.parametrize(
    "name",
    [
        pytest.param("a", marks=pytest.mark.tier("matrix")),
        pytest.param("b", marks=pytest.mark.tier("ci")),
    ],
)
def test_case(name): ...

@pytest.mark.django_db
def test_query(): ...

@pytest.mark.every_database
def test_claim(): ...

@pytest.mark.tier("ci")
@pytest.mark.django_db
def test_slow_query(): ...

@pytest.mark.tier("ci")
@pytest.mark.databases("sqlite")
@pytest.mark.django_db
def test_journal(): ...

@pytest.mark.tier("matrix")
@pytest.mark.every_database
def test_nightly(): ...
"""


@pytest.mark.tier("ci")
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--tier quick", {"plain", "query", "claim"}),
        ("--tier matrix", {"nightly", "case[a]"}),
        ("--tier quick --tier ci -m sql", {"query", "claim", "slow_query"}),
        ("--tier ci -m 'not sql'", {"slow", "case[b]", "journal"}),
    ],
)
def test_a_session_runs_the_tests_of_its_tier_and_leaves_no_files(options, expected, tmp_path):
    project, temporary = tmp_path / "project", tmp_path / "tmp"
    (project / "tests/integration/lifecycle").mkdir(parents=True)
    temporary.mkdir()
    for name in ("__init__", "tiers", "temporary_files"):
        shutil.copy(TESTS / f"{name}.py", project / "tests")
    (project / "tests/integration/lifecycle/test_sample.py").write_text(SAMPLE)
    (project / "settings.py").write_text(
        "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3'}}"
    )
    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(ROOT),
        "TMPDIR": str(temporary),
        "DJANGO_SETTINGS_MODULE": "settings",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-m", "pytest", "-rp", *shlex.split(options)]
    command += ["-p", "tests.tiers", "-p", "tests.temporary_files"]

    output = subprocess.check_output(command, cwd=project, env=environment, text=True)

    assert set(re.findall(r"^PASSED \S+::test_(\S+)", output, re.M)) == expected
    assert list(temporary.iterdir()) == []
