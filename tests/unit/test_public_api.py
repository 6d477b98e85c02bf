"""Everything that a release made public still exists; see docs/reference/python-api.md."""

import hashlib
import pkgutil
import re

import pytest
from django.contrib.staticfiles import finders
from django.template import engines, loader
from django.template.loader_tags import BlockNode

from tests.compatibility import RELEASES, ROOT
from tests.compatibility.api import describe_api, exports


@pytest.mark.filterwarnings("ignore:distcron_app.* is deprecated:DeprecationWarning")
def test_released_names_and_signatures_still_exist():
    current = describe_api()
    for release in RELEASES:
        missing = set(release.read("api.txt").splitlines()) - current
        if release.commit != "3a15c24":
            # Later releases alias django.utils.html, whose names depend on Django's version.
            missing = {line for line in missing if " distcron_app.markup." not in line}
        assert sorted(missing) == [], release


@pytest.mark.filterwarnings("ignore:distcron_app.* is deprecated:DeprecationWarning")
def test_new_exports_are_documented():
    released = {line for release in RELEASES for line in release.read("api.txt").splitlines()}
    reference = (ROOT / "docs/reference/python-api.md").read_text(encoding="utf-8")
    documented = set(re.findall(r"`(?:[\w.]+\.)?(\w+)[`(]", reference))
    new = [line for line in set(exports()) - released if " distcron_app.markup." not in line]
    assert sorted(line for line in new if line.rpartition(".")[2] not in documented) == [], (
        "A release freezes every name in a top-level __all__. Import an internal name from its "
        "own module, or document a public one in docs/reference/python-api.md."
    )


def test_records_of_the_releases_are_found():
    migrations = {release.commit: len(release.checksums) for release in RELEASES}
    expected = {"3a15c24": 10, "569c4cb9": 18, "90a155f3": 24, "ff2a4ae1": 28}
    expected |= {"6404634a": 29, "72636c4f": 29, "a073c855": 32, "da7d1beb": 37, "f8fde8d0": 39}
    assert migrations.items() >= expected.items()


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_released_migrations_are_unchanged(release):
    for name, checksum in release.checksums.items():
        if name == "0000_squashed_0020.py":
            continue  # Only its name remains; test_migrations.py covers it.
        content = (ROOT / "distcron_app" / "migrations" / name).read_bytes()
        assert hashlib.sha256(content).hexdigest() == checksum, (
            f"{name} has been released. Restore it and add a new migration."
        )


@pytest.mark.parametrize(
    "path",
    [
        "apps.DistcronConfig",
        "contrib.opentelemetry.OpenTelemetryMiddleware",
        "contrib.sentry.SentryMiddleware",
        "database.failures.is_outage",
        "database.instants.InstantField",
        "locks.cluster.ClusterConnectionFactory",
        "models.calendars.default_timezone",
        "models.indexes.UniqueIndex",
        "views.metrics.metrics",
        "views.page.DATABASE_AWAY",
        "views.page.strict_headers",
        "views.page.unavailable",
        "views.probes.live",
        "views.probes.ready",
    ],
)
def test_paths_used_in_settings_urls_and_migrations_resolve(path):
    assert pkgutil.resolve_name(f"distcron_app.{path}")


def test_node_pauses_are_among_the_models():
    assert pkgutil.resolve_name("distcron_app.models:NodePause")._meta.label == "distcron.NodePause"


def test_celery_task_keeps_its_name():
    assert pkgutil.resolve_name("distcron_app.tasks.execute").name == "distcron.execute"


def test_templates_keep_their_extension_points():
    nodes = loader.get_template("distcron_app/document.html").template.nodelist
    blocks = {block.name for block in nodes.get_nodes_by_type(BlockNode)}
    assert blocks >= {"title", "head", "header", "content", "footer", "dialogs"}
    assert "cron_tile" in engines["django"].engine.template_libraries["distcron_admin"].tags
    assert finders.find("distcron_app/distcron.css")
