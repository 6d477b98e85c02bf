import shutil
from pathlib import Path

import pytest
from site_driver import SETTINGS, Site


@pytest.fixture(scope="session")
def template(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("template"))
    site.python("-m", "django", "startproject", "mysite", ".")
    shutil.copytree(Path(__file__).with_name("shop"), site.path / "shop")
    site.append("mysite/settings.py", SETTINGS)
    site.manage("migrate")
    return site.path


def _site(template, tmp_path_factory):
    with Site(shutil.copytree(template, tmp_path_factory.mktemp("site") / "my sité")) as site:
        yield site


site = pytest.fixture(_site, name="site")
module_site = pytest.fixture(_site, name="module_site", scope="module")
