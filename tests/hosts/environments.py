"""Virtualenvs outside the checkout that contain the built wheel and a set of libraries."""

import fcntl
import os
import subprocess
import sys
import tomllib
from dataclasses import dataclass

from uv import find_uv_bin

from tests.docs import ROOT

CONSTRAINTS = ROOT / "constraints/default.txt"
GROUPS = tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]


@dataclass(frozen=True)
class Environment:
    """The packages to install. Each environment is built once per test run, on first use.

    ``pinned`` installs the versions in constraints/, which every test in the CI tier needs.
    ``has_distcron=False`` leaves out the wheel, for a library that conflicts with it.
    """

    name: str
    requirements: tuple[str, ...] = ()
    extras: tuple[str, ...] = ()
    pinned: bool = False
    has_distcron: bool = True


# A library has no effect until a project's settings enable it, so most tests share this one.
STANDARD = Environment("standard", tuple(GROUPS["host"]), ("postgres", "server"), pinned=True)
CELERY = Environment("celery", ("celery[redis]", "django-celery-results"), ("postgres",))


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
        _run(uv, "venv", "--clear", "--no-project", "--python", sys.executable, path)
        arguments = [*environment.requirements]
        if environment.has_distcron:
            extras = f"[{','.join(environment.extras)}]" if environment.extras else ""
            arguments.append(f"distcron{extras} @ {self.wheel().as_uri()}")
        if environment.pinned:
            arguments += ["-c", CONSTRAINTS]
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
