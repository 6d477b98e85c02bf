"""Validate the files in deploy/ and the guide's recipes that cannot be run here."""

import fnmatch
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from distcron_app import __version__
from tests.docs import deployment_recipes

ROOT = Path(__file__).resolve().parent.parent.parent
DEPLOY = ROOT / "deploy"
KUBERNETES = DEPLOY / "kubernetes"
MANIFESTS = yaml.safe_load((KUBERNETES / "kustomization.yaml").read_text())["resources"]


def run(*command: str | Path, **options: object) -> subprocess.CompletedProcess[str]:
    """Run a program, preferring the one in this virtualenv."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    found = shutil.which(command[0], path=path)
    assert found, f"{command[0]} is not installed."
    return subprocess.run([found, *command[1:]], capture_output=True, text=True, **options)  # type: ignore[call-overload, no-any-return]


def assert_accepted(done: subprocess.CompletedProcess[str]) -> None:
    assert done.returncode == 0, done.stdout + done.stderr


# --- systemd ----------------------------------------------------------------------------


@pytest.fixture
def units(tmp_path: Path) -> list[Path]:
    """Return the units, with a program and a user that exist here."""
    for path in (DEPLOY / "systemd").iterdir():
        text = path.read_text()
        text = text.replace("/srv/distcron/venv/bin/python", sys.executable)
        text = text.replace("User=distcron", "User=daemon")
        (tmp_path / path.name.replace("@.", "@1.")).write_text(text)
    return sorted(tmp_path.iterdir())


def test_systemd_accepts_the_units(units: list[Path]) -> None:
    assert len(units) == 3
    done = run("systemd-analyze", "verify", "--man=no", *units)
    assert_accepted(done)
    # It exits with 0 even after "Unknown key".
    assert [line for line in done.stderr.splitlines() if "distcron" in line] == []


def test_services_are_sandboxed(units: list[Path]) -> None:
    for path in units:
        if path.suffix == ".service":
            command = ("systemd-analyze", "security", "--offline=true", "--threshold=35", path)
            assert_accepted(run(*command))


# --- containers -------------------------------------------------------------------------


def test_dockerfile_passes_hadolint() -> None:
    assert_accepted(run("hadolint", DEPLOY / "docker" / "Dockerfile"))


def test_entrypoint_passes_on_its_arguments() -> None:
    dockerfile = (DEPLOY / "docker" / "Dockerfile").read_text()
    _tini, _dashes, *shell = json.loads(re.findall(r"(?m)^ENTRYPOINT (.*)", dockerfile)[0])
    assert run(*shell, "printf", "%s|", "two words", "$HOME").stdout == "two words|$HOME|"


def test_image_contains_the_files_its_commands_need(tmp_path: Path) -> None:
    ignored = (DEPLOY / "docker" / "Dockerfile.dockerignore").read_text().split("\n")
    for name in (line[1:] for line in ignored if line.startswith("!")):
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, tmp_path / name)
    environment = {
        "PATH": os.environ["PATH"],
        "DISTCRON_DATA_DIR": str(tmp_path / "data"),
        "DJANGO_STATIC_ROOT": str(tmp_path / "static"),
    }
    for command in ("collectstatic --noinput", "migrate --noinput", "check"):
        python = (sys.executable, "manage.py", *command.split())
        assert_accepted(run(*python, cwd=tmp_path, env=environment))
    assert (tmp_path / "static" / "distcron_app" / "distcron.css").exists()


def test_compose_file_matches_the_schema() -> None:
    path = DEPLOY / "docker" / "compose.yaml"
    assert_accepted(run("check-jsonschema", "--builtin-schema", "vendor.compose-spec", path))


def test_compose_mounts_files_that_exist() -> None:
    folder = DEPLOY / "docker"
    services = yaml.safe_load((folder / "compose.yaml").read_text())["services"]
    mounted = {
        volume.partition(":")[0]
        for service in services.values()
        for volume in service.get("volumes", ())
        if volume.startswith(".")
    }
    assert {name for name in mounted if not (folder / name).exists()} == {"./tls"}


# --- Kubernetes -------------------------------------------------------------------------


# The validator has no schemas for Traefik's custom resources.
@pytest.mark.parametrize(
    "name", sorted({*MANIFESTS, "monitoring/network.yaml"} - {"login-limit.yaml"})
)
def test_kubernetes_manifests_match_the_schema(name: str) -> None:
    assert_accepted(run("kubernetes-validate", "--strict", KUBERNETES / name))


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="kubectl is not installed")
def test_kubectl_builds_the_manifests_with_secrets(tmp_path: Path) -> None:
    folder = shutil.copytree(KUBERNETES, tmp_path / "kubernetes")
    assert "secret.env" in run("kubectl", "kustomize", folder).stderr
    (folder / "secret.env.example").rename(folder / "secret.env")
    done = run("kubectl", "kustomize", folder)
    assert_accepted(done)
    images = {
        container["image"]
        for each in yaml.safe_load_all(done.stdout)
        if "template" in each.get("spec", {})
        for container in each["spec"]["template"]["spec"]["containers"]
    }
    assert images == {f"registry.example.org/distcron:{__version__}"}


def test_the_kustomization_names_each_manifest() -> None:
    files = {path.name for path in KUBERNETES.iterdir()}
    assert set(fnmatch.filter(files, "*.yaml")) - {"kustomization.yaml"} == set(MANIFESTS)


# --- the deployment guide ---------------------------------------------------------------


def recipe(folder: Path, language: str, name: str) -> Path:
    """Write the guide's snippet of this file name into ``folder``."""
    (text,) = deployment_recipes(language, f"# {name}\n")
    path = folder / Path(name).name
    text = text.replace("/srv/mysite/current/.venv/bin/python", sys.executable)
    path.write_text(text.replace("User=mysite", "User=daemon"))
    return path


def test_systemd_accepts_the_unit_of_the_guide(tmp_path: Path) -> None:
    path = recipe(tmp_path, "ini", "/etc/systemd/system/mysite-scheduler.service")
    done = run("systemd-analyze", "verify", "--man=no", path)
    assert_accepted(done)
    assert "mysite" not in done.stderr


def test_compose_file_of_the_guide_matches_the_schema(tmp_path: Path) -> None:
    path = recipe(tmp_path, "yaml", "compose.yaml")
    assert_accepted(run("check-jsonschema", "--builtin-schema", "vendor.compose-spec", path))


@pytest.mark.parametrize("name", ["scheduler.yaml", "cronjob.yaml"])
def test_manifests_of_the_guide_match_the_schema(tmp_path: Path, name: str) -> None:
    assert_accepted(run("kubernetes-validate", "--strict", recipe(tmp_path, "yaml", name)))
