"""A pytest plugin that gives the session one temporary directory, and removes it at the end.

Workers, servers and subprocesses inherit it as TMPDIR, so a process that is killed leaves nothing
behind either. To keep the tests' ``tmp_path`` directories, pass ``--basetemp``.
"""

import os
import tempfile

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_load_initial_conftests(early_config):
    """As a wrapper, this runs before the servers start and the settings are read."""
    if "PYTEST_XDIST_WORKER" not in os.environ:
        # The name is short because the length of a socket's path is limited.
        directory = tempfile.TemporaryDirectory(prefix="dc-")
        early_config.add_cleanup(directory.cleanup)
        # Some servers and tests switch to another user.
        os.chmod(directory.name, 0o1777)
        os.environ["TMPDIR"] = tempfile.tempdir = directory.name
    return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    config.option.basetemp = config.option.basetemp or os.path.join(tempfile.gettempdir(), "tests")
