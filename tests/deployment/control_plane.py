"""A private Kubernetes control plane on loopback. It has no kubelet, so no container runs."""

import contextlib
import json
import secrets
import subprocess
from pathlib import Path

from tests.docs import ROOT
from tests.services import HOST, free_port, wait_for

_INSTALL = ("kubernetes", "kube-apiserver", "kubernetes-server", "kubernetes-client", "etcd")


class ControlPlane(contextlib.ExitStack):
    """etcd, the API server, and the controllers that create pods. Leaving ``with`` ends them."""

    def __init__(self, folder):
        super().__init__()
        found = subprocess.check_output(["sh", ROOT / ".ci/conda-install", *_INSTALL], text=True)
        self._programs = Path(found.strip()).parent
        self._folder = folder
        self._config = f"--kubeconfig={folder / 'config'}"
        # Nothing is inherited, so that no variable can name another cluster.
        self._environment = {"HOME": str(folder)}

    def start(self):
        etcd, peer = (f"http://{HOST}:{free_port()}" for _ in range(2))
        port = free_port()
        self._write_credentials(port)
        self._spawn(
            f"etcd --data-dir etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} "
            f"--listen-peer-urls {peer} --initial-advertise-peer-urls {peer} "
            f"--initial-cluster default={peer}"
        )
        server = self._spawn(
            f"kube-apiserver --etcd-servers {etcd} --bind-address {HOST} --secure-port {port} "
            f"--advertise-address {HOST} --endpoint-reconciler-type none --cert-dir certs "
            "--token-auth-file tokens.csv --authorization-mode RBAC "
            "--service-account-issuer https://localhost --service-account-key-file sa.key "
            "--service-account-signing-key-file sa.key --service-cluster-ip-range 10.96.0.0/24"
        )

        def is_ready():
            assert server.poll() is None, (self._folder / "kube-apiserver.log").read_text()
            return self.run("get", "--raw", "/readyz").returncode == 0

        wait_for(is_ready, 180, "the API server")
        self._spawn(
            "kube-controller-manager --kubeconfig config --secure-port 0 --leader-elect=false "
            "--controllers deployment,replicaset,job,serviceaccount"
        )

    def run(self, *words, text=""):
        """Run kubectl, with ``text`` as its input."""
        command = [self._programs / "kubectl", self._config, *words]
        return subprocess.run(
            command, input=text, env=self._environment, capture_output=True, text=True, timeout=60
        )

    def kubectl(self, *words, text=""):
        """Return the output of a command that must succeed without a warning."""
        done = self.run("--warnings-as-errors", *words, text=text)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def _write_credentials(self, port):
        token = secrets.token_hex(16)
        (self._folder / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        subprocess.run(["openssl", "genrsa", "-out", self._folder / "sa.key", "2048"], check=True)
        cluster = {
            "server": f"https://{HOST}:{port}",
            "certificate-authority": "certs/apiserver.crt",
        }
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self._folder / "config").write_text(json.dumps(config))

    def _spawn(self, command):
        name, *options = command.split()
        with open(self._folder / f"{name}.log", "wb") as log:
            process = subprocess.Popen(
                [self._programs / name, *options],
                cwd=self._folder,
                env=self._environment,
                stdout=log,
                stderr=log,
            )
        self.enter_context(process)
        self.callback(process.kill)
        return process
