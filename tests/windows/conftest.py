"""Windows CPython under Wine, with the wheel in a virtualenv whose path has a space."""

import os
import subprocess
import sys
import tempfile
import types

import pytest
from uv import find_uv_bin

from tests.docs import ROOT
from tests.hosts.conftest import installer, make_host, postgresql, redis  # noqa: F401
from tests.hosts.environments import CONSTRAINTS, GROUPS

# Another pytest runs them.
collect_ignore = ["portable"]
GAPS = (ROOT / "tests/windows/wine_gaps.py").read_text()
MAKE_VENV = f"{GAPS}import venv; venv.create(sys.argv[1])"
# uv on Linux does not create the .exe file of a console script.
MAKE_LAUNCHER = """
import os, sys
from pip._vendor.distlib.scripts import ScriptMaker
ScriptMaker(None, os.path.dirname(sys.executable)).make("waitress-serve = waitress.runner:run")
"""


def run(*command, env=None):
    # Wine's services inherit the streams of its first program, and would keep a pipe open.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        code = subprocess.call(piped(*command), env=env, cwd=ROOT, stdout=log, stderr=log)
        log.seek(0)
        output = log.read()
    assert code == 0, output
    return output


def piped(*command):
    """Wrap a command in pipes. Python under Wine cannot use a Linux file as a standard stream."""
    return ["bash", "-c", 'exec "$@" < <(:) > >(cat) 2>&1', "bash", *map(str, command)]


@pytest.fixture(scope="session")
def windows(request, installer, tmp_path_factory):  # noqa: F811
    """Provide the command of the virtualenv's interpreter, and its environment."""
    base = subprocess.check_output([ROOT / ".ci/install-windows-python"], text=True).strip()
    directory = tmp_path_factory.mktemp("wine")
    env = {
        **{name: os.environ[name] for name in ("HOME", "PATH")},
        "LANG": "C.UTF-8",
        "WINEPREFIX": str(directory / "prefix"),
        "WINEDEBUG": "-all",
        # No Mono or Gecko, and Microsoft's C runtime, which comes with Python, instead of Wine's.
        "WINEDLLOVERRIDES": "mscoree=;mshtml=;ucrtbase=n,b",
        "WINEPATH": f"Z:{base}/Library/bin",
    }
    venv = directory / "my env"
    python = ["wine", str(venv / "Scripts/python.exe")]
    (directory / "prefix").mkdir()
    run("wineserver", "--persistent", env=env)
    request.addfinalizer(lambda: run("wineserver", "--kill", env=env))  # only this prefix
    run("wine", "winecfg", "-v", "win10", env=env)
    run("wine", f"{base}/python.exe", "-c", MAKE_VENV, f"Z:{venv}", env=env)
    run(
        *(find_uv_bin(), "pip", "install", "--python-platform=x86_64-pc-windows-msvc"),
        *(f"--python={sys.executable}", f"--target={venv}/Lib/site-packages"),
        *(f"--constraint={CONSTRAINTS}", "pip", "celery", *GROUPS["portable"]),
        f"distcron[postgres] @ {installer.wheel().as_uri()}",
    )
    (venv / "Lib/site-packages/sitecustomize.py").write_text(GAPS)
    run(*python, "-c", MAKE_LAUNCHER, env=env)
    return types.SimpleNamespace(python=python, env=env)
