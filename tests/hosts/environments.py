"""Virtualenvs outside the checkout that contain the built wheel and a set of libraries."""

import fcntl
import os
import subprocess
import sys
import tomllib
from dataclasses import dataclass

from uv import find_uv_bin

from tests.versions import DEFAULT_PYTHON, ROOT

PYTHON_FOR_DJANGO = {"5.2": "3.11", "6.0": "3.13", "6.1": DEFAULT_PYTHON}
GROUPS = tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]


@dataclass(frozen=True)
class Environment:
    """The packages to install. Each environment is built once per test run, on first use.

    ``lowest`` installs the lowest allowed version of distcron's dependencies and of
    ``requirements``. ``pinned`` installs the versions in constraints/, which every test in the CI
    tier needs. ``django`` chooses their series, and the Python, which is installed if necessary.
    """

    name: str
    requirements: tuple[str, ...] = ()
    extras: tuple[str, ...] = ()
    lowest: bool = False
    pinned: bool = False
    django: str = "6.1"


# A library has no effect until a project's settings enable it, so most tests share this one.
STANDARD = Environment("standard", tuple(GROUPS["host"]), ("postgres", "server"), pinned=True)
# The Redis transport of kombu 5.6 imports packaging, which is not always installed with it.
BEAT = Environment(
    "beat",
    ("django-celery-beat", "django-celery-results", "packaging"),
    ("postgres",),
    django="6.0",
)


class Installer:
    """Builds the wheel and the virtualenvs in a directory that all xdist workers share."""

    def __init__(self, directory):
        self.directory = directory
        directory.mkdir(exist_ok=True)

    def wheel(self):
        """Return the path of the wheel built from the checkout."""
        dist = self._build_once(
            "dist",
            lambda path: _run(
                sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", path, ROOT
            ),
        )
        (wheel,) = dist.glob("*.whl")
        return wheel

    def python(self, environment):
        """Return the interpreter of ``environment``."""
        venv = self._build_once(environment.name, lambda path: self._install(environment, path))
        return venv / "bin" / "python"

    def _install(self, environment, path):
        uv = find_uv_bin()
        python = _run("sh", ROOT / ".ci/install-python", PYTHON_FOR_DJANGO[environment.django])
        _run(uv, "venv", "--clear", "--no-project", "--python", python, path)
        extras = f"[{','.join(environment.extras)}]" if environment.extras else ""
        arguments = [f"distcron{extras} @ {self.wheel().as_uri()}", *environment.requirements]
        if environment.pinned:
            arguments += ["-c", ROOT / f"constraints/django{environment.django}.txt"]
        if environment.lowest:
            # Naming pyproject.toml makes the wheel's dependencies direct ones.
            arguments += ["--resolution=lowest-direct", "-r", ROOT / "pyproject.toml"]
            arguments += [f"--extra={extra}" for extra in environment.extras]
        _run(uv, "pip", "install", "--python", path, *arguments)

    def _build_once(self, name, build):
        path, done = self.directory / name, self.directory / f"{name}.done"
        with open(self.directory / f"{name}.lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not done.exists():
                build(path)
                done.touch()
        return path


def _run(*command):
    env = {"UV_HTTP_TIMEOUT": "180", **os.environ}
    result = subprocess.run(command, capture_output=True, text=True, env=env)
    assert result.returncode == 0, f"{command} failed:\n{result.stdout}{result.stderr}"
    return result.stdout.strip()
