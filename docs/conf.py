"""Sphinx configuration for ``make docs``, which builds the site from the repository's root.

The pages are plain GitHub Markdown. The hooks below add what only a site needs.
"""

import base64
import html
import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docutils import nodes
from pathspec import GitIgnoreSpec
from pygments.lexers import TextLexer, find_lexer_class_for_filename
from sphinx import addnodes
from sphinx.application import Sphinx

ROOT = Path(__file__).resolve().parent.parent
IGNORED = GitIgnoreSpec.from_lines((ROOT / ".gitignore").read_text().splitlines())

project = "distcron"
(release,) = re.findall(r'__version__ = "(.+)"', (ROOT / "distcron_app/__init__.py").read_text())
extensions = ["myst_parser"]
root_doc = "README"
include_patterns = ["*.md", "docs/**.md", "benchmarks/*.md", "deploy/*.md", "tests/README.md"]
exclude_patterns = [".*", "build"]
myst_heading_anchors = 6
smartquotes = False  # it would turn --once into a dash
highlight_language = "text"

html_theme = "furo"
html_title = f"{project} {release}"
html_favicon = str(ROOT / "distcron_app/static/distcron_app/icon.svg")
html_search_scorer = str(ROOT / "docs/search_scorer.js")
html_copy_source = False
html_show_copyright = False
html_use_index = False

# The files and directories that pages link to, other than pages.
_linked_paths: set[Path] = set()


def setup(app: Sphinx) -> None:
    for language in ("crontab", "procfile"):
        app.add_lexer(language, TextLexer)
    app.connect("source-read", add_navigation)
    # The low priority runs it before Sphinx collects the linked files as downloads.
    app.connect("doctree-read", link_to_listings, priority=100)
    app.connect("html-collect-pages", listings)
    app.connect("html-page-context", set_language)
    app.connect("build-finished", copy_home_page)


def add_navigation(app: Sphinx, docname: str, source: list[str]) -> None:
    """Build the sidebar from the sections of docs/README.md. A page missing there is a warning."""
    if docname != root_doc:
        return
    index = (ROOT / "docs/README.md").read_text("utf-8")
    index = index.replace("## Start here\n", "## Start here\n[](README.md)")
    index += "\n## Project\n[](../CHANGELOG.md) [](../CONTRIBUTING.md) [](../RELEASING.md)"
    index += " [](../SECURITY.md) [](../tests/README.md) [](../benchmarks/README.md)"
    index += "\n## Internals\n[](internals/architecture.md)"
    for page in sorted(ROOT.glob("docs/internals/*.md")):
        index += f" [](internals/{page.name})"
    listed = {root_doc}
    for caption, text in re.findall(r"(?ms)^## (.*?)$(.*?)(?=^## |\Z)", index):
        links = re.findall(r"\]\(([\w./-]+)\.md\)", text)
        pages = dict.fromkeys(os.path.normpath(f"docs/{link}") for link in links)
        entries = "\n".join(page for page in pages if page not in listed)
        listed.update(pages)
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}\n```\n"


def link_to_listings(app: Sphinx, doctree: nodes.document) -> None:
    """Point links such as ``../deploy/systemd`` to a page that shows those files."""
    docname = app.env.docname
    for node in [*doctree.findall(addnodes.download_reference), *doctree.findall(_is_unresolved)]:
        path = ((ROOT / docname).parent / node["reftarget"]).resolve()
        if path.is_relative_to(ROOT) and _public_files(path):
            _linked_paths.add(path)
            uri = app.builder.get_relative_uri(docname, _listing_name(path))
            label = nodes.inline("", "", *node[0].children)
            node.replace_self(nodes.reference("", "", label, refuri=uri, internal=True))


def listings(app: Sphinx) -> Iterator[tuple[str, dict[str, str], str]]:
    for path in sorted(_linked_paths):
        title = html.escape(str(path.relative_to(ROOT)))
        body = f"<h1>{title}</h1>"
        for file in _public_files(path):
            if file != path:
                body += f"<h2>{html.escape(str(file.relative_to(path)))}</h2>"
            body += _render(app, file)
        yield _listing_name(path), {"title": title, "body": body}, "page.html"


def set_language(app: Sphinx, page: str, template: str, context: dict[str, Any], _: object) -> None:
    if page.startswith("docs/id/") or page.endswith(".id"):
        context["language"] = "id"


def copy_home_page(app: Sphinx, error: Exception | None) -> None:
    if error is None:
        shutil.copy(app.outdir / f"{root_doc}.html", app.outdir / "index.html")


def _render(app: Sphinx, file: Path) -> str:
    if file.suffix == ".png":
        data = base64.b64encode(file.read_bytes()).decode()
        return f'<img alt="{html.escape(file.stem)}" src="data:image/png;base64,{data}">'
    lexer = find_lexer_class_for_filename(file.name) or TextLexer
    text = file.read_text("utf-8")
    return app.builder.highlighter.highlight_block(text, lexer.aliases[0], force=True)


def _is_unresolved(node: nodes.Node) -> bool:
    """Return whether the node links to something that is not a file, such as a directory."""
    return isinstance(node, addnodes.pending_xref) and node.get("refdomain") is None


def _listing_name(path: Path) -> str:
    return f"files/{path.relative_to(ROOT)}"


def _public_files(path: Path) -> list[Path]:
    """Return the files that .gitignore does not name. Those can be secrets, such as a TLS key."""
    files = (file for file in (path, *sorted(path.rglob("*"))) if file.is_file())
    return [file for file in files if not IGNORED.match_file(file.relative_to(ROOT))]
