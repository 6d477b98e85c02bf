"""The version has one source, and is higher than that of every release."""

import re
import tomllib

import pytest
import yaml
from packaging.version import Version

from distcron_app import __version__
from tests.compatibility import RELEASES, ROOT


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_version_is_above_the_released_one(release):
    assert Version(__version__) > Version(release.version), (
        f"{release} was released as {release.version}. Raise distcron_app.__version__."
    )


def test_package_metadata_reads_the_version_from_the_app():
    config = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert "version" in config["project"]["dynamic"]
    assert config["tool"]["hatch"]["version"]["path"] == "distcron_app/__init__.py"


def test_changelog_starts_with_the_version():
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    assert re.findall(r"^## (\S+)", changelog, re.MULTILINE)[0] == __version__


def test_kubernetes_image_tag_is_the_version():
    (image,) = yaml.safe_load((ROOT / "deploy/kubernetes/kustomization.yaml").read_text())["images"]
    assert image["newTag"] == __version__
