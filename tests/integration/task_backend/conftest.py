import sys
from textwrap import dedent
from types import ModuleType

import pytest

from distcron_app.task_backend import registration
from tests import sample_tasks as tasks


@pytest.fixture
def define(monkeypatch):
    """Return a function that imports a module from its source, after start-up."""
    monkeypatch.setattr(registration, "_tasks", dict(registration._tasks))
    monkeypatch.setattr(registration, "late_paths", set())

    def define(source, name="shop.views"):
        module = ModuleType(name)
        module.task = tasks.task
        monkeypatch.setitem(sys.modules, name, module)
        exec(dedent(source), vars(module))
        return module

    return define
