"""The manifests and recipes on a real API server, at the ``restricted`` Pod Security level.

Pods are admitted, but no container runs. Resources that need third-party CRDs are left out.
"""

import re
import shutil

import pytest
import yaml

from tests.deployment.control_plane import ControlPlane
from tests.docs import ROOT, code_blocks
from tests.services import wait_for

APPLY = ("apply", "--validate=strict", "-f", "-")
THIRD_PARTY = ("traefik.io/", "monitoring.coreos.com/")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ControlPlane(tmp_path_factory.mktemp("kubernetes")) as plane:
        plane.start()
        yield plane


def create_namespace(cluster, name):
    cluster.kubectl("create", "namespace", name)
    labels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
    cluster.kubectl("label", "namespace", name, *labels)
    wait_for_count(cluster, name, "serviceaccounts", 1)


def wait_for_count(cluster, namespace, kind, count):
    words = ("-n", namespace, "get", kind, "-o", "name")
    wait_for(lambda: len(cluster.kubectl(*words).split()) == count, 120, f"{count} {kind}")


def build(cluster, folder):
    resources = yaml.safe_load_all(cluster.kubectl("kustomize", folder))
    return yaml.safe_dump_all(r for r in resources if not r["apiVersion"].startswith(THIRD_PARTY))


def follow_comment(cluster, path):
    """Run the first kubectl command in the file's comments."""
    cluster.kubectl(*re.search(r"^# +kubectl (.+)", path.read_text(), re.MULTILINE)[1].split())


def test_the_server_refuses_an_unrestricted_pod(cluster):
    create_namespace(cluster, "plain")
    done = cluster.run("-n", "plain", "run", "plain", "--image=registry.example.org/mysite")
    assert 'violates PodSecurity "restricted' in done.stderr


def test_the_manifests_get_their_pods_and_can_be_changed(cluster, tmp_path):
    folder = shutil.copytree(ROOT / "deploy/kubernetes", tmp_path / "kubernetes")
    shutil.copy(folder / "secret.env.example", folder / "secret.env")
    create_namespace(cluster, "distcron")
    cluster.kubectl(*APPLY, text=build(cluster, folder))
    follow_comment(cluster, folder / "monitoring/kustomization.yaml")
    cluster.kubectl(*APPLY, text=build(cluster, folder / "monitoring"))
    wait_for_count(cluster, "distcron", "pods", 6)

    for name in ("config.env", "secret.env"):
        with open(folder / name, "a") as file:
            file.write("CHANGED=1\n")
        changed = build(cluster, folder)
        assert "field is immutable" in cluster.run(*APPLY, text=changed).stderr
        follow_comment(cluster, folder / "migrate.yaml")
        assert "job.batch/distcron-migrate created" in cluster.kubectl(*APPLY, text=changed)


@pytest.mark.parametrize("guide", ["how-to", "id"])
def test_the_recipes_get_their_pods(cluster, guide):
    create_namespace(cluster, guide)
    for name in ("scheduler.yaml", "cronjob.yaml"):
        (text,) = code_blocks(f"docs/{guide}/cloud.md", "yaml", f"# {name}\n")
        cluster.kubectl("-n", guide, *APPLY, text=text)
    cluster.kubectl("-n", guide, "create", "job", "now", "--from=cronjob/mysite-scheduler")
    wait_for_count(cluster, guide, "pods", 3)
