"""Everything that the last release's manual shows still exists."""

import os
import pkgutil
import subprocess
import sys

from django.contrib.staticfiles import finders
from django.template import engines, loader
from django.template.loader_tags import BlockNode

from tests.compatibility import DOCUMENTED_API, RELEASES
from tests.compatibility.api import describe_api

# The lines of the snapshot that the next release withdraws. The changelog names each of them.
WITHDRAWN = set()


def test_documented_names_and_signatures_still_exist():
    documented = set(DOCUMENTED_API.read_text(encoding="utf-8").splitlines())
    assert "import distcron_app.job" in documented
    assert documented - describe_api() == WITHDRAWN


def test_records_of_the_releases_are_found():
    schemas = {release.commit: release.last_migration[1][:4] for release in RELEASES}
    expected = {"3a15c24": "0010", "569c4cb9": "0018", "90a155f3": "0023", "ff2a4ae1": "0026"}
    expected |= {"6404634a": "0027", "72636c4f": "0027", "a073c855": "0030", "da7d1beb": "0035"}
    expected |= {"f8fde8d0": "0037", "3ed6a9ef": "0039", "ea5d2976": "0046"}
    assert schemas.items() >= expected.items()


def test_the_package_can_be_imported_without_settings():
    environment = {k: v for k, v in os.environ.items() if k != "DJANGO_SETTINGS_MODULE"}
    command = [sys.executable, "-c", "from distcron_app import *"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_celery_task_keeps_its_name():
    assert pkgutil.resolve_name("distcron_app.tasks.execute").name == "distcron.execute"


def test_templates_keep_their_extension_points():
    nodes = loader.get_template("distcron_app/document.html").template.nodelist
    blocks = {block.name for block in nodes.get_nodes_by_type(BlockNode)}
    assert blocks >= {"title", "head", "header", "content", "footer", "dialogs"}
    assert "cron_tile" in engines["django"].engine.template_libraries["distcron_admin"].tags
    assert finders.find("distcron_app/distcron.css")
