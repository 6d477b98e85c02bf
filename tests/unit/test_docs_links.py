"""Links to the manual from messages, rules and deployment files work."""

import re
import runpy

import pytest

from tests.docs import ROOT

anchors = runpy.run_path(str(ROOT / ".ci/check_links.py"))["anchors"]

LINK = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")
SHIPPED = [
    "distcron_app/**/*.py",
    "distcron_app/**/*.html",
    "distcron_app/**/*.po",
    "deploy/**/*",
    "nginx/*",
]


def is_broken(link):
    name, _, anchor = link.partition("#")
    page = ROOT / name
    return not page.is_file() or (anchor != "" and anchor not in anchors(page))


def shipped_links():
    links = set()
    for pattern in SHIPPED:
        for path in ROOT.glob(pattern):
            if path.is_file():
                links.update(LINK.findall(path.read_text(errors="replace")))
    return links


def test_links_in_the_package_and_the_deployment_files_work():
    links = shipped_links()
    assert "docs/how-to/runbooks.md#nonodealive" in links
    assert [link for link in links if is_broken(link)] == []


@pytest.mark.parametrize("link", ["docs/missing.md", "docs/how-to/runbooks.md#missing"])
def test_a_broken_link_is_found(link):
    assert is_broken(link)
