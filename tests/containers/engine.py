"""A private Podman, which the Docker client and Compose reach through its socket.

It has its own storage, cgroup, and network, mount and PID namespaces. The network has no route
out, and ending the PID namespace ends every container and helper process.
"""

import contextlib
import http.client
import json
import os
import resource
import socket
import subprocess
import threading
import time
from pathlib import Path

from tests.docs import ROOT
from tests.services import wait_for

TIMEOUT = 600
# The runtime may not raise a hard limit, and Podman's defaults and the recipes can exceed this one.
ULIMITS = {
    "nofile": min(65535, resource.getrlimit(resource.RLIMIT_NOFILE)[1]),
    "nproc": resource.getrlimit(resource.RLIMIT_NPROC)[1],
}

CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile={nofile}:{nofile}", "nproc={nproc}:{nproc}"]
log_driver = "k8s-file"
pids_limit = 0
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "netavark"
network_config_dir = "{directory}/networks"
"""
STORAGE_CONF = """
[storage]
driver = "overlay"
graphroot = "{directory}/storage"
runroot = "/run/containers/storage"
"""
# Podman also writes to fixed paths, which private mounts cover.
START = """
set -eu
for path in /run /dev/shm /var/lib /var/cache; do mount -t tmpfs -o mode=755 tmpfs $path; done
{cgroup_mounts}
ip link set lo up
exec catatonit -- podman system service --time 0 unix://{socket}
"""


class Cgroup:
    """A child of this process's cgroup in each hierarchy, so that the same limits apply."""

    def __init__(self, name):
        lines = Path("/proc/self/cgroup").read_text().splitlines()
        own = [line.split(":", 2)[1:] for line in lines]
        self.paths, self._mounts = [], []
        for line in Path("/proc/self/mounts").read_text().splitlines():
            _device, point, kind, options, *_rest = line.split()
            for controllers, path in own:
                is_v1 = kind == "cgroup" and set(controllers.split(",")) <= set(options.split(","))
                if is_v1 or (kind == "cgroup2" and not controllers):
                    self.paths.append(Path(point + path) / name)
                    self._mounts.append((point, kind, controllers))

    def create(self):
        for path in self.paths:
            path.mkdir()
            # In cgroup v1, a new cpuset has no CPU and no memory, and so accepts no process.
            if (path / "cgroup.clone_children").exists():
                for file in {path / "cpuset.cpus", path / "cpuset.mems"} & {*path.iterdir()}:
                    file.write_text((path.parent / file.name).read_text())

    def join_script(self):
        return "".join(f"echo $$ > {path}/cgroup.procs\n" for path in self.paths)

    def mount_script(self):
        """Return the commands that make it the root of each hierarchy in a cgroup namespace."""
        return "\n".join(
            f"umount {point}; mount -t {kind} -o rw,{controllers} {kind} {point}"
            for point, kind, controllers in self._mounts
        )

    def remove(self):
        """Return whether it is gone. The kernel refuses while a process is still exiting."""
        for path in self.paths:
            for directory, _names, _files in os.walk(path, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(directory)
        return not any(path.exists() for path in self.paths)


class Engine:
    """``env`` makes ``docker`` and ``docker compose`` use this engine and no other."""

    def __init__(self, directory):
        self._directory = directory
        self._socket = directory / "podman.sock"
        self._stopping = threading.Event()
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "DOCKER_HOST": f"unix://{self._socket}",
            # Podman has only the classic builder.
            "DOCKER_BUILDKIT": "0",
        }

    @contextlib.contextmanager
    def running(self):
        self._install_clients()
        cgroup = Cgroup(f"distcron-tests-{os.getpid()}")
        with contextlib.ExitStack() as stack:
            stack.callback(wait_for, cgroup.remove, 60, "the removal of the cgroup")
            cgroup.create()
            self._process = self._start(cgroup)
            stack.callback(self._process.wait)
            stack.callback(self._process.kill)
            wait_for(lambda: self._socket.exists() or self._process.poll() is not None, 120)
            assert self._process.poll() is None, (self._directory / "podman.log").read_text()
            checker = threading.Thread(target=self._run_health_checks)
            checker.start()
            stack.callback(checker.join)
            stack.callback(self._stopping.set)
            yield self

    def run(self, *command, check=True, **options):
        options = {"env": self.env, "stdin": subprocess.DEVNULL, "timeout": TIMEOUT, **options}
        done = subprocess.run(command, capture_output=True, text=True, **options)
        assert done.returncode == 0 or not check, done.stdout + done.stderr
        return done

    def docker(self, *arguments, **options):
        return self.run("docker", *arguments, **options).stdout.strip()

    def curl(self, *arguments, **options):
        """Run curl in the network that has the published ports."""
        network = f"--net=/proc/{self._process.pid}/ns/net"
        return self.run("nsenter", network, "curl", "-sS", "-m60", *arguments, **options).stdout

    def remove_containers(self):
        """Remove every container and volume, and return the containers' last output."""
        logs = []
        for name in self.docker("ps", "--all", "--format={{.Names}}").split():
            done = self.run("docker", "logs", "--tail=40", name, check=False)
            logs.append(f"--- {name}\n{done.stdout}{done.stderr}")
            self._request("DELETE", f"containers/{name}?force=true&timeout=0")
        self._request("POST", "volumes/prune")
        self._request("POST", "networks/prune")
        return "\n".join(logs)

    def _install_clients(self):
        done = subprocess.run(
            [ROOT / ".ci/install-containers"], stdout=subprocess.PIPE, text=True, check=True
        )
        programs = Path(done.stdout.strip()).parent
        self.env["PATH"] = f"{programs}:{self.env['PATH']}:/usr/sbin:/sbin"
        plugins = self._directory / ".docker/cli-plugins"
        plugins.mkdir(parents=True)
        (plugins / "docker-compose").symlink_to(programs / "docker-compose")

    def _start(self, cgroup):
        env = {"PATH": self.env["PATH"], "HOME": self._directory, "TMPDIR": self._directory}
        files = {"CONTAINERS_CONF": CONTAINERS_CONF, "CONTAINERS_STORAGE_CONF": STORAGE_CONF}
        for variable, text in files.items():
            env[variable] = self._directory / variable.lower()
            env[variable].write_text(text.format(directory=self._directory, **ULIMITS))
        start = START.format(cgroup_mounts=cgroup.mount_script(), socket=self._socket)
        namespaces = "--net --mount --cgroup --ipc --pid --mount-proc --kill-child"
        # The engine also ends if pytest is killed.
        enter = f'{cgroup.join_script()}exec setpriv --pdeathsig KILL unshare {namespaces} "$@"'
        with (self._directory / "podman.log").open("w") as log:
            command = ["sh", "-ec", enter, "sh", "sh", "-c", start]
            return subprocess.Popen(
                command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def _run_health_checks(self):
        """Run each container's check at its interval, as Podman otherwise has systemd do."""
        due_at = {}
        while not self._stopping.wait(1):
            for container in self._request("GET", "containers/json") or []:
                path = f"containers/{container['Id']}"
                if path not in due_at:
                    details = self._request("GET", f"{path}/json") or {}
                    check = details.get("Config", {}).get("Healthcheck") or {}
                    interval = check.get("Interval", float("inf")) / 1e9
                    due_at[path] = (time.monotonic() + interval, interval)
                at, interval = due_at[path]
                if time.monotonic() >= at:
                    self._request("GET", f"{path}/healthcheck")
                    due_at[path] = (time.monotonic() + interval, interval)

    def _request(self, method, path):
        """Return the response of Podman's own API, or None for an error such as a removed id."""
        with contextlib.closing(http.client.HTTPConnection("podman")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(TIMEOUT)
            connection.sock.connect(str(self._socket))
            connection.request(method, f"/v4.0.0/libpod/{path}")
            response = connection.getresponse()
            body = response.read()
        return json.loads(body) if response.status == 200 else None
