"""A pytest plugin that gives the session one temporary directory, and removes it at the end.

Workers, servers and subprocesses inherit it as TMPDIR, so a process that is killed leaves nothing
behind either. To keep the tests' ``tmp_path`` directories, pass ``--basetemp``.
"""

import os
import shutil
import tempfile

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_load_initial_conftests(early_config):
    """As a wrapper, this runs before the servers start and the settings are read."""
    if "PYTEST_XDIST_WORKER" not in os.environ:
        # The name is short because the length of a socket's path is limited.
        # A TemporaryDirectory would also be removed when a forked process exits.
        directory = tempfile.mkdtemp(prefix="dc-")
        early_config.add_cleanup(lambda: _remove(directory))
        # Some servers and tests switch to another user.
        os.chmod(directory, 0o1777)
        os.environ["TMPDIR"] = tempfile.tempdir = directory
    return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    config.option.basetemp = config.option.basetemp or os.path.join(tempfile.gettempdir(), "tests")


def _remove(directory):
    for parent, names, _files in os.walk(directory):
        for path in (os.path.join(parent, name) for name in names):
            # Some tests take away a directory's permissions.
            if not os.path.islink(path) and not os.access(path, os.R_OK | os.W_OK | os.X_OK):
                os.chmod(path, 0o700)
    shutil.rmtree(directory, ignore_errors=True)
