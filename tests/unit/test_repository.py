"""The wheel, the sdist and requirements.txt match the package."""

import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.sdist import SdistBuilder

from distcron_app import __version__
from hatch_build import rewrite_links

ROOT = Path(__file__).resolve().parent.parent.parent
PACKAGE = ROOT / "distcron_app"


# --- the wheel ------------------------------------------------------------------------


@pytest.fixture(scope="module")
def wheel_names(tmp_path_factory: pytest.TempPathFactory) -> set[str]:
    folder = tmp_path_factory.mktemp("wheel")
    command = [sys.executable, "-m", "build", "--wheel", "--no-isolation"]
    done = subprocess.run(
        [*command, "--outdir", str(folder), str(ROOT)], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    (wheel,) = folder.glob(f"distcron-{__version__}-*.whl")
    with zipfile.ZipFile(wheel) as archive:
        return set(archive.namelist())


def test_wheel_contains_every_package_file(wheel_names: set[str]) -> None:
    files = {
        str(path.relative_to(ROOT))
        for path in PACKAGE.rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    assert files - wheel_names == set()


@pytest.mark.parametrize(
    "name",
    [
        "distcron_app/py.typed",
        "distcron_app/migrations/0001_initial.py",
        "distcron_app/management/commands/runscheduler.py",
        "distcron_app/templates/admin/distcron/schedule/change_form.html",
        "distcron_app/templates/distcron_app/overview.html",
        "distcron_app/static/distcron_app/distcron.css",
    ],
)
def test_wheel_contains(wheel_names: set[str], name: str) -> None:
    assert name in wheel_names


def test_each_translation_is_compiled_in_the_wheel(wheel_names: set[str]) -> None:
    sources = {name for name in wheel_names if name.endswith(".po")}
    assert {name.replace(".po", ".mo") for name in sources} - wheel_names == set()


def test_wheel_contains_only_the_app(wheel_names: set[str]) -> None:
    tops = {name.split("/")[0] for name in wheel_names}
    assert tops == {"distcron_app", f"distcron-{__version__}.dist-info"}


# --- the sdist and the description --------------------------------------------------------


def test_sdist_leaves_out_secrets_and_stray_files(tmp_path: Path) -> None:
    wanted = {
        ".gitignore",
        "LICENSE",
        "README.md",
        "constraints/default.txt",
        "deploy/docker/compose.yaml",
        "distcron_app/__init__.py",
        "distcron_app/static/distcron_app/uplot/LICENSE",
        "hatch_build.py",
        "pyproject.toml",
    }
    unwanted = {
        ".venv/a.mo",
        "db.sqlite3",
        "deploy/docker/.env",
        "deploy/kubernetes/secret.env",
        "notes.md",
    }
    for name in wanted | unwanted:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / (name if name in wanted else "LICENSE"), tmp_path / name)
    (sdist,) = SdistBuilder(str(tmp_path)).build(directory=str(tmp_path / "dist"))
    with tarfile.open(sdist) as archive:
        assert {name.partition("/")[2] for name in archive.getnames()} == wanted | {"PKG-INFO"}


@pytest.mark.parametrize("repository", ["", "https://git.invalid/repo"])
def test_description_has_no_relative_links(
    repository: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DISTCRON_REPOSITORY_URL", repository)
    metadata = SdistBuilder(str(ROOT)).metadata.core
    assert metadata.readme.startswith("# distcron")
    assert re.findall(r"\]\((?!https://|#).*", metadata.readme) == []
    assert metadata.urls.get("Source", "") == repository


@pytest.mark.parametrize(
    ("markdown", "without_repository", "with_repository"),
    [
        ("[`a` b](docs/a.md#b)", "`a` b", "[`a` b](REPO/blob/v1/docs/a.md#b)"),
        ("![a](a.png)", "", "![a](REPO/raw/v1/a.png)"),
    ],
)
def test_relative_links_are_rewritten(
    markdown: str, without_repository: str, with_repository: str
) -> None:
    assert rewrite_links(markdown, "", "v1") == without_repository
    assert rewrite_links(markdown, "REPO", "v1") == with_repository


@pytest.mark.parametrize(
    "markdown", ["[a](https://a.invalid)", "[a](#a)", "`a[b](c)`", "```python\na[b](c)\n```"]
)
def test_absolute_links_and_code_are_kept(markdown: str) -> None:
    assert rewrite_links(markdown, "", "v1") == markdown


# --- requirements -----------------------------------------------------------------------


def lines_of(name: str) -> set[str]:
    lines = (ROOT / name).read_text().splitlines()
    return {line for line in lines if line and not line.startswith(("#", "-r"))}


def project() -> dict[str, list[str]]:
    with open(ROOT / "pyproject.toml", "rb") as file:
        facts = tomllib.load(file)["project"]
    return {"": facts["dependencies"], **facts["optional-dependencies"]}


@pytest.mark.parametrize("page", ["README.md", "README.id.md"])
def test_a_clone_is_installed_by_its_path(page: str) -> None:
    text = (ROOT / page).read_text()
    assert "pip install /path/to/distcron\n" in text
    assert "file://" not in text


def test_requirements_match_the_package_server_and_postgresql_dependencies() -> None:
    wanted = {*project()[""], *project()["server"], *project()["postgres"]}
    # The server asks for the same redis with its C parser.
    wanted.discard("redis>=8.2,<9")
    assert lines_of("requirements.txt") == wanted
