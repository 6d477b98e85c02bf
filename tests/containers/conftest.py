"""One engine for the session, which each test leaves without containers."""

import os

import pytest

from tests.containers.counts import Counts
from tests.containers.engine import Engine
from tests.containers.images import load_stand_ins
from tests.containers.project import Project
from tests.hosts.environments import Installer


@pytest.fixture(scope="session")
def session_engine(tmp_path_factory):
    if os.geteuid() != 0:
        pytest.skip("The engine's namespaces and cgroup need root.")
    with Engine(tmp_path_factory.mktemp("engine")).running() as engine:
        load_stand_ins(engine, tmp_path_factory.mktemp("images"))
        yield engine


@pytest.fixture
def engine(session_engine):
    yield session_engine
    print(session_engine.remove_containers())  # pytest shows it if the test has failed.


@pytest.fixture
def counts(tmp_path):
    return Counts(tmp_path / "data")


@pytest.fixture(scope="session")
def wheel(tmp_path_factory):
    return Installer(tmp_path_factory.mktemp("wheel")).wheel()


@pytest.fixture
def project(engine, tmp_path, counts, wheel):
    return Project(engine, tmp_path / "mysite", counts, wheel)
