"""The versions of Python and Django that the package declares."""

import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def _declared(prefix):
    classifiers = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["classifiers"]
    return [name.removeprefix(prefix) for name in classifiers if name.startswith(prefix)]


PYTHONS = _declared("Programming Language :: Python :: ")
DJANGOS = _declared("Framework :: Django :: ")
DEFAULT_PYTHON = (ROOT / ".python-version").read_text().strip()
# The oldest and the newest Python that each Django series supports.
_RANGES = {"5.2": ("3.10", "3.14"), "6.0": ("3.12", "3.14"), "6.1": ("3.12", "3.15")}
PAIRS = [
    (python, django)
    for python in PYTHONS
    for django in DJANGOS
    if _RANGES[django][0] <= python <= _RANGES[django][1]
]
